package main

import (
	"fmt"
	"io"
	"strings"
	"testing"
)

func TestExpectedDifferences(t *testing.T) {
	ends := func(test, action, output string) string {
		return fmt.Sprintf(`{"Action":"output","Package":"p","Test":%[1]q,"Output":%[3]q}
{"Action":%[2]q,"Package":"p","Test":%[1]q}
`, test, action, output)
	}
	listed, parent := ends("A/b", "fail", "got 2, want 1"), ends("A", "fail", "")
	const timeout = `{"Action":"output","Package":"p","Test":"C","Output":"=== RUN"}
{"Action":"fail","Package":"p"}
`

	for name, c := range map[string]struct{ in, want string }{
		"the listed failure":      {listed + parent, ""},
		"another cause":           {ends("A/b", "fail", "timeout") + parent, "tests failed"},
		"another subtest":         {listed + ends("A/c", "fail", "got 2") + parent, "tests failed"},
		"an outdated entry":       {ends("A/b", "pass", ""), "tests failed"},
		"a test that never ended": {listed + parent + timeout, "tests failed"},
	} {
		r := newReport(io.Discard)
		r.expected = differences{"A/b": "got 2"}
		if err := r.read(strings.NewReader(c.in)); err != nil {
			t.Fatal(err)
		}
		if got := r.verdict(true); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestDifferencesNeedAReasonAndAText(t *testing.T) {
	for text, isValid := range map[string]bool{
		"# why\nA: x\nB/c: y: z\n": true,
		"# why\n\nA: x":            false,
		"# why\nA: ":               false,
	} {
		if _, err := parseDifferences(text); (err == nil) != isValid {
			t.Errorf("%q: got the error %v, want valid=%t", text, err, isValid)
		}
	}
	if _, err := readDifferences("../compat-differences.txt"); err != nil {
		t.Error(err)
	}
}
