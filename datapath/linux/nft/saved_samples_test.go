package nft

import (
	"fmt"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// The links that the samples refer to.
const sampleLink, samplePeer = "lan", "peer"

// savedSample writes some tables. It changes nothing if they are as it has written them.
type savedSample func(testNamespace)

// savedSamples together have every table, with every kind of rule.
func savedSamples() map[string]savedSample {
	samples := map[string]savedSample{
		"host":          writeHostTables,
		"balancer":      writeBalancer,
		"source guards": writeSourceGuards,
		"block":         func(n testNamespace) { mustDo(n.t, n.Block()) },
		"full policy":   writeFullPolicy,
	}

	for i, want := range append(sampleTables(), fullNetworkPorts(), fullEgressIPs(),
		datapath.GuardProof{NS: network, Prefix: "e"},
		datapath.Gateway{NS: network, Uplink: "uplink", Isolated: true}) {
		samples[fmt.Sprint(want.Kind().Name, " ", i)] = func(n testNamespace) { n.set(want) }
	}

	corrections := []Correction{{Name: "*.example.com"}, {Name: "db1", Exclusive: true, Addrs: map[netip.Addr]netip.Addr{
		testAddr(true, 2, 1): testAddr(true, 2, 2), testAddr(false, 2, 1): testAddr(false, 2, 2), testAddr(true, 2, 3): {},
	}}}
	for fallback := range FallbackAfterRefusal + 1 {
		r := ResolverRedirect{
			From: netip.MustParseAddrPort("127.0.0.11:53"), UDP: 1001, TCP: 1002, UDP6: 1003, TCP6: 1004,
			Fallback: fallback, Corrections: corrections, Forwarder: netip.MustParseAddr("127.0.0.12"), Others: bothAddrs(3, 1),
		}
		samples[fmt.Sprint("resolver ", fallback)] = func(n testNamespace) { n.installAll(r.table()) }
	}
	samples["moves"] = func(n testNamespace) {
		moves := datapath.Moves{}
		for _, is4 := range []bool{true, false} {
			at := func(host int, port uint16) netip.AddrPort { return netip.AddrPortFrom(testAddr(is4, 2, host), port) }
			moves[datapath.Ends{From: at(1, 40000), To: at(2, 80)}] = at(3, 80)
		}
		n.installAll(moveRules(moves, HasPayloadWrites()))
	}
	samples["standby resolver"] = func(n testNamespace) {
		n.installAll(standbyTable([]StandbyResolver{{
			Client: testAddr(true, 2, 1), Gateway: testAddr(true, 2, 254), Server: testAddr(true, 3, 1), Corrections: corrections,
		}}))
	}
	return samples
}

func (n testNamespace) installAll(tables ...*table) {
	for _, t := range tables {
		_, err := n.install(t)
		mustDo(n.t, err)
	}
}

func bothAddrs(group, n int) []netip.Addr {
	return []netip.Addr{testAddr(true, group, n), testAddr(false, group, n)}
}

func bothPrefixes(group int) []netip.Prefix {
	return []netip.Prefix{netip.PrefixFrom(testAddr(true, group, 0), 17), netip.PrefixFrom(testAddr(false, group, 0), 64)}
}

func writeHostTables(n testNamespace) {
	pools := bothPrefixes(1)
	var sources []datapath.UplinkSource
	var floating []datapath.Floating
	var ports datapath.PortForwards
	for _, v4 := range []bool{true, false} {
		inner, own := testAddr(v4, 1, 1), testAddr(v4, 4, 1)
		sources = append(sources, datapath.UplinkSource{Inner: inner, Source: own})
		floating = append(floating, datapath.Floating{
			Address: testAddr(v4, 4, 9), Previous: testAddr(v4, 4, 2),
			Segment: datapath.Segment{Link: sampleLink, LinkAddr: own},
		})

		allow := datapath.AllowFrom{Service: "0123abcd", From: append(bothPrefixes(3), bothPrefixes(6)...)}
		for i, p := range []datapath.PortForward{{}, {At: own}, {Count: 3}, {At: own, Count: 3}, {Allow: allow}} {
			p.Proto, p.Port = []string{"tcp", "udp", "sctp"}[i%3], uint16(8000+10*i)
			p.To = []datapath.Backend{{At: netip.AddrPortFrom(inner, p.Port+uint16(i%2))}}
			ports.Ports = append(ports.Ports, p)
		}
		ports.Reserved = append(ports.Reserved, datapath.Port{Proto: "tcp", At: own, Port: 22})
	}
	ports.Reserved = append(ports.Reserved, datapath.Port{Proto: "udp", Port: 53})

	allowlist := sampleAllowlist(1, 2)
	allowlist.NS = datapath.NS{}
	n.set(allowlist)
	n.set(datapath.PublishedPorts{Workloads: ports, Services: ports})
	n.set(datapath.EgressIPs{Sources: sources, Pools: bothPrefixes(9)})

	host := &Tables{host: n.Conn}
	mustDo(n.t, host.SuppressARP(floating))
	mustDo(n.t, host.ForwardToPrevious(floating))
	mustDo(n.t, host.SetEgress(datapath.Egress{
		Uplinks: "hd-", Pool4: netip.MustParsePrefix("169.254.128.0/17"), Pool6: pools[1], HostLinks: datapath.ListOf("heddle0"),
		Sources: datapath.ListOf(sources...), Subnets: datapath.ListOf(bothPrefixes(2)...),
	}, EgressHost{RoutesBySource: true, Guards: ForwardingGuards{
		Links: []string{"br-0123456789ab", "br-ba9876543210", "enp0s31f6", sampleLink}, RA: []string{"enp0s31f6"}, All6: true, Sentinel6: true,
	}}))
}

func writeBalancer(n testNamespace) {
	var backends []netip.AddrPort
	for _, a := range append(bothAddrs(2, 1), bothAddrs(2, 2)...) {
		backends = append(backends, netip.AddrPortFrom(a, 8080))
	}
	vip := datapath.NewVIP("web", bothAddrs(1, 1), []datapath.VIPPort{
		{Proto: "tcp", Port: 80, Backends: backends}, {Proto: "udp", Port: 53},
	})

	b := &Balancer{conn: n.Conn}
	state, err := b.Read([]*datapath.VIP{vip})
	mustDo(n.t, err)
	if !state.Intact {
		_, err = b.Write(state.Generation, true, []datapath.VIPChange{{New: vip}}, nil)
		mustDo(n.t, err)
	}
}

func writeSourceGuards(n testNamespace) {
	installed, err := n.SourceGuards()
	mustDo(n.t, err)
	for i, g := range sampleGuards {
		g.Link = []string{sampleLink, samplePeer}[i]
		if installed[g.Link] == nil || !installed[g.Link].Matches(g) {
			mustDo(n.t, n.SetSourceGuard(g))
		}
	}
}

func writeFullPolicy(n testNamespace) {
	from := []datapath.Selector{
		{Kind: datapath.SelectTag, Name: "web"}, {Kind: datapath.SelectMember}, {Kind: datapath.SelectHost}, {Kind: datapath.SelectOutside},
	}
	for _, p := range bothPrefixes(3) {
		from = append(from, datapath.Selector{Kind: datapath.SelectPrefix, Prefix: p})
	}
	p := datapath.NewPolicy(datapath.PolicySpec{
		NS: network, Uplink: "uplink", Audit: true, Asymmetric: true, Routers: []datapath.MAC{{2, 5: 9}},
		Subnets: bothPrefixes(2), Inside: bothPrefixes(2), Transit: bothPrefixes(5), Hosts: bothAddrs(4, 1),
		Members: []datapath.PolicyMember{{MAC: datapath.MAC{2, 5: 1}, Tags: []string{"web"}, Port: "e1", Addrs: bothAddrs(2, 1)}},
		Rules: []datapath.PolicyRule{{
			From: from, To: append([]datapath.Selector{{Kind: datapath.SelectName, Name: "example.com"}}, from...),
			Ports: []datapath.PortRange{{Proto: 6, First: 80, Last: 80}},
		}, {
			From: from[:2], To: from[:2],
			Ports: []datapath.PortRange{{}, {Proto: datapath.ProtoPing}, {Proto: 17}, {Proto: 6, First: 15, Last: 31}},
		}},
	})
	p.Forwards = true
	n.set(datapath.Multicast{NS: network, Device: "vxlan0", Rate: 10}) // one table can upset nft's parser for the next
	n.set(p)
	mustDo(n.t, n.transact(resolvedMessage(unix.NFT_MSG_NEWSETELEM, datapath.ResolvedKey{Addr: testAddr(true, 7, 1)}, time.Hour)))
}

func fullNetworkPorts() datapath.PublishedPorts {
	all := networkPorts()
	all.BackendPrefixes = bothPrefixes(2)
	all.Ingress.Self, all.Ingress.Local, all.Ingress.Gateway = bothAddrs(5, 99), bothPrefixes(1), true
	all.Ingress.Nodes = []datapath.IngressNode{{MAC: datapath.MAC{0xfe, 5: 1}, Mark: 2, Transit: bothAddrs(5, 1)}}

	for _, v4 := range []bool{true, false} {
		for i := range 16 { // each bit selects an option
			p := datapath.PortForward{
				Proto: "tcp", At: testAddr(v4, 1, 1), Port: uint16(8000 + 10*i), Count: uint16(i & 2), ByClient: i&4 != 0, ForceSNAT: i&8 != 0,
			}
			if p.ByClient && p.ForceSNAT { // such a port has a thousand elements
				continue
			}
			target := p.Port + uint16(i&8)
			for b := range 1 + i&1 {
				p.To = append(p.To, datapath.Backend{At: netip.AddrPortFrom(testAddr(v4, 2, b), target)})
			}
			all.Services.Ports = append(all.Services.Ports, p)
		}
		all.Services.Sources = append(all.Services.Sources, datapath.SNAT{Backend: testAddr(v4, 2, 0), Source: testAddr(v4, 5, 99)})
	}
	return all
}

func fullEgressIPs() datapath.EgressIPs {
	e := sampleEgressIPs(1, 0)
	e.Exempt = bothPrefixes(4)
	e.Workloads = append(e.Workloads, datapath.EgressWorkload{MAC: datapath.MAC{2, 5: 1}, Selected: []uint8{1}})
	e.Rules = append(e.Rules,
		datapath.EgressRule{Name: "far", Number: 2, All: true, To: bothPrefixes(3)[0], Action: datapath.EgressForward, Mark: 2},
		datapath.EgressRule{Name: "out", Number: 1, To: netip.MustParsePrefix("::/0"), Action: datapath.EgressTranslate, Inner: testAddr(false, 9, 1)})
	return e
}
