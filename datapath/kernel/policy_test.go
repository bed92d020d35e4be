package kernel

import (
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// threeTiers is a policyLab with a web and an untagged workload on the first node, and a database
// and another of each on the second.
type threeTiers struct {
	*policyLab
	web, db, other, web2, other2 *party
}

func newThreeTiers(t *testing.T, fast bool) threeTiers {
	l := newPolicyLab(t, fast, 6, 1)
	w := l.workloads
	w[0].tags, w[1].tags, w[3].tags = []string{"web"}, []string{"db"}, []string{"web"}
	return threeTiers{l, w[0], w[1], w[2], w[3], w[5]}
}

const webToDB = "tag:web tag:db 5432/tcp,5432/udp"

func (l threeTiers) control() []attempt { return try(l.web, l.db, true, 5432, "tcp", "udp") }

func (l *policyLab) counters(t *testing.T, node int) datapath.PolicyCounters {
	c, err := l.nodes[node].PolicyCounters(l.ns())
	must(t, err)
	return c
}

func TestPolicy(t *testing.T) {
	withAndWithoutFastPath(t, func(t *testing.T, fast bool) {
		l := newThreeTiers(t, fast)
		for _, c := range []struct {
			name string
			test func(*testing.T)
		}{
			{"replies", l.testReplies},
			{"fragments and errors", l.testFragmentsAndErrors},
			{"split headers", l.testSplitHeaders},
			{"through the gateway", l.testThroughGateway},
			{"through published ports", l.testThroughPublishedPorts},
			{"diverted replies", l.testDivertedReplies},
			{"router", l.testRouter},
			{"SCTP", l.testSCTP},
			{"broadcast", l.testBroadcast},
			{"revocation", l.testRevocation},
			{"changed tags", l.testChangedTags},
			{"exclusions", l.testExclusions},
			{"names", l.testNames},
			{"audit", l.testAudit},
			{"unknown MAC", l.testUnknownMAC},
			{"verdict cache", func(t *testing.T) { l.testVerdictCache(t, fast) }},
		} {
			l.apply(t, allow(t, webToDB))
			t.Run(c.name, c.test)
		}
	})
}

// A callee cannot open a connection from the port on which it may be called.
func (l threeTiers) testReplies(t *testing.T) {
	l.apply(t, allow(t, webToDB, "tag:web tag:db 6000/tcp,6000/udp"))
	back := slices.Concat(try(l.db, l.web, false, 80, "tcp", "udp"), try(l.db, l.web2, false, 80, "tcp", "udp"))
	for i := range back {
		back[i].fromPort = 6000
	}
	check(t, l.control(), back[:4], try(l.other, l.db, false, 5432, "tcp", "udp", "icmp"))
	check(t, l.control(), back[4:], try(l.other2, l.db, false, 5432, "tcp", "udp", "icmp"))
}

func (l threeTiers) testFragmentsAndErrors(t *testing.T) {
	l.apply(t, allow(t, webToDB, "tag:web tag:db 6000/udp"))
	large := slices.Concat(try(l.web, l.db, true, 5432, "udp"), try(l.web2, l.db, true, 5432, "udp"),
		try(l.other, l.db, false, 5432, "udp"), try(l.web, l.db, false, 80, "udp"))
	for i := range large {
		large[i].size = 4000
	}
	check(t, large)
	for _, a := range try(l.web, l.db, true, 6000, "udp") {
		c := a.connect(t)
		c.SetDeadline(time.Now().Add(longTimeout))
		_, err := c.Write([]byte("anybody"))
		must(t, err)
		if _, err := c.Read(make([]byte, 10)); err == nil || !strings.Contains(err.Error(), unix.ECONNREFUSED.Error()) {
			t.Errorf("%s: got %v, want the ICMP error of a closed port", a, err)
		}
		c.Close()
	}
}

func (l threeTiers) testThroughGateway(t *testing.T) {
	route := func(verb string) {
		for _, pair := range [][2]*party{{l.other, l.db}, {l.other2, l.db}, {l.db, l.other}, {l.db, l.other2}} {
			for i, a := range pair[1].addrs {
				ip(t, pair[0].path, "route", verb, a.String(), "via", l.network.Subnets[i].Gateway.String())
			}
		}
	}
	route("add")
	defer route("del")
	l.apply(t, nil)
	check(t, try(l.other2, l.db, true, 5432, "tcp", "udp"))
	l.apply(t, allow(t, webToDB, "* outside", "outside *"))
	check(t, l.control(), try(l.other, l.db, false, 5432, "tcp", "udp"), try(l.other2, l.db, false, 5432, "tcp", "udp"))
}

// A published port would hide the caller behind its node's address.
func (l threeTiers) testThroughPublishedPorts(t *testing.T) {
	viaNodes := func(from *party, want bool) []attempt {
		return slices.Concat(try(from, l.hosts[1], want, firstPublished+1, "tcp", "udp"), try(from, l.hosts[0], want, firstIngress+1, "tcp", "udp"))
	}
	l.apply(t, allow(t, "* host", "host tag:db"))
	check(t, viaNodes(l.other, true), viaNodes(l.other2, true))
	l.apply(t, allow(t, "* outside", "outside,host tag:db"))
	check(t, viaNodes(l.outside, true), viaNodes(l.hosts[0], true), viaNodes(l.other, false), viaNodes(l.other2, false),
		try(l.other, l.linkLocal, false, 80, "tcp"))
	l.apply(t, allow(t, "* host", "outside tag:db"))
	check(t, viaNodes(l.outside, true), viaNodes(l.hosts[0], false), viaNodes(l.other, false), viaNodes(l.other2, false))
}

// Once a virtual machine has used a virtual IP, everything from its backend is routed to it.
func (l threeTiers) testDivertedReplies(t *testing.T) {
	defer func() { l.guests = nil }()
	l.guests = []*party{l.web2}
	l.apply(t, l.network.Policy)
	l.addPair(t, l.web2.node, l.db, l.web2)
	for i, addr := range l.web2.addrs {
		route := []string{addr.String(), "via", l.network.Subnets[i].Gateway.String()}
		check(t, try(l.web2, l.db, true, 5432, "tcp", "udp"))
		ip(t, l.db.path, append([]string{"route", "add"}, route...)...)
		check(t, l.control(), try(l.db, l.web2, false, 80, "udp"))
		ip(t, l.db.path, append([]string{"route", "del"}, route...)...)
	}
}

// A CIDR matches the addresses behind a workload that routes for them.
func (l threeTiers) testRouter(t *testing.T) {
	site := overlay.Allowance{Sources: []netip.Prefix{netip.MustParsePrefix("192.168.5.0/24")}}
	defer func() { l.network.Allow, l.other.endpoint.Allow = overlay.Allowance{}, overlay.Allowance{} }()
	l.network.Allow, l.other.endpoint.Allow = site, site
	l.apply(t, allow(t, "192.168.5.0/24 tag:db 5432/tcp,5432/udp"))
	behind := *l.other
	behind.addrs[0] = netip.MustParseAddr("192.168.5.1")
	ip(t, behind.path, "addr", "add", "192.168.5.1/32", "dev", "lo")
	ip(t, l.db.path, "route", "add", "192.168.5.0/24", "via", l.other.addrs[0].String())
	check(t, try(&behind, l.db, true, 5432, "tcp")[:1], try(&behind, l.db, true, 5432, "udp")[:1], try(l.other, l.db, false, 5432, "udp"))
}

// The packets are raw, because not every kernel has SCTP.
func (l threeTiers) testSCTP(t *testing.T) {
	const initChunk, initAckChunk, client, server = 1, 2, 40, 50
	l.apply(t, allow(t, "tag:web tag:db 50/sctp"))
	open := func(p *party) net.PacketConn {
		c, err := inNetns(t, p.path, func() (net.PacketConn, error) { return net.ListenPacket("ip4:132", p.addrs[0].String()) })
		must(t, err)
		t.Cleanup(func() { c.Close() })
		c.SetDeadline(time.Now().Add(6 * longTimeout))
		return c
	}
	// firstToArrive sends a forbidden packet and then an allowed one. Each is two ports and a chunk type.
	firstToArrive := func(from, to net.PacketConn, forbidden, allowed [3]byte) {
		for _, p := range [][3]byte{forbidden, allowed} {
			_, err := from.WriteTo([]byte{1: p[0], 3: p[1], 12: p[2], 31: 0}, to.LocalAddr())
			must(t, err)
		}
		b := make([]byte, 100)
		_, _, err := to.ReadFrom(b)
		must(t, err)
		if got := [3]byte{b[1], b[3], b[12]}; got != allowed {
			t.Errorf("got packet %v, want %v", got, allowed)
		}
	}
	web, db := open(l.web), open(l.db)
	firstToArrive(web, db, [3]byte{client, server + 1, initChunk}, [3]byte{client, server, initChunk})
	firstToArrive(db, web, [3]byte{server, client, initChunk}, [3]byte{server, client, initAckChunk})
}

// Each copy of a broadcast is filtered by the port that it leaves through.
func (l threeTiers) testBroadcast(t *testing.T) {
	l.apply(t, allow(t, "tag:web tag:db 6000/udp"))
	anyAddr := netip.AddrPortFrom(netip.IPv4Unspecified(), 6000)
	db, other := listenUDP(t, l.db.path, anyAddr), listenUDP(t, l.other2.path, anyAddr)
	web := listenUDP(t, l.web2.path, netip.AddrPortFrom(l.web2.addrs[0], 0))
	_, err := web.WriteToUDPAddrPort([]byte("query"), netip.MustParseAddrPort("10.20.0.255:6000"))
	must(t, err)
	_, from, err := db.ReadFromUDPAddrPort(make([]byte, 10))
	must(t, err)
	_, err = db.WriteToUDPAddrPort([]byte("reply"), from)
	must(t, err)
	_, err = web.Read(make([]byte, 10))
	must(t, err)
	other.SetReadDeadline(time.Now().Add(shortTimeout))
	if _, err := other.Read(make([]byte, 10)); err == nil {
		t.Error("a workload that no rule names received the broadcast")
	}
}

func (l threeTiers) testRevocation(t *testing.T) {
	l.apply(t, allow(t, webToDB, "tag:web outside", "outside tag:db"))
	attempts := slices.Concat(l.control(), try(l.web2, l.db, true, 5432, "tcp", "udp"), try(l.web, l.outside, true, 80, "tcp", "udp"),
		try(l.outside, l.hosts[0], true, firstIngress+1, "tcp", "udp"))
	stillEcho := holdOpen(t, attempts)
	l.apply(t, allow(t, "tag:web tag:db 80/tcp"))
	if open := stillEcho(shortTimeout); len(open) > 0 {
		t.Errorf("these connections outlived their rules: %v", open)
	}
}

// Cached verdicts would outlast the wait for the echoes.
func (l threeTiers) testChangedTags(t *testing.T) {
	defer func() { l.web.tags, l.web2.tags = []string{"web"}, []string{"web"} }()
	p := allow(t, "tag:web+!tag:canary tag:db", "tag:web+!tag:canary outside")
	l.apply(t, p)
	stillEcho := holdOpen(t, slices.Concat(l.control(), try(l.web2, l.db, true, 5432, "tcp", "udp"), try(l.web, l.outside, true, 80, "tcp", "udp")))
	stillEcho(longTimeout)

	l.web.tags, l.web2.tags = []string{"canary", "web"}, nil
	l.apply(t, p)
	if open := stillEcho(shortTimeout); len(open) > 0 {
		t.Errorf("these connections outlived their tags: %v", open)
	}
}

func (l threeTiers) testExclusions(t *testing.T) {
	defer func() { l.change = nil }()
	only6 := "outside+!" + l.outside.addrs[0].String()
	l.apply(t, allow(t, "*+!tag:web tag:db", "tag:web "+only6, only6+" tag:db", "tag:web host+!"+l.hosts[1].addrs[0].String()))
	out, in := try(l.web, l.outside, true, 80, "udp"), try(l.outside, l.hosts[0], true, firstIngress+1, "udp")
	toHost := try(l.web, l.hosts[1], true, 80, "udp")
	out[0].want, in[0].want, toHost[0].want = false, false, false
	check(t, out, in, toHost, try(l.web, l.hosts[0], true, 80, "udp"), try(l.web, l.linkLocal, false, 80, "udp"),
		try(l.other, l.db, true, 5432, "udp"), try(l.web, l.db, false, 5432, "udp"))

	// The database's node has no record of the other node's workloads, so it cannot rule out their tags.
	l.change = func(node int, n *plan.Network) {
		if node == l.db.node {
			n.Missing.Nodes, n.Remote = allUnknown, nil
		}
	}
	l.apply(t, allow(t, "*+!tag:guest tag:db"))
	check(t, try(l.other2, l.db, true, 5432, "udp"), try(l.other, l.db, false, 5432, "udp"))
}

// allUnknown says that no remote endpoint is known.
var allUnknown = datapath.Unknown{{Addrs: []datapath.AddrRange{{First: netip.IPv4Unspecified(), Last: netip.MustParseAddr("ff00::")}}}}

// holdOpen establishes connections, and returns a function that lists those that still work.
func holdOpen(t *testing.T, attempts []attempt) (stillEcho func(within time.Duration) []attempt) {
	var probes []func(time.Duration) bool
	for _, a := range attempts {
		c := a.connect(t)
		t.Cleanup(func() { c.Close() })
		probes = append(probes, func(within time.Duration) bool { return echoes(c, []byte("held"), within) })
	}
	stillEcho = func(within time.Duration) (open []attempt) {
		results := make(chan *attempt)
		for i, probe := range probes {
			go func() { results <- map[bool]*attempt{true: &attempts[i]}[probe(within)] }()
		}
		for range probes {
			if a := <-results; a != nil {
				open = append(open, *a)
			}
		}
		return open
	}
	if open := stillEcho(6 * longTimeout); len(open) != len(attempts) {
		t.Fatalf("only %v of %v connected", open, attempts)
	}
	return stillEcho
}

func (l threeTiers) testNames(t *testing.T) {
	const rule = "* dns:*.example.com,dns:example.org 80/tcp,80/udp"
	resolved := func(verb, timeout string) {
		for i, set := range []string{datapath.PolicyResolved4, datapath.PolicyResolved6} {
			l.nft(t, 0, fmt.Sprintf("%s element inet %s %s { %s . %s . %d %s }", verb, datapath.PolicyRoutedTable, set,
				l.web.endpoint.MAC, l.outside.addrs[i], datapath.NameID("*.example.com"), timeout))
		}
	}
	l.apply(t, allow(t, webToDB, rule))
	check(t, l.control(), try(l.web, l.outside, false, 80, "tcp", "udp"))
	resolved("add", "timeout 1h")
	l.apply(t, allow(t, rule, webToDB, "tag:db tag:web 80/tcp")) // resolved addresses survive a change
	l.nft(t, 0, "list", "ruleset")
	named := try(l.web, l.outside, true, 80, "tcp", "udp")
	check(t, named, try(l.other, l.outside, false, 80, "tcp", "udp"), try(l.web, l.outside, false, 5432, "tcp", "udp"))
	stillEcho := holdOpen(t, named)
	resolved("delete", "")
	check(t, l.control(), try(l.web, l.outside, false, 80, "tcp"))
	if open := stillEcho(6 * longTimeout); len(open) != len(named) {
		t.Errorf("only %v outlived the resolved address", open)
	}
	l.apply(t, allow(t, "* dns:example.org"))
	if open := stillEcho(shortTimeout); len(open) > 0 {
		t.Errorf("these connections outlived their rule: %v", open)
	}
}

func (l threeTiers) testAudit(t *testing.T) {
	before := l.counters(t, 0)
	check(t, l.control(), try(l.other, l.db, false, 5432, "udp"), try(l.other, l.outside, false, 80, "udp"))
	p := allow(t, webToDB)
	p.Mode = overlay.PolicyAudit
	l.apply(t, p)
	enforced := l.counters(t, 0)
	check(t, try(l.other, l.db, true, 5432, "udp"), try(l.other, l.outside, true, 80, "udp"))
	audited := l.counters(t, 0)
	if enforced.Denied < before.Denied+4 || audited.Denied != enforced.Denied || audited.Audited < enforced.Audited+8 {
		t.Errorf("counters went from %+v to %+v with 4 denied datagrams, and to %+v with 8 audited ones", before, enforced, audited)
	}
}

// A node that does not know a workload yet must not give it the tags of its address's last owner.
func (l threeTiers) testUnknownMAC(t *testing.T) {
	defer func() { l.change = nil }()
	l.change = func(node int, n *plan.Network) {
		if node == 1 {
			n.Remote[0].Record.MAC[1] = 0x99
		}
	}
	l.apply(t, allow(t, "* tag:db"))
	check(t, try(l.web2, l.db, true, 5432, "udp"), try(l.other, l.db, true, 5432, "udp"), try(l.web, l.db, false, 5432, "udp"))
}

// Allowed flows bypass the bridge, and no VXLAN packet carries a mark that the host could route by.
func (l threeTiers) testVerdictCache(t *testing.T, fast bool) {
	host := l.hosts[0].path
	run(t, host, "nft", "add table inet marks; add chain inet marks out { type filter hook output priority 0; }; add rule inet marks out meta mark != 0 counter")
	defer run(t, host, "nft", "delete table inet marks")
	stillEcho := holdOpen(t, l.control())
	n := l.nodes[1]
	if stage := n.fast.Status().Networks[l.ns()].Stage; fast && stage == fastpath.Off && n.fast.Status().Host.Stage != fastpath.Off {
		t.Fatalf("the fast path is %v", n.fast.Status().Networks[l.ns()])
	}
	if n.fast.Status().Host.Stage != fastpath.Off { // it needs Linux 5.11
		before := n.fast.Traffic(l.ns()).Ports.SentPackets
		waitFor(t, "the fast path to deliver allowed packets", func() bool {
			stillEcho(longTimeout)
			return n.fast.Traffic(l.ns()).Ports.SentPackets > before+20
		})
	}
	check(t, l.control(), try(l.web, l.db, false, 80, "tcp", "udp"), try(l.other, l.db, false, 5432, "tcp", "udp"))
	if rules := run(t, host, "nft", "list table inet marks"); !strings.Contains(rules, "packets 0 ") {
		t.Errorf("marked packets reached the host:\n%s", rules)
	}
	l.apply(t, nil)
	if left := l.nft(t, 1, "list", "tables"); strings.Contains(left, "policy") {
		t.Errorf("a removed policy leaves:\n%s", left)
	}

	// The filter that cached the verdicts also learns shortcuts.
	namespace := n.dir.Path(l.network.NamespaceName())
	left := run(t, namespace, "tc", "filter", "show", "dev", plan.PortName(l.db.endpoint.ID), "egress")
	if isOn := n.fast.Status().Host.Stage != fastpath.Off; strings.Contains(left, "bpf") != isOn {
		t.Errorf("the fast path is %v, and the port has these egress filters:\n%s", n.fast.Status().Host, left)
	}
}

// One workload that fills the set of UDP flows must not keep replies from reaching the others.
func TestPolicyWithFullFlowSet(t *testing.T) {
	l := newThreeTiers(t, false)
	l.apply(t, allow(t, "tag:web tag:db udp"))
	const capacity = 1 << 17
	const spare = 5000 // insertions can fail while the kernel resizes the set
	for range 3 {      // packets to a workload on the same node are filtered before the write returns
		c := listenUDP(t, l.web2.path, netip.AddrPortFrom(l.web2.addrs[0], 0))
		for port := range capacity/3 + spare {
			_, err := c.WriteToUDPAddrPort(nil, netip.AddrPortFrom(l.db.addrs[0], uint16(10000+port)))
			must(t, err)
		}
	}
	l.other2.tags = []string{"web"}
	l.apply(t, l.network.Policy)
	check(t, try(l.other2, l.db, true, 5432, "udp"), try(l.db, l.other2, false, 80, "udp"))
	if sockets := l.nft(t, 1, "list set bridge heddle-policy sockets"); !strings.Contains(sockets, l.other2.endpoint.MAC.String()) {
		t.Errorf("the set of flows did not overflow, so the test is ineffective:\n%s", sockets)
	}

	// Nor may it let the flows of others outlive their rules.
	l.apply(t, allow(t, "* *"))
	flows := new(udpFlows).open(t, l.web, l.db)
	l.apply(t, allow(t, "tag:db tag:web"))
	checkClosed(t, flows)

	// Their clients' sockets can still be called, by the server too.
	for _, caller := range []*party{l.db, l.other2} {
		caller.tags = []string{"db"}
		l.apply(t, l.network.Policy)
		mustExchange(t, []udpFlow{{client: listenUDP(t, caller.path, netip.AddrPortFrom(caller.addrs[0], 6000)), server: flows[0].client}})
	}
}

// Between subnets, each node routes only one direction of a connection.
func TestPolicyBetweenSubnets(t *testing.T) {
	l := newPolicyLab(t, false, 4, 2)
	w := l.workloads
	w[0].tags, w[2].tags, w[3].tags = []string{"web"}, []string{"db"}, []string{"db"}
	l.apply(t, allow(t, webToDB+",icmp"))
	for _, db := range w[2:] {
		check(t, try(w[0], db, true, 5432, "tcp", "udp", "icmp"), try(w[0], db, false, 80, "tcp", "udp"),
			try(w[1], db, false, 5432, "tcp", "udp", "icmp"), try(db, w[0], false, 5432, "tcp", "udp", "icmp"))
	}
}

// The largest policies need several netlink messages for each set.
func TestPolicyAtScale(t *testing.T) {
	l := newThreeTiers(t, false)
	rules := []string{webToDB, "tag:web 10.99.0.3/32 80/tcp"}
	for i := range 2500 {
		rules = append(rules, fmt.Sprintf("tag:web 172.16.%d.%d/31 %d/tcp", i/100, i%100*2, 10000+i), fmt.Sprintf("tag:t%d tag:db %d/udp", i, 256+i))
	}
	l.change = func(node int, n *plan.Network) {
		for i := range 2500 { // claims of an unknown node are members, but need no FDB entries
			n.Remote = append(n.Remote, &overlay.Claim{Record: overlay.Record{MAC: overlay.MAC{2, 1, 0, 0, byte(i >> 8), byte(i)}, Tags: []string{fmt.Sprint("t", i)}}})
		}
	}
	l.other.tags = []string{"t0"}
	l.apply(t, allow(t, rules...))
	check(t, l.control(), try(l.other, l.db, true, 256, "udp"), try(l.other, l.db, false, 255, "udp"),
		try(l.web, l.outside, true, 80, "tcp")[:1], try(l.web, l.hosts[1], false, 80, "tcp"))
	l.apply(t, allow(t, rules[:len(rules)-2]...))
	check(t, try(l.web, l.outside, true, 80, "tcp")[:1], try(l.other, l.outside, false, 80, "tcp"))
}

func TestPolicyIsReconciled(t *testing.T) {
	l := newThreeTiers(t, false)
	p := allow(t, webToDB, "tag:web 10.99.0.0/24 80/tcp")
	l.apply(t, p)
	verify := func(t *testing.T) {
		t.Helper()
		check(t, l.control(), try(l.web, l.outside, true, 80, "tcp")[:1], try(l.other, l.db, false, 5432, "udp"), try(l.other, l.outside, false, 80, "udp"))
	}
	// A rewritten rule gets a new handle.
	rules := func(t *testing.T) string {
		all := l.nft(t, 0, "-a", "list", "table", "bridge", "heddle-policy") + l.nft(t, 0, "-a", "list", "table", "inet", datapath.PolicyRoutedTable)
		return strings.Join(regexp.MustCompile(`\.\d+" # handle \d+`).FindAllString(all, -1), "\n")
	}

	t.Run("a new workload changes only elements", func(t *testing.T) {
		l.addWorkload(t, 1, 0) // the first change after the namespace was opened rewrites the rules
		l.apply(t, p)
		before := rules(t)
		w := l.addWorkload(t, 0, 0)
		w.tags = []string{"web"}
		l.apply(t, p)
		check(t, try(w, l.db, true, 5432, "udp"), try(w, l.db, false, 80, "udp"))
		if after := rules(t); before == "" || after != before {
			t.Errorf("the rules changed from\n%s\nto\n%s", before, after)
		}
	})
	t.Run("changes by other processes are undone", func(t *testing.T) {
		for _, command := range []string{
			"delete table bridge heddle-policy", "delete table inet heddle-policy-routed", "flush chain bridge heddle-policy prerouting",
			"insert rule inet heddle-policy-routed forward accept", "flush map bridge heddle-policy members",
			"add table bridge heddle-policy { flags dormant; }",
		} {
			loop := l.nodes[0].loop
			before := loop.Status().Drift["policy"]
			l.nft(t, 0, command)
			waitFor(t, "the repair after "+command, func() bool { return loop.Status().Drift["policy"] > before })
			verify(t)
		}
	})
	t.Run("without the daemon and after a restart", func(t *testing.T) {
		n := l.nodes[0]
		n.stopFast()
		n.stop()
		n.Close()
		verify(t)
		denied := l.counters(t, 0).Denied
		h := &host{Kernel: New(Config{Host: n.lab.Path("host"), Netns: n.dir}), dir: n.dir, lab: n.lab}
		t.Cleanup(h.Close)
		l.nodes[0] = &fastNode{node: startNode(t, h, n.o)}
		l.change = func(node int, n *plan.Network) {
			if node == 0 {
				n.Missing.Nodes, n.Remote = allUnknown, nil
			}
		}
		l.apply(t, p)
		verify(t)
		l.change, l.db.tags = nil, nil
		l.apply(t, p)
		check(t, try(l.web, l.outside, true, 80, "tcp")[:1], try(l.web, l.db, false, 5432, "udp"))
		if now := l.counters(t, 0).Denied; denied == 0 || now < denied+4 {
			t.Errorf("the count of denied packets went from %d to %d, so the tables were replaced", denied, now)
		}
	})
}
