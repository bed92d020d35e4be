package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/internal/daemon/config"
)

const (
	configurationPage = "../../docs/configuration.md"
	exampleFile       = "../../deploy/heddle.toml"

	keysBegin = "<!-- keys: written by go test ./cmd/heddle -update -->\n"
	keysEnd   = "<!-- end of keys -->\n"
)

// The page's table of keys is written from the configuration's type, the flags, and the remarks in
// the example file: go test ./cmd/heddle -update. All of them must have the same keys and defaults.
func TestConfigurationPage(t *testing.T) {
	page, err := os.ReadFile(configurationPage)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, begins := bytes.Cut(page, []byte(keysBegin))
	table, after, ends := bytes.Cut(rest, []byte(keysEnd))
	if !begins || !ends {
		t.Fatalf("%s has no place for its keys, between %q and %q", configurationPage, keysBegin, keysEnd)
	}
	got := keyTable(t)
	if got == string(table) {
		return
	}
	if *update {
		anew := string(before) + keysBegin + got + keysEnd + string(after)
		if err := os.WriteFile(configurationPage, []byte(anew), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	t.Errorf("%s differs (go test ./cmd/heddle -update writes it anew):\n%s",
		configurationPage, firstDifference(got, string(table)))
}

// keyTable has a row for each key of heddle.toml.
func keyTable(t *testing.T) string {
	example, err := os.ReadFile(exampleFile)
	if err != nil {
		t.Fatal(err)
	}
	cmd, _, err := (&cli{env: func(string) string { return "" }}).root().Find([]string{"daemon"})
	if err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	b.WriteString("| key | default | flag | what |\n|---|---|---|---|\n")
	defaults := reflect.ValueOf(config.Default())
	for i := range defaults.NumField() {
		key := defaults.Type().Field(i).Tag.Get("toml")
		value := fmt.Sprint(defaults.Field(i))
		if defaults.Field(i).Kind() == reflect.String {
			value = fmt.Sprintf("%q", value)
		}
		flag, usage := keyFlag(cmd, key)
		remark := keyRemark(t, string(example), key, value)
		if remark == "" {
			remark = usage
		}
		if remark == "" {
			t.Errorf("nothing says what %s is; write it behind its line in %s", key, exampleFile)
		}
		fmt.Fprintf(&b, "| `%s` | `%s` | %s | %s |\n", key, value, flag, strings.ReplaceAll(remark, "|", "\\|"))
	}
	if lines := strings.Count(string(example), "\n# "); lines != defaults.NumField()+1 { // and the heading's second
		t.Errorf("%s has %d lines for %d keys", exampleFile, lines, defaults.NumField())
	}
	return b.String()
}

// keyFlag is the daemon's flag of a key's name, and what its help says. Some keys have none.
func keyFlag(cmd *cobra.Command, key string) (flag, usage string) {
	f := cmd.Flag(key)
	if f == nil {
		return "", ""
	}
	return "`--" + key + "`", strings.ReplaceAll(f.Usage, "`", "")
}

// keyRemark is what the example file says behind a key, which it must have with its default.
func keyRemark(t *testing.T, example, key, value string) string {
	line := regexp.MustCompile(`(?m)^# ` + key + ` = (\S+)(?: +# (.+))?$`).FindStringSubmatch(example)
	if line == nil || line[1] != value {
		t.Errorf("%s has no line `# %s = %s`, which is the default", exampleFile, key, value)
		return ""
	}
	return line[2]
}

// Every variable of the environment that the program asks for is on the page.
func TestTheConfigurationPageHasAllVariables(t *testing.T) {
	page, err := os.ReadFile(configurationPage)
	if err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	asked := 0
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		src, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`\.env\("(\w+)"\)`).FindAllSubmatch(src, -1) {
			if asked++; !bytes.Contains(page, []byte("| `"+string(m[1])+"` |")) {
				t.Errorf("%s asks for %s, of which %s says nothing", file, m[1], configurationPage)
			}
		}
	}
	if asked == 0 {
		t.Error("the program asks for no variable; is that written another way now?")
	}
}
