package compose

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
)

func TestParseHosts(t *testing.T) {
	for value, want := range map[string]string{
		`{hosts: [n1, "deploy@n2:22", 10.0.0.1, 7]}`:    "[ssh://n1 ssh://deploy@n2:22 ssh://10.0.0.1 ssh://7]",
		`{hosts: [n1], stack: true}`:                    "[ssh://n1] [] true",
		`{hosts: [n1], stack: "false"}`:                 "[ssh://n1] [] false",
		`{hosts: [n1], stack: shop}`:                    "expected true or false",
		`{hosts: [n1], stak: true}`:                     "also {stack: true}",
		`{stack: true}`:                                 "needs the project's hosts",
		`&h {stack: true}`:                              "[] [] false",
		`{driver: heddle}`:                              "[]",
		`&h {heddle.service: web}`:                      "[]",
		`{tags: &h {heddle.tags: web}}`:                 "[]",
		`{heddle.service: web}`:                         "expected only a list",
		`{node.hostname: n9}`:                           "expected only a list",
		`&h {node.hostname: n9}`:                        "[] [the x-heddle of the project has no effect",
		`&h {nodes: [n1]}`:                              "expected only a list",
		`&h {restart: always}`:                          "[]",
		`&h [heddle.service=web]`:                       "[]",
		`&h {Host: [n1]}`:                               "expected only a list",
		`{nodes: [n1]}`:                                 "expected only a list",
		`{rerun: true}`:                                 "expected only a list",
		`{host: [n1]}`:                                  "expected only a list",
		`{hosts: [n1], replicas: 2}`:                    "expected only a list",
		`{hosts: n1}`:                                   "expected only a list",
		`{hosts: []}`:                                   "expected only a list",
		`{hosts: [n1, null]}`:                           "expected only a list",
		`[n1]`:                                          "expected only a list",
		`{hosts: [n1, n1]}`:                             "n1 twice",
		`{hosts: [-v]}`:                                 "expected [user@]host[:port]",
		`{hosts: ["root@-v"]}`:                          "expected [user@]host[:port]",
		`{hosts: ["n1;n2"]}`:                            "expected [user@]host[:port]",
		`{hosts: [` + strings.Repeat("n,", 1001) + `]}`: "the limit is 1000",
	} {
		p := &Project{Files: []Source{parseSource("-", []byte("x-heddle: "+value))}}
		err := p.parseHosts([]byte("x-heddle: " + value))
		got := fmt.Sprint(p.Hosts, p.Warnings, p.IsStack)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("%.50s: got %q, want %q", value, got, want)
		}
	}
}

func TestAnchorExcusesOnlyItself(t *testing.T) {
	for _, c := range []struct {
		file, model string
		isRefused   bool
	}{
		{"{x-heddle: &h {a.b: c}, services: {web: {labels: *h}}}", "{x-heddle: {a.b: c}}", false},
		{"{x-heddle: &h {a.b: c}, services: {web: {x-heddle: *h}}}", "{x-heddle: {a.b: c}, services: {web: {x-heddle: {a.b: c}}}}", true},
		{"{x-heddle: &h {a.b: c}, services: {web: {x-heddle: n9}}}", "{x-heddle: {a.b: c}, services: {web: {x-heddle: n9}}}", true},
		{"{services: {db: {x-heddle: &h {a.b: c}}, web: {extends: db}}}", "{services: {web: {x-heddle: {a.b: c}}}}", false},
		{"{services: {db: {x-heddle: &h {a.b: c}}, web: {x-heddle: {d.e: f}}}}", "{services: {web: {x-heddle: {d.e: f}}}}", true},
		{"name: p\n---\nx-heddle: &h [a=b]", "{x-heddle: [a=b]}", false},
		{"", "{x-heddle: {a.b: c}}", false}, // a pipe, which only Compose has read
		{"include: [other.yaml]", "{services: {web: {x-heddle: {heddle.tags: a}}}}", false},
		{"x-heddle: &h {placement: {}}", "{x-heddle: {placement: {}}}", false},
		{"x-heddle: {placement: {}}", "{x-heddle: {placement: {}}}", true},
		{"", "{x-heddle: {node.role: manager}}", true},
		{"{x-heddle: &h {a.b: c, node.group: edge}, services: {web: {labels: *h}}}", "{x-heddle: {a.b: c, node.group: edge}}", false},
		{"", "{x-heddle: {node.group: edge}}", false},
		{"x-heddle: {node.group: edge}", "{x-heddle: {node.group: edge}}", true},
	} {
		p, _ := Parse([]byte(`{"services": {"web": {"labels": {"node.group": "edge"}}}}`))
		p.Files = []Source{parseSource("-", []byte(c.file))}
		if err := p.parseHosts([]byte(c.model)); (err != nil) != c.isRefused || len(p.Warnings) > 0 {
			t.Errorf("%q, %s: got %v and %q", c.file, c.model, err, p.Warnings)
		}
	}
}

