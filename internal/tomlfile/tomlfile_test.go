package tomlfile

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

func TestLimits(t *testing.T) {
	long := strings.Repeat("k", MaxKeyLength)
	half := long[:MaxKeyLength/2]
	for _, c := range []struct{ name, text, want string }{
		{"longest key", long + " = 1", ""},
		{"long key", "\n" + long + "k = 1", "line 2: a key or table name is too long"},
		{"long quoted key", "'" + long + "' = 1", "too long"},
		{"long table", "[" + long + "k]", "too long"},
		{"long array of tables", "[[" + long + "k]]", "too long"},
		{"table and key", "[" + half + "]\n" + half + "k = 1", "line 2: a key or table name is too long"},
		{"inline table and key", half + " = [{a = 1}, {b = 1, " + half + "k = 1}]", "too long"},
		{"siblings", "a = {" + half + "1 = {}, " + half + "2 = [{b = 1}]}\n" + long + " = 1", ""},
		{"the next table", "[" + long + "]\n[a]\n" + half + " = 1", ""},
		{"long values and comments", "# [" + long + long + "]\na = ['" + long + "=', \"\\\"[[[[[[[[[\"]\nb = '''\n" + long + "k = 1'''", ""},
		{"after a multi-line string", "a = '''\n\n'''\n" + long + "k = 1", "line 4"},
		{"deepest key", "[a.b.c.d]\ne.f = {g.h = 1.5}", ""},
		{"deep key", "[a.b.c.d]\ne.f = {g.h.i = 1}", "nested too deeply"},
		{"deep table", "[a.b.c.d.e.f.g.h.i]", "nested too deeply"},
		{"deep list", "a = " + strings.Repeat("[", MaxDepth+1), "nested too deeply"},
		{"many tables", strings.Repeat("[[a]]\n", MaxKeys+1), fmt.Sprintf("line %d: too many keys", MaxKeys+1)},
		{"many inline tables", "a = [" + strings.Repeat("{},", MaxKeys) + "]", "too many keys"},
		{"many lists", "a = [" + strings.Repeat("[],", MaxKeys) + "]", "too many keys"},
		{"many values", "a = [" + strings.Repeat("1.5,", MaxKeys) + "]", ""},
		{"long list", "a = [" + strings.Repeat("1,", MaxList+1), "line 1: a list has too many values"},
		{"many short lists", strings.Repeat("[[a]]\nb = ["+strings.Repeat("1,", 256)+"]\n", MaxValues/256), "too many values in the input"},
	} {
		_, err := Decode(c.text, new(any))
		if c.want == "" && err != nil {
			t.Errorf("%s: %v", c.name, err)
		}
		if _, isLimit := errors.AsType[*LimitError](err); c.want != "" && (!isLimit || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: got %v, want a limit error with %q", c.name, err, c.want)
		}
	}
}

func TestDocumentsShareTheLimitOfValues(t *testing.T) {
	d := Decoder{values: MaxValues - 5}
	if _, err := d.Decode("a = [1, 2, 3]", new(any)); err != nil {
		t.Fatal(err)
	}
	if _, err := d.Decode("a = [1, 2, 3]", new(any)); err == nil {
		t.Error("the second document was accepted")
	}
}

// The scanner sees every key that the library sees.
func FuzzDecode(f *testing.F) {
	f.Add("[a.b.c.d]\ne.f = [{g.h = 1}, {}]\n")
	f.Add("a = \"\"\"\\\"\"\"\"\n['" + strings.Repeat("k", MaxKeyLength-3) + "'] # \"\nb = {\n}\r\n")
	f.Add("a = {b = {c = {d.e.f.g = {h = '''x''''}}},}\n[[i . j]]\n\"\" = 1")
	f.Fuzz(func(t *testing.T, text string) {
		joined := ""
		for _, statement := range Statements(text) {
			joined += statement
		}
		if joined != text {
			t.Errorf("the statements add up to %q", joined)
		}

		meta, err := Decode(text, new(any))
		if err != nil {
			return
		}
		for _, key := range meta.Keys() {
			if len(key) > MaxDepth || len(strings.Join(key, "")) > MaxKeyLength {
				t.Errorf("key %s was accepted", key)
			}
		}
	})
}
