package compose

import (
	"fmt"
	"testing"
)

func TestSpills(t *testing.T) {
	top := func(hosts string) string { return "x-heddle: {hosts: " + hosts + "}\n" }
	own := func(hosts string) string { return "services: {db: {x-heddle: {hosts: " + hosts + "}}}\n" }
	for _, c := range []struct{ first, second, merged, want string }{
		{top("[a]"), top("[b]"), top("[a, b]"), "[[{1 false}] []]"},
		{own("[a]"), own("[b]"), own("[a, b]"), "[[{1 false}] []]"},
		{own("[a]"), top("[a]") + own("[b]"), top("[a]") + own("[a, b]"), "[[{1 true}] []]"},
		{top("[a]") + own("[a]"), top("!override [b]"), top("[b]") + own("[a]"), "[[{1 false}]]"},
		{top("[a]"), "x-l: &l [b]\n" + top("*l") + "services: {db: {deploy: !reset null}}", top("[a, b]"), "[[{1 false}] []]"},
		{top("[a]"), top("!override [a, b]"), top("[a, b]"), "[[] []]"},
		{top("[a]"), "x-heddle: !override {hosts: [b]}", top("[b]"), "[[]]"},
		{top("[a]"), own("[b]"), top("[a]") + own("[b]"), "[[]]"},
		{top("[a]"), "services: {db: {image: b}}", top("[a]"), "[[]]"},
		{"", top("[b]"), top("[b]"), "[[]]"},
	} {
		p, _ := Parse([]byte(`{"services": {"db": {}}}`))
		p.Files = []Source{parseSource("1", []byte(c.first)), parseSource("2", []byte(c.second))}
		if err := p.parseHosts([]byte(c.merged)); err != nil {
			t.Fatal(err)
		}
		p.attributeHosts()

		var got [][]Spill
		hosts, _ := p.Services["db"].Hosts()
		for _, host := range hosts {
			got = append(got, p.Services["db"].SpillsOnto(host))
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("%q: got %v", c, got)
		}
	}
}

func TestWasAmong(t *testing.T) {
	p := Project{Files: []Source{{Path: "compose.yaml"}, {Path: "staging/compose.yaml"}}}
	for label, want := range map[string]bool{"/a/compose.yaml": false, `C:\compose.yaml,C:\staging\compose.yaml`: true, "": true} {
		if got := p.WasAmong(label, 1); got != want {
			t.Errorf("WasAmong(%q) = %v", label, got)
		}
	}
}