func TestHostsOfSeveralDocuments(t *testing.T) {
	for second, want := range map[string]int{"name: p": 2, "x-heddle: {hosts: [c]}": 3, "x-heddle: {hosts: !override [c]}": 1} {
		if got := parseSource("-", []byte("x-heddle: {hosts: [a, b]}\n---\n"+second)).countHosts(""); got != want {
			t.Errorf("%s: got %d hosts, want %d", second, got, want)
		}
	}
}

func TestServiceHosts(t *testing.T) {
	const job = `{"condition": "service_completed_successfully"}`
	p, err := Parse([]byte(`{"services": {
		"db": {}, "exporter": {"network_mode": "service:db"}, "migrate": {"depends_on": {"db": {}}}, "tune": {},
		"assets": {"depends_on": {"db": {}}, "volumes": [{"type": "volume", "source": "assets"}]},
		"web": {"depends_on": {"migrate": ` + job + `, "tune": ` + job + `, "assets": ` + job + `}}}}`))
	if err == nil {
		err = p.parseHosts([]byte(`{x-heddle: {hosts: [n1, n2, n3]}, services: {db: {x-heddle: {hosts: [n3, n2]}}}}`))
	}
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"db": "n3 n2", "exporter": "n3 n2", "migrate": "n3", "tune": "n1 n2 n3", "assets": "n1 n2 n3", "web": "n1 n2 n3"} {
		if hosts, _ := p.Services[name].Hosts(); strings.ReplaceAll(fmt.Sprint(hosts), "ssh://", "") != "["+want+"]" {
			t.Errorf("%s runs on %v, want %s", name, hosts, want)
		}
	}
}

func TestMisplacedHostsAreNamed(t *testing.T) {
	t.Chdir(t.TempDir())
	for name, text := range map[string]string{
		"a.yaml": "include: [b.yaml, a.yaml]", "b.yaml": "x-heddle: {hosts: [n1]}", "c.yaml": "x-heddle: &h {driver: heddle}",
	} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	p := &Project{Files: []Source{parseSource("compose.yaml", []byte("include: [{path: [a.yaml]}, c.yaml, oci://remote]"))}}
	p.warnAboutMisplacedHosts([]byte("{x-hedle: {hosts: [n1]}, x-handle: {hosts: [n1]}, services: {db: {x-heddel: {hosts: [n1]}, x-meddle: 1, x-heddle.hosts: [n1], x-heddle.own: 1}}}"))
	want := []string{"x-hedle has", "services.db.x-heddel has", "services.db.x-heddle.hosts has no effect; write x-heddle: {hosts", "the top-level x-heddle of the included file b.yaml"}
	if !slices.EqualFunc(p.Misplaced, want, strings.HasPrefix) {
		t.Errorf("got %q, want %q", p.Misplaced, want)
	}
}
