package nft

import (
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

var network = datapath.NS{Path: "network"}

func samplePolicy(members, kept int, port uint16) datapath.Policy {
	web := []datapath.Selector{{Kind: datapath.SelectTag, Name: "web"}}
	outside := []datapath.Selector{
		{Kind: datapath.SelectName, Name: "example.com"},
		{Kind: datapath.SelectPrefix, Prefix: netip.MustParsePrefix("192.0.2.0/24")},
	}
	s := datapath.PolicySpec{NS: network, Uplink: "uplink", Rules: []datapath.PolicyRule{
		{From: web, To: slices.Concat(web, outside), Ports: []datapath.PortRange{{Proto: 6, First: port, Last: port}}},
	}}
	for i := range members {
		s.Members = append(s.Members, datapath.PolicyMember{MAC: datapath.MAC{2, 5: byte(i)}, Tags: []string{"web"}})
	}
	s.Members[0].Port = "e1"

	p := datapath.NewPolicy(s)
	p.Forwards = true
	for i := range kept {
		p.Kept = append(p.Kept, datapath.KeptAddr{MAC: datapath.MAC{2, 5: byte(members + i)}})
	}
	return p
}

func sampleEgressIPs(remote, kept int) datapath.EgressIPs {
	e := datapath.EgressIPs{
		NS: network, Bridge: "br0", Device: "vxlan0", Uplink: "uplink",
		Rules: []datapath.EgressRule{{
			Name: "out", Number: 1, To: netip.MustParsePrefix("0.0.0.0/0"),
			Action: datapath.EgressTranslate, Inner: testAddr(true, 9, 1),
		}},
	}
	for i := range remote {
		e.Workloads = append(e.Workloads, datapath.EgressWorkload{IPs: []netip.Addr{testAddr(true, 2, i)}, Selected: []uint8{1}})
	}
	for i := range kept {
		e.Kept = append(e.Kept, datapath.KeptAddr{IP: testAddr(true, 2, remote+i)})
	}
	return e
}

func sampleAllowlist(members ...int) datapath.Allowlist {
	f := datapath.Allowlist{NS: network, Port: 4789, MinVNI: 1 << 23}
	for _, m := range members {
		f.Allowed = append(f.Allowed, datapath.Allow{Source: testAddr(m%2 == 0, 1, m), VNI: f.MinVNI})
	}
	return f
}

func sampleInterimPorts() datapath.InterimPorts {
	var interim datapath.InterimPorts
	for _, v4 := range []bool{true, false} {
		uplink := testAddr(v4, 1, 1)
		interim.Uplinks = append(interim.Uplinks, netip.PrefixFrom(uplink, 16).Masked())
		interim.Next = append(interim.Next, datapath.PortForward{
			Proto: "tcp", At: testAddr(v4, 4, 1), Port: 80, To: []datapath.Backend{{At: netip.AddrPortFrom(uplink, 80)}},
			Allow: datapath.AllowFrom{From: []netip.Prefix{netip.PrefixFrom(testAddr(v4, 3, 0), 24)}},
		})
	}
	return interim
}

func sampleMasqueradedClients() datapath.MasqueradedClients {
	m := datapath.MasqueradedClients{Uplinks: "hd-", Hosts: bothAddrs(4, 1)}
	for _, inner := range bothAddrs(1, 1) {
		m.Filters = append(m.Filters, datapath.ClientFilter{Proto: "tcp", At: netip.AddrPortFrom(inner, 80), From: []datapath.Selector{
			{Kind: datapath.SelectHost},
			{Kind: datapath.SelectOutsidePrefix, Prefix: netip.PrefixFrom(inner, 0).Masked(), Except: datapath.ListOf(bothPrefixes(3)...)},
		}})
	}
	return m
}

// sampleTables has one table of each kind.
func sampleTables() []datapath.Table {
	addrs := datapath.ListOf(testAddr(true, 1, 1), testAddr(false, 1, 1))
	var guests datapath.Guests
	guests.Add(datapath.MAC{2, 0, 0, 0, 0, 1}, addrs.All()...)
	return []datapath.Table{
		sampleAllowlist(1, 2), samplePolicy(2, 0, 80), sampleEgressIPs(2, 0), balancedPorts(2),
		datapath.DeviceRouting{NS: network},
		sampleInterimPorts(), sampleMasqueradedClients(),
		datapath.ClampMSS{NS: network, MTU: 1200},
		datapath.Multicast{NS: network, Device: "vxlan0", Rate: 10},
		datapath.GuardProof{NS: network, ShapedPorts: datapath.ListOf("e1")},
		datapath.Gateway{
			NS: network, Uplink: "uplink", DNSAddrs: addrs, Guests: guests,
			Transit: datapath.ListOf(netip.MustParsePrefix("247.104.0.0/16"), netip.MustParsePrefix("fd68:6564:646c:74::/64")),
		},
	}
}

// handle returns the first line of a table's listing, which changes if the table is replaced.
func (n testNamespace) handle(id tableID) string {
	line, _, _ := strings.Cut(n.nft("-a", "list table", id.String()), "\n")
	return line
}

// Each kind of table is recognized after a restart, repaired after a change, and removed whole.
func TestEveryFeature(t *testing.T) {
	samples := sampleTables()
	if len(samples) != len(features) {
		t.Fatalf("%d samples for %d features; add one to sampleTables", len(samples), len(features))
	}

	for _, want := range samples {
		t.Run(want.Kind().Name, func(t *testing.T) {
			n := newTestNamespace(t)
			n.set(want)
			listing, _ := n.ruleset()

			n.restart()
			if !n.has(want) {
				t.Fatal("the table is not recognized after a restart")
			}

			f, _ := featureOf(want.Kind())
			id := f.ids[slices.IndexFunc(f.ids, func(id tableID) bool { return n.installed[id].exists })]
			first := n.installed[id].chains[0].name
			for _, damage := range []string{
				"flush table " + id.String(),
				"insert rule " + id.String() + " " + first + " accept",
				"add chain " + id.String() + " extra",
				"add set " + id.String() + " extra { type mark; }",
				"add table " + id.String() + " { flags dormant; }",
				"delete table " + id.String(),
			} {
				before := n.handle(id)
				n.nft(damage)
				if n.has(want) {
					t.Errorf("`nft %s` goes unnoticed", damage)
				}
				n.set(want)
				if got, _ := n.ruleset(); !slices.Equal(got, listing) {
					t.Fatalf("after `nft %s`, the repair left\n%s\nwant\n%s", damage, got, listing)
				}
				needsReplacement := strings.Contains(damage, "dormant") || strings.HasPrefix(damage, "delete")
				if n.handle(id) != before && !needsReplacement {
					t.Errorf("after `nft %s`, the table was replaced instead of updated", damage)
				}
			}

			mustDo(t, n.DelTable(datapath.KeyOf(want)))
			if left := n.nft("list ruleset"); left != "" {
				t.Errorf("the removal left\n%s", left)
			}
		})
	}
}

// What an earlier run has installed for unknown endpoints stays, and nothing else.
func TestTablesKeepUnknownEndpoints(t *testing.T) {
	renamed := sampleEgressIPs(0, 2)
	renamed.Rules[0].Name = "other"
	emptied := renamed
	emptied.Kept = nil

	for name, tt := range map[string]struct{ before, incomplete, want datapath.Table }{
		"members of a policy":              {samplePolicy(4, 0, 80), samplePolicy(1, 2, 80), samplePolicy(3, 0, 80)},
		"nothing of another policy":        {samplePolicy(3, 0, 80), samplePolicy(1, 2, 81), samplePolicy(1, 0, 81)},
		"remote workloads of an egress IP": {sampleEgressIPs(3, 0), sampleEgressIPs(0, 2), sampleEgressIPs(2, 0)},
		"nothing of another egress IP":     {sampleEgressIPs(2, 0), renamed, emptied},
	} {
		t.Run(name, func(t *testing.T) {
			n := newTestNamespace(t)
			n.set(tt.before)
			n.restart()
			n.set(tt.incomplete)

			n.restart()
			if !n.has(tt.want) {
				t.Errorf("the kernel has\n%s", n.nft("list ruleset"))
			}
		})
	}
}

// A port goes on using those kept backends that it had, with their shares, also after a repair.
func TestPortsKeepTheirOwnBackends(t *testing.T) {
	const kept = -1
	for name, tt := range map[string]struct {
		port                     datapath.PortForward
		before, incomplete, want []int // the backends' weights
	}{
		"the only one":    {datapath.PortForward{}, []int{1000}, []int{kept, kept}, []int{1000}},
		"a canary":        {datapath.PortForward{}, []int{9000, 1000}, []int{9000, kept, kept}, []int{9000, 1000}},
		"a new backend":   {datapath.PortForward{}, []int{1000}, []int{kept, 1000}, []int{1000, 1000}},
		"a removed one":   {datapath.PortForward{}, []int{1000, 1000}, []int{kept}, []int{1000}},
		"a range":         {datapath.PortForward{Count: 5}, []int{1000, 1000}, []int{1000, kept, kept}, []int{1000, 1000}},
		"client affinity": {datapath.PortForward{ByClient: true}, []int{1000, 1000}, []int{1000, kept}, []int{1000, 1000}},
	} {
		ports := func(weights []int) datapath.PublishedPorts {
			all := networkPorts()
			for _, v4 := range []bool{true, false} {
				p := tt.port
				p.Proto, p.At, p.Port = "tcp", testAddr(v4, 1, 1), 8000
				for i, w := range weights {
					at := netip.AddrPortFrom(testAddr(v4, 2, i), 80)
					p.To = append(p.To, datapath.Backend{At: at, Weight: max(0, w), Draining: w == kept, Kept: w == kept})
				}
				all.Services.Ports = append(all.Services.Ports, p)
			}
			return all
		}

		t.Run(name, func(t *testing.T) {
			n := newTestNamespace(t)
			n.set(ports(tt.before))
			n.restart()
			mustDo(t, n.SetPublishedPorts(ports(tt.incomplete), nil))
			if !n.has(ports(tt.incomplete)) {
				t.Error("the written table is not recognized")
			}

			n.nft("delete table", servicesTable.String())
			if n.has(ports(tt.incomplete)) {
				t.Error("the deletion goes unnoticed")
			}
			mustDo(t, n.SetPublishedPorts(ports(tt.incomplete), nil))
			n.restart()
			if !n.has(ports(tt.want)) {
				t.Errorf("the kernel has\n%s", n.nft("list ruleset"))
			}
		})
	}
}

// A build with other rules replaces them, without being told that they differ. Counters and the
// addresses that DNS rules have opened stay.
func TestChangedRulesAreRewritten(t *testing.T) {
	n := newTestNamespace(t)
	policy := samplePolicy(2, 0, 80)
	f, _ := featureOf(policy.Kind())
	tables := []*table{newTable(policyRoutedTable), newTable(policyBridgedTable), nil}
	mustDo(t, f.render(policy, tables, nil))

	older, counted := tables[0], newTable(policyRoutedTable)
	older.chain("pass").rules[0] = verdict(expr.VerdictDrop)
	counted.addCounters(policyDenied)
	counted.objects[0].packets = 77
	mustDo(t, older.encode())
	mustDo(t, n.transact(older.replacement(counted)...))
	resolved := datapath.ResolvedKey{Addr: netip.MustParseAddr("198.51.100.7")}
	mustDo(t, n.transact(resolvedMessage(unix.NFT_MSG_NEWSETELEM, resolved, time.Hour)))

	n.set(policy)
	listing := n.nft("list table", policyRoutedTable.String())
	if !strings.Contains(listing, "packets 77") || !strings.Contains(listing, resolved.Addr.String()) {
		t.Errorf("the counter or the resolved address is lost:\n%s", listing)
	}
	if pass := n.nft("list chain", policyRoutedTable.String(), "pass"); !strings.Contains(pass, "accept") {
		t.Errorf("the old rule is still there:\n%s", pass)
	}
}

// Earlier releases keep a table whose comments they can parse until they know all backends, and take a
// VTEP allowlist for their own by the comment of its sets.
func TestEarlierReleasesAcceptTheTables(t *testing.T) {
	n := newTestNamespace(t)
	n.set(balancedPorts(2))
	n.set(sampleAllowlist(1))

	services, err := n.readTable(servicesTable)
	mustDo(t, err)
	comments, digests := services.comments(), map[string]bool{}
	for _, c := range comments {
		var digest string
		var total, chain, rule int
		_, err := fmt.Sscanf(c, "heddle entrance %s of %d %d.%d", &digest, &total, &chain, &rule)
		if digests[digest] = true; err != nil || total != len(comments) {
			t.Errorf("earlier releases would reject the comment %q", c)
		}
	}
	if len(digests) != 1 {
		t.Errorf("got the digests %v, want one", slices.Collect(maps.Keys(digests)))
	}
	if set := n.nft("list set", allowlistTable.String(), "members4"); !strings.Contains(set, `comment "heddle"`) {
		t.Errorf("the set has no comment:\n%s", set)
	}
}

// guardVersion would miss a change to rules that no sample has.
func TestSampleGuardsUseEveryField(t *testing.T) {
	for field := range reflect.TypeFor[datapath.SourceGuard]().Fields() {
		isSet := func(g datapath.SourceGuard) bool { return !reflect.ValueOf(g).FieldByIndex(field.Index).IsZero() }
		affectsRules := field.Name != "NS" && field.Name != "Link" && field.Name != "Owner"
		if affectsRules && !slices.ContainsFunc(sampleGuards, isSet) {
			t.Errorf("no sample guard sets %s", field.Name)
		}
	}
}
