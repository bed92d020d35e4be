package policy

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

const sample = `mode = "enforce"  # comment with [brackets] and "quotes
nodes = "zone=prod"

[tags]
db = "tier=data"
"a.b" = "*"

[[allow]]
name = "data\"base"
from = ["tag:web"]
to = ["tag:db"]
ports = ["5432/TCP", 6000, "7000-7010/udp", "icmp"]

[[allow]]
from = "tag:web"
to = ["dns:*.Example.com.", "192.0.2.0/24", "2001:db8::1"]
ports = ["443"]

[[allow]]
from = ["outside", "host"]
to = ["*"]
ports = ["sctp"]

[[allow]]
from = ["tag:batch"]
to = ["outside"]

[[allow]]
from = ["tag:ops"]
to = ["dns:git.corp"]
private = true

[[test]]
from = "tag:web"
allow = ["tag:db:5432/tcp", "tag:db:7000-7010/udp", "dns:a.example.com:443", "[2001:db8::1]:443"]
deny = ["tag:db:22", "outside:443", "host:icmp"]
`

var blue = overlay.Network{NetworkSpec: overlay.NetworkSpec{
	Name: "blue", Driver: overlay.DriverOverlay,
	Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.1.0.0/24"), Gateway: netip.MustParseAddr("10.1.0.1")}},
}}

