package main

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"
	"unicode"

	"github.com/heddle-net/heddle/internal/tomlfile"
)

const controls = "\x1b]0;title\a\x1b[2J\u009b31m\u202e\t\r\x7f"

// taint appends control characters to every string in v.
func taint(v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		v.SetString(v.String() + controls)
	case reflect.Pointer:
		if !v.IsNil() {
			taint(v.Elem())
		}
	case reflect.Slice:
		for i := range v.Len() {
			taint(v.Index(i))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() {
				taint(v.Field(i))
			}
		}
	}
}

// Strings from other nodes cannot inject terminal escape sequences into any table or message.
func TestOutputEscapesControlCharacters(t *testing.T) {
	d := startFake(t)
	for _, rows := range []any{&d.networks, &d.nodes, &d.tokens, &d.endpoints, &d.services} {
		taint(reflect.ValueOf(rows))
	}
	d.controlChars = true
	for _, line := range []string{
		"node ls", "node ls -q --no-trunc", "network ls", "endpoint ls", "service ls", "service ps d2", "token ls", "status", "doctor",
		"node promote b2", "node update b2 --availability pause", "node rm b3", "network update b1 --label a=b", "network rm b1", "network prune", "token revoke 7f",
		"endpoint ls --format json", "node inspect b2", "network inspect b1", "service inspect d2", "status --format json",
		"init", "attach x --network blue", "detach x", "service update d2 --label a=b",
	} {
		_, stdout, stderr := d.exec(t.Context(), "", nil, strings.Fields(line)...)
		if stdout+stderr == "" {
			t.Errorf("heddle %s printed nothing", line)
		}
		for l := range strings.Lines(stdout + stderr) {
			if strings.ContainsFunc(strings.TrimSuffix(l, "\n"), func(r rune) bool { return !unicode.IsGraphic(r) }) {
				t.Errorf("heddle %s prints %q", line, l)
			}
		}
	}
	if _, stdout, _ := d.exec(t.Context(), "", nil, "node", "ls", "--format", "{{.Version}}"); !strings.Contains(stdout, "v1"+controls[:5]) {
		t.Errorf("template output must not be escaped; got %q", stdout)
	}
}

func TestPrintable(t *testing.T) {
	for text, want := range map[string]string{
		"": "", "wüb → 410µs … 日本\u3000語 🧵": "wüb → 410µs … 日本\u3000語 🧵",
		"a\x1b[31mb": `a\x1b[31mb`, "\u009b\u202e\xff": `\u009b\u202e\xff`, "a\tb\\": `a\tb\`, "one\ntwo": "one; two",
	} {
		if got := printable(text); got != want {
			t.Errorf("%q is shown as %q, want %q", text, got, want)
		}
	}
}

func TestEncodedTextIsPrintable(t *testing.T) {
	const text = controls + "\U000E0001 wüb 🧵"
	encoded, _ := marshal(text, "")
	var decoded string
	if err := json.Unmarshal(encoded, &decoded); err != nil || decoded != text {
		t.Errorf("got %q, %v", decoded, err)
	}
	for _, got := range []string{strings.TrimSpace(string(encoded)), tomlfile.Quote(text)} {
		if got != printable(got) || !strings.Contains(got, "wüb 🧵") {
			t.Errorf("got %q", got)
		}
	}
}
