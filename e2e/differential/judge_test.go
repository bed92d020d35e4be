package differential

import (
	"fmt"
	"strings"
	"testing"
)

func TestJudge(t *testing.T) {
	g, err := parse("f", "== setup\n== case\n? mtu => *00\n! [docker heddle-heddle] MTU => 1450")
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct{ engine, layout, oracle, got, want string }{
		{"docker", Oracle, "1500", "1500", "<nil>"},
		{"docker", Oracle, "error: 500", "error: 500", "the oracle shows"},
		{"docker", "heddle-heddle", "1500", "1450", "<nil>"},
		{"docker", "heddle-heddle", "1500", "1500", "no longer occurs"},
		{"docker", "heddle-heddle", "1500", "1400", "allows only"},
		{"docker", "bridge-heddle", "1500", "1450", "unlisted"},
		{"podman", "heddle-heddle", "1500", "1450", "unlisted"},
		{"podman", "heddle-heddle", "1500", "1400", "unlisted"},
		{"podman", "heddle-heddle", "1500", "1500", "<nil>"},
	} {
		err := g.Cases[0].Steps[0].Judge(tc.engine, tc.layout, tc.oracle, tc.got)
		if !strings.Contains(fmt.Sprint(err), tc.want) {
			t.Errorf("%+v: got %v", tc, err)
		}
	}
}

func TestParseRejects(t *testing.T) {
	for text, want := range map[string]string{
		"true":                    "outside a case",
		"== s":                    "no cases",
		"== s\n== c\ntrue":        "observes nothing",
		"== s\n== c\n? true":      "f:3: missing",
		"== s\n== c\n? true => *": "missing",
		"== s\n== c\ntrue => x":   "misplaced",
		"== s\n== c\n! MTU => 1":  "no step",
		"== s\n== [doker] c":      "unknown tag",
	} {
		if _, err := parse("f", text); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}