func mustParse(t *testing.T, text string) *overlay.NetworkPolicy {
	t.Helper()
	p, err := Parse([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) || overlay.KindOf(err) == overlay.Internal {
		t.Errorf("got error %v, want %q", err, want)
	}
}

func TestParseAcceptsOtherEncodings(t *testing.T) {
	want := mustParse(t, sample)
	utf16 := "\xff\xfe" + strings.Join(strings.Split(sample, ""), "\x00") + "\x00"
	for _, text := range []string{"\ufeff" + strings.ReplaceAll(sample, "\n", "\r\n"), utf16} {
		if got := mustParse(t, text); !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
	if got := DescribeRule(want.Allow[0]); got != "from tag:web to tag:db on 5432/tcp, 6000/tcp, 7000-7010/udp, icmp" {
		t.Errorf("the first rule is %q", got)
	}
	if p := mustParse(t, `allow = [{from = "*", to = "*"}]`); !p.Enforced() || len(p.Allow) != 1 {
		t.Errorf("inline tables without a mode give %+v", p)
	}
}

const validRule = "[[allow]]\nfrom = [\"*\"]\nto = [\"*\"]\n"

var invalid = map[string]string{
	"":                                "policy is empty",
	"# only a comment":                "policy is empty",
	"\nmod = 'audit'":                 `line 2, key "mod": unknown key; did you mean "mode"?`,
	"mode = 'on'":                     `line 1, key "mode": invalid mode "on"; use "enforce" or "audit"`,
	"mode = audit":                    `line 1, key "mode": invalid TOML`,
	"nodes = ''":                      "node selector is empty",
	"nodes = 'zone!=a'":               "invalid node selector",
	"nodes = 'zone=a,zone=b'":         "twice",
	"\n[allow]\nfrom = ['*']":         `line 2, key "allow": expected an array of tables`,
	"\n\n[[deny]]\nfrom = ['*']":      `line 3, key "deny": unknown key; rules can only allow`,
	"[[alow]]":                        `did you mean "allow"?`,
	"from = ['*']":                    "start the rule with [[allow]]",
	"[tags]\na = '*'\nb = 3":          `line 3, key "b" of [tags]: expected one string`,
	"[tags]\n'tag:a' = '*'":           `did you mean "a"?`,
	"[[allow]]\nfrom = ['*']":         `line 1, key "to" of rule 1: missing selectors`,
	validRule + "mode = 'audit'":      `line 4, key "mode" of rule 1: unknown key in this table; move it`,
	validRule + "ports = []":          "the list is empty",
	validRule + "ports = ['0']":       "from 1 to 65535",
	validRule + "ports = [65536]":     "from 1 to 65535",
	validRule + "ports = ['9-8']":     "as in 8-9",
	validRule + "ports = ['1/tpc']":   "tcp, udp or sctp",
	validRule + "ports = ['tcp/80']":  "before the protocol",
	validRule + "private = true":      "only to DNS names",
	validRule + "from = ['*']":        "set each key once",
	"a = " + strings.Repeat("[", 1e5): "nested too deeply",
	strings.Repeat("a.", 1e5) + "a=1": "nested too deeply",

	validRule + "port = ['80']\n" + validRule:                               `line 4, key "port" of rule 1: unknown key; did you mean "ports"?`,
	validRule + "[[allow]]\nfrom = [\n'*', # ]\n'web',\n]\n" + validRule:    `line 7, key "from" of rule 2: invalid selector "web"; did you mean "tag:web"?`,
	"[[allow]]\nfrom = '*'\nto = 'example.com'":                             `did you mean "dns:example.com"?`,
	"[[allow]]\nfrom = '*'\nto = 'dns:a.*.com'":                             "invalid DNS name",
	"[[allow]]\nfrom = '*'\nto = '10.0.0.1/8'":                              "use 10.0.0.0/8 or 10.0.0.1",
	"[[allow]]\nfrom = 'dns:a.com'\nto = '*'":                               `line 2, key "from" of rule 1: a DNS name cannot be a source`,
	"[[allow]]\nfrom = 'host'\nto = 'outside'":                              "has no effect",
	"[[test]]\nfrom = 'tag:a'":                                              "checks nothing",
	"[[test]]\nfrom = 'tag:a'\ndeny = ['tag:b']":                            `line 3, key "deny" of test 1: destination "tag:b" has no port`,
	"[[test]]\nfrom = 'tag:a'\ndeny = ['10.0.0.0/8:80']":                    "use one address",
	strings.Repeat(validRule, overlay.MaxPolicyRules+1):                     "line 30001: too many rules",
	"mode = 'audit'" + strings.Repeat(" ", overlay.MaxPolicySize):           "too large",
	"[[test]]\nfrom = '*'\ndeny = [" + strings.Repeat("'*:1',", 1001) + "]": "too many destinations",
}

func TestParseNamesLineKeyAndRemedy(t *testing.T) {
	for text, want := range invalid {
		_, err := Parse([]byte(text))
		wantError(t, err, want)
	}
}

func TestParseAcceptsTheMaximumNumberOfRules(t *testing.T) {
	var b strings.Builder
	for i := range overlay.MaxPolicyRules {
		fmt.Fprintf(&b, "[[allow]]\nfrom = [\"tag:frontend-%d\"]\nto = [\"tag:backend-%[1]d\"]\nports = [\"%d/tcp\", \"53/udp\"]\n", i, i+1)
	}
	if p := mustParse(t, b.String()); len(p.Allow) != overlay.MaxPolicyRules {
		t.Errorf("got %d rules", len(p.Allow))
	}
}

// Every accepted policy survives TOML and JSON unchanged.
func FuzzParse(f *testing.F) {
	f.Add(sample)
	for text := range invalid {
		if len(text) < 200 {
			f.Add(text)
		}
	}
	f.Fuzz(func(t *testing.T, text string) {
		p, err := Parse([]byte(text))
		if err != nil {
			if overlay.KindOf(err) != overlay.Invalid {
				t.Errorf("%v has kind %s", err, overlay.KindOf(err))
			}
			return
		}
		if again := mustParse(t, Format(p)); !reflect.DeepEqual(again, p) {
			t.Errorf("TOML changed %+v to %+v", p, again)
		}
		var decoded overlay.NetworkPolicy
		b, err := json.Marshal(p)
		if err != nil || json.Unmarshal(b, &decoded) != nil || !reflect.DeepEqual(&decoded, p) {
			t.Errorf("JSON changed %+v to %+v (%v)", p, decoded, err)
		}
		if err := RunTests(p, blue, nil); err != nil && overlay.KindOf(err) != overlay.Invalid {
			t.Error(err)
		}
	})
}

func TestEvaluate(t *testing.T) {
	p := mustParse(t, sample)
	tagged := func(tags ...string) Party { return Party{Kind: Workload, Tags: tags} }
	at := func(addr string, names ...string) Party {
		party := PartyAt(blue, netip.MustParseAddr(addr), func(a netip.Addr) bool { return a.String() == "198.51.100.1" })
		party.Names = names
		return party
	}
	for name, c := range map[string]struct {
		Flow
		rule int
	}{
		"tags":                     {Flow{tagged("eu", "web"), tagged("db"), "tcp", 5432}, 1},
		"reverse":                  {Flow{tagged("db"), tagged("web"), "tcp", 5432}, 0},
		"other protocol":           {Flow{tagged("web"), tagged("db"), "udp", 5432}, 0},
		"end of range":             {Flow{tagged("web"), tagged("db"), "udp", 7010}, 1},
		"past range":               {Flow{tagged("web"), tagged("db"), "udp", 7011}, 0},
		"ping":                     {Flow{tagged("web"), tagged("db"), "icmp", 0}, 1},
		"CIDR":                     {Flow{tagged("web"), at("192.0.2.7"), "tcp", 443}, 2},
		"subdomain":                {Flow{tagged("web"), at("203.0.113.1", "a.b.EXAMPLE.com."), "tcp", 443}, 2},
		"apex":                     {Flow{tagged("web"), at("203.0.113.1", "example.com"), "tcp", 443}, 0},
		"suffix":                   {Flow{tagged("web"), at("203.0.113.1", "badexample.com", `a\.example.com`), "tcp", 443}, 0},
		"private address":          {Flow{tagged("web"), at("172.16.0.1", "a.example.com"), "tcp", 443}, 0},
		"private address allowed":  {Flow{tagged("ops"), at("172.16.0.1", "git.corp"), "tcp", 22}, 5},
		"name of a node":           {Flow{tagged("ops"), at("198.51.100.1", "git.corp"), "tcp", 22}, 0},
		"host to untagged":         {Flow{at("198.51.100.1"), tagged(), "sctp", 9}, 3},
		"star is not outside":      {Flow{tagged("db"), at("203.0.113.1"), "sctp", 9}, 0},
		"all protocols":            {Flow{tagged("batch"), at("172.16.0.1"), "gre", 0}, 4},
		"outside is no node":       {Flow{tagged("batch"), at("198.51.100.1"), "tcp", 80}, 0},
		"outside is no workload":   {Flow{tagged("batch"), at("10.1.0.9"), "tcp", 80}, 0},
		"outside is no link-local": {Flow{tagged("batch"), at("169.254.1.1"), "tcp", 80}, 0},
	} {
		if got := Evaluate(p, c.Flow); got != (Verdict{c.rule > 0, c.rule}) {
			t.Errorf("%s: got %+v, want rule %d", name, got, c.rule)
		}
	}
}

func TestRunTests(t *testing.T) {
	if err := RunTests(mustParse(t, sample), blue, nil); err != nil {
		t.Fatal(err)
	}
	for test, want := range map[string]string{
		"from = 'tag:db'\nallow = 'tag:web:22'":                                           "test 2: tag:db to tag:web:22 should be allowed, but no rule allows it",
		"from = 'tag:web'\nallow = 'tag:db:7000-7011/udp'":                                "only some of the ports",
		"from = 'tag:web'\ndeny = 'tag:db:1-6000'":                                        `should be denied, but rule 1 "data\"base" allows it`,
		"from = '*'\ndeny = 'tag:db:5432'":                                                "rule 1",
		"from = '*'\nallow = 'tag:db:5432'":                                               "no rule allows it",
		"from = 'tag:a,tag:batch'\ndeny = '203.0.113.1:25'":                               "rule 4",
		"from = 'outside'\ndeny = '203.0.113.1:25'":                                       "cannot be tested",
		"from = 'tag:a'\ndeny = 'tag:b:22'\n[[allow]]\nfrom = 'tag:a'\nto = '10.0.0.0/8'": "rule 6",
	} {
		wantError(t, RunTests(mustParse(t, sample+"[[test]]\n"+test), blue, nil), want)
	}
}

func TestReview(t *testing.T) {
	old := mustParse(t, "mode = 'audit'\n"+validRule+"[[allow]]\nfrom = 'tag:web'\nto = 'host'")
	next := mustParse(t, "nodes = 'zone=a'\n[[allow]]\nfrom = 'tag:wbe'\nto = '0.0.0.0/0'\n"+validRule)
	target := Target{
		Network: blue.WithPolicy(old, 1), Participants: []overlay.NodeID{"1"},
		Nodes:     map[overlay.NodeID]overlay.Node{"1": {Name: "n1"}},
		Endpoints: []overlay.Endpoint{{Name: "w", Node: "1", NodeName: "n1", Tags: []string{"web"}}},
	}
	c, err := Review(target, next)
	want := []string{
		"- mode audit", "- allow from tag:web to host on all protocols",
		"+ mode enforce", "+ nodes zone=a", "+ allow from tag:wbe to 0.0.0.0/0 on all protocols",
	}
	if err != nil || !c.Changed || !slices.Equal(c.Diff, want) {
		t.Errorf("got %+v, %v; want the difference %q", c, err, want)
	}
	for _, warning := range []string{`has the tag "wbe"; did you mean "web"?`, "web of n1/w", "disconnects the workloads on n1", "rule 1: a /0 CIDR"} {
		if !strings.Contains(strings.Join(c.Warnings, "\n"), warning) {
			t.Errorf("the warnings %q lack %q", c.Warnings, warning)
		}
	}
	if c, err := Review(target, old); err != nil || c.Changed || len(c.Diff)+len(c.Warnings) > 0 {
		t.Errorf("the same policy gives %+v, %v", c, err)
	}
	target.Network.Driver = overlay.DriverBridge
	_, err = Review(target, next)
	wantError(t, err, "node-local network blue")
	target.Network.Driver = overlay.DriverMacvlan
	_, err = Review(target, old)
	wantError(t, err, "driver macvlan")
}

func TestQuery(t *testing.T) {
	prefix := netip.MustParsePrefix
	scopes := []Scope{{Network: overlay.NetworkRow{Name: "open"}}, {
		Policy: mustParse(t, sample),
		Network: overlay.NetworkRow{ID: "1", Name: "blue", Endpoints: []overlay.Endpoint{
			{ID: "a", Name: "front", NodeName: "n1", NetworkName: "blue", Tags: []string{"web"}, IPv4: prefix("10.1.0.2/24"), IPv6: prefix("fd00::2/64")},
			{ID: "b", Name: "pg", NodeName: "n2", NetworkName: "blue", Tags: []string{"db"}, IPv4: prefix("10.1.0.3/24"), Aliases: []string{"pg.main"}},
			{ID: "c", Name: "job", NodeName: "n1", NetworkName: "blue", IPv4: prefix("10.1.0.4/24")},
			{ID: "d", Name: "job", NodeName: "n2", NetworkName: "blue", IPv4: prefix("10.1.0.5/24")},
		}},
		Services: []overlay.ServiceRow{{
			Name: "sql", NetworkID: "1", VIPs: []netip.Addr{netip.MustParseAddr("10.1.0.9")},
			Ports: []overlay.ServicePort{{Proto: "tcp", Port: 80, Target: 5432}}, Backends: []overlay.BackendRow{{Endpoint: "b"}},
		}},
	}}
	for query, want := range map[string]string{
		"front pg:5432":                  "n1/front n2/pg:5432/tcp allowed by rule 1",
		"n1/front pg.main:icmp":          "n1/front n2/pg:icmp allowed by rule 1",
		"fd00::2 [2001:db8::1]:443":      "n1/front [2001:db8::1]:443/tcp allowed by rule 2",
		"10.1.0.2 sql:80":                "n1/front n2/pg:5432/tcp allowed by rule 1",
		"front 10.1.0.9:80":              "n1/front n2/pg:5432/tcp allowed by rule 1",
		"front api.example.com:443":      "n1/front dns:api.example.com:443/tcp allowed by rule 2",
		"tag:db tag:web:22":              "tag:db tag:web:22/tcp denied",
		"outside front:9/sctp":           "outside n1/front:9/sctp allowed by rule 3",
		"a pg.blue.heddle.internal:5432": "n1/front n2/pg:5432/tcp allowed by rule 1",
		"n2/job pg:1":                    "n2/job n2/pg:1/tcp denied",
		"job pg:1":                       "n1/job n2/pg:1/tcp denied; n2/job n2/pg:1/tcp denied",
		"front job.blue:1":               "n1/front n1/job:1/tcp denied; n1/front n2/job:1/tcp denied",
		"front x.heddle.internal:1":      "not found",
		"nosuch pg:1":                    `source "nosuch" not found`,
		"front nosuch:1":                 `destination "nosuch" not found`,
		"outside host:1":                 "no network policy applies",
		"front pg":                       "has no port",
		"front pg:1-2":                   "use one port",
		"dns:example.com tag:web:80":     "cannot be a source",
	} {
		source, destination, _ := strings.Cut(query, " ")
		q, err := ParseQuery(source, destination)
		var answers []Answer
		if err == nil {
			answers, err = q.Check(scopes)
		}
		if err != nil {
			wantError(t, err, want)
			continue
		}

		matches := func(a Answer, want string) bool { return strings.HasPrefix(a.From+" "+a.To+" "+a.Reason, want) }
		if !slices.EqualFunc(answers, strings.Split(want, "; "), matches) {
			t.Errorf("%s: got %+v, want %q", query, answers, want)
		}
	}
}
