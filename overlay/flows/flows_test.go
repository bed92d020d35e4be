package flows

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/policy"
)

var epoch = time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)

func workload(name string, host byte, tags ...string) Peer {
	return Peer{Kind: policy.Workload, Name: name, Tags: tags, Addr: netip.AddrFrom4([4]byte{10, 0, 0, host})}
}

func outside(addr string, names ...string) Peer {
	return Peer{Kind: policy.Outside, Addr: netip.MustParseAddr(addr), Names: names}
}

func audited(from, to Peer, proto string, port uint16) Flow {
	return Flow{Verdict: Audited, From: from, To: to, Proto: proto, Port: port, First: epoch, Last: epoch, Count: 1}
}

var (
	web   = workload("web1", 2, "prod", "web")
	db    = workload("db1", 3, "db", "prod")
	plain = workload("plain", 4)
)

func parse(t *testing.T, text string) *overlay.NetworkPolicy {
	t.Helper()
	p, err := policy.Parse([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return p
}

const webToDB = "[[allow]]\nfrom = [\"tag:web\"]\nto = [\"tag:db\"]\nports = [\"5432/tcp\"]\n"

func TestSuggest(t *testing.T) {
	var scan, crawl []Flow
	for i := range uint16(40) {
		scan = append(scan, audited(web, db, "tcp", 100+i))
		crawl = append(crawl, audited(web, outside(fmt.Sprint("192.0.2.", i)), "tcp", 443))
	}
	denied := audited(db, web, "icmp", 0)
	denied.Verdict = Denied
	for _, c := range []struct {
		name, current string
		flows         []Flow
		rules         []string
		note          string
	}{
		{name: "no traffic"},
		{
			name:  "the rarest tag",
			flows: []Flow{audited(web, db, "tcp", 5432), audited(web, db, "icmp", 0)},
			rules: []string{"from tag:web to tag:db on icmp, 5432/tcp"},
		},
		{
			name: "untagged", flows: []Flow{audited(plain, db, "udp", 53)},
			rules: []string{"from * to tag:db on 53/udp"}, note: "run the command again: plain",
		},
		{
			name: "names, addresses and the host",
			flows: []Flow{
				audited(web, outside("192.0.2.1", "a.example.com", "b.example.com"), "tcp", 443),
				audited(web, outside("192.0.2.2", "*.example.com"), "tcp", 443),
				audited(web, outside("192.168.0.1", "nas.example.com"), "tcp", 443),
				audited(outside("192.0.2.9"), web, "tcp", 80), audited(Peer{Kind: policy.Host}, web, "tcp", 80),
			},
			rules: []string{
				"from host to tag:prod on 80/tcp", "from outside to tag:prod on 80/tcp",
				"from tag:prod to 192.0.2.2/32, dns:a.example.com, dns:b.example.com on 443/tcp",
				"from tag:prod to dns:nas.example.com on 443/tcp (private addresses too)",
			},
		},
		{name: "many ports", flows: scan, rules: []string{"from tag:web to tag:db on 100-139/tcp"}, note: "port scan"},
		{name: "many addresses", flows: crawl, rules: []string{"from tag:prod to outside on 443/tcp"}, note: "long list of addresses"},
		{name: "GRE", flows: []Flow{audited(web, db, "47", 0)}, rules: []string{"from tag:web to tag:db on all protocols"}, note: "protocol 47"},
		{name: "a lookup only", flows: []Flow{audited(web, Peer{Kind: DNSName, Name: "x.test"}, ProtoLookup, 0)}, note: "x.test"},
		{
			name: "current rules are kept", current: webToDB, flows: []Flow{audited(web, db, "tcp", 5432), denied},
			rules: []string{"from tag:web to tag:db on 5432/tcp", "from tag:db to tag:web on icmp"}, note: "the current policy denied",
		},
		{
			name: "a contradicted test", current: "[[test]]\nfrom = \"tag:web\"\ndeny = [\"tag:db:22/tcp\"]\n",
			flows: []Flow{audited(web, db, "tcp", 22)}, rules: []string{"from tag:web to tag:db on 22/tcp"}, note: "tag:db:22/tcp",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, err := Suggest(overlay.Network{Policy: parse(t, "mode = \"audit\"\n"+c.current)}, c.flows)
			if err != nil {
				t.Fatal(err)
			}
			if err := policy.RunTests(s.Policy, overlay.Network{}, nil); err != nil {
				t.Error(err)
			}
			var rules []string
			for _, r := range parse(t, policy.Format(s.Policy)).Allow {
				rules = append(rules, policy.DescribeRule(r))
			}
			if !slices.Equal(rules, c.rules) || !s.Policy.Enforced() {
				t.Errorf("got %s rules %q, want %q", s.Policy.Mode, rules, c.rules)
			}
			if notes := strings.Join(s.Notes, "\n"); !strings.Contains(notes, c.note) || c.note == "" && notes != "" {
				t.Errorf("got notes %q, want %q", notes, c.note)
			}
		})
	}
}

// A draft can be applied, allows all observed traffic, and does not depend on the order of flows.
func TestSuggestionAllowsAllFlows(t *testing.T) {
	workloads := []Peer{web, db, plain, workload("", 9)}
	sources := append([]Peer{outside("192.0.2.9"), {Kind: policy.Host}}, workloads...)
	targets := append([]Peer{
		outside("2001:db8::1"), outside("10.9.0.1", "a.test"), outside("192.0.2.1", "a.test", `odd\032name.test`),
		{Kind: policy.LinkLocal, Addr: netip.MustParseAddr("169.254.0.1")},
		{Kind: Multicast, Addr: netip.MustParseAddr("239.0.0.1")},
	}, sources...)
	flow := rapid.Custom(func(t *rapid.T) Flow {
		return audited(rapid.SampledFrom(sources).Draw(t, "from"), rapid.SampledFrom(targets).Draw(t, "to"),
			rapid.SampledFrom([]string{"tcp", "tcp", "udp", "sctp", "icmp", "47"}).Draw(t, "proto"), rapid.Uint16Min(1).Draw(t, "port"))
	})
	rapid.Check(t, func(t *rapid.T) {
		all := rapid.SliceOfN(flow, 0, 200).Draw(t, "flows")
		s, err := Suggest(overlay.Network{}, all)
		if err != nil {
			t.Fatal(err)
		}
		text := policy.Format(s.Policy)
		p, err := policy.Parse([]byte(text))
		if err != nil {
			t.Fatalf("%v:\n%s", err, text)
		}
		if cut := Cut(p, all, epoch); len(cut) > 0 {
			t.Fatalf("the draft denies %+v:\n%s", cut[0], text)
		}
		slices.Reverse(all)
		if again, _ := Suggest(overlay.Network{}, all); policy.Format(again.Policy) != text {
			t.Fatal("the draft depends on the order of the flows")
		}
	})
}

func TestCut(t *testing.T) {
	with := func(port uint16, v Verdict, age time.Duration) Flow {
		f := audited(web, db, "tcp", port)
		f.Verdict, f.Last = v, epoch.Add(-age)
		return f
	}
	var got []string
	for _, f := range Cut(parse(t, "mode = \"enforce\"\n"+webToDB), []Flow{
		with(5432, Established, 0), with(1, Established, time.Hour), with(1, Allowed, 0), with(2, Allowed, LiveFor),
		with(3, Allowed, LiveFor+1), with(4, Denied, 0), with(5, Audited, 0),
	}, epoch) {
		got = append(got, fmt.Sprint(f.Port, " ", f.Verdict))
	}
	if want := []string{"1 established", "2 allowed", "5 audited"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestMerge(t *testing.T) {
	here, there, oldest, other := audited(web, db, "tcp", 1), audited(web, db, "tcp", 1), audited(web, db, "tcp", 2), audited(db, web, "tcp", 1)
	here.Count, there.First, there.Last, oldest.Last = 7, epoch.Add(time.Second), epoch.Add(time.Minute), epoch.Add(-time.Second)
	got := Merge(2, Report{Flows: []Flow{here, oldest}, Omitted: 3}, Report{Flows: []Flow{there, other}, Omitted: 4},
		Report{Missing: []Missing{{"c", "down"}}})
	if len(got.Flows) != 2 || got.Omitted != 8 || len(got.Missing) != 1 || got.Flows[0].From.Name != "db1" {
		t.Fatalf("got %+v", got)
	}
	if f := got.Flows[1]; f.Count != 7 || !f.First.Equal(epoch) || !f.Last.Equal(there.Last) {
		t.Errorf("the flow that both nodes logged is %+v", f)
	}
}
