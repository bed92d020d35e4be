package datapath

import (
	"net/netip"
	"testing"
)

// An event is unexpected only if it contradicts the cached state.
func TestUnexpectedEvents(t *testing.T) {
	ns, guest := Namespace{Name: "net", Owner: "n"}, NS{Path: "/proc/1/ns/net", Inode: 1}
	in := ns.NS()
	ip, vtep, mac := netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("192.0.2.2"),
		MAC{2, 0, 0, 0, 0, 1}
	link := Link{NS: in, Name: "br0", Owner: "n", Kind: Bridge, MAC: mac, MTU: 1450}
	port := Link{
		NS: in, Name: "e1", Owner: "e", Kind: Veth, MAC: mac, MTU: 1450, Master: "br0",
		Port: PortFlags{BroadcastFlood: true},
		Peer: Peer{NS: guest, Name: "eth0", MAC: MAC{2, 0, 0, 0, 0, 9}, MTU: 1450, Owner: "e"},
	}
	workloadEnd := Link{NS: guest, Name: "eth0", Owner: "e", Kind: Veth, MAC: port.Peer.MAC, MTU: 1450}
	address := Address{NS: in, Link: "br0", Prefix: netip.MustParsePrefix("10.0.0.1/24")}
	neighbor := Neighbor{NS: in, Link: "br0", IP: ip, MAC: mac}
	remote, local := FDBEntry{NS: in, Link: "vx0", MAC: mac, VTEP: vtep},
		FDBEntry{NS: in, Link: "e1", MAC: MAC{2, 0, 0, 0, 0, 9}}
	bridgeHalf := remote
	bridgeHalf.VTEP = netip.Addr{}
	route := Route{
		NS: guest, Link: "eth0", Prefix: netip.MustParsePrefix("0.0.0.0/0"), Via: ip, Metric: 7,
	}
	s := NewState()
	for _, op := range []Op{
		SetNamespace{ns},
		AddLink{link},
		UpLink{link},
		AddLink{port},
		UpLink{port},
		SetAddress{address},
		SetNeighbor{neighbor},
		SetFDB{remote},
		SetFDB{local},
		SetRoute{route},
	} {
		s.Apply(op)
	}
	handed := port
	handed.Name, handed.Peer = "e2",
		Peer{Name: "heddle-e2", MAC: MAC{2, 0, 0, 0, 0, 8}, MTU: 1450, Owner: "e", HandedOver: true}
	s.Apply(AddLink{handed})
	s.Apply(UpLink{handed})
	movedPeer := Link{Name: "heddle-e2", Owner: "e", Kind: Veth, MAC: handed.Peer.MAC, MTU: 1450}
	child := Link{
		Name: "heddle-e3", Owner: "e3", Kind: Macvlan, MAC: mac,
		Child:         Child{Parent: LinkKey{Name: "eth0"}, Mode: "bridge"},
		HandoverAddrs: ListOf(netip.MustParseAddr("10.0.0.3")),
	}
	s.Apply(AddLink{child})
	wg := Link{
		NS: in, Name: "wg0", Owner: "n", Kind: WireGuard, MTU: 1420,
		WireGuard: WireGuardAttr{Key: PrivateKey{1}, Port: 5379},
	}
	peer := WGPeer{
		NS: in, Link: "wg0", Key: PublicKey{2}, Address: netip.MustParseAddr("fd07::2"),
		Endpoint: netip.MustParseAddrPort("192.0.2.2:5379"),
	}
	s.Apply(AddLink{wg})
	s.Apply(SetWGPeer{peer})
	device := func(a WireGuardAttr, peers ...WGPeer) WGEvent { return WGEvent{wg.Key(), a, peers} }
	altered := func(change func(*WGPeer)) WGPeer { p := peer; change(&p); return p }
	up := func(l Link) LinkEvent { return LinkEvent{Link: LinkState{Link: l, Up: true}} }
	changed := func(l Link, change func(*LinkEvent)) LinkEvent { n := up(l); change(&n); return n }
	named := func(l Link, ns NS, name string) Link { l.NS, l.Name = ns, name; return l }
	unknownAddr := func(a Address, ns NS) Address {
		a.NS, a.Prefix = ns, netip.MustParsePrefix("10.9.9.9/32")
		return a
	}
	for _, tc := range []struct {
		name  string
		event Event
		want  bool
	}{
		{"link unchanged", up(link), false},
		{"link deleted", changed(link, func(n *LinkEvent) { n.Gone = true }), true},
		{"link down", changed(link, func(n *LinkEvent) { n.Link.Up = false }), true},
		{"MTU changed", changed(link, func(n *LinkEvent) { n.Link.MTU = 9000 }), true},
		{"MAC changed", changed(link, func(n *LinkEvent) { n.Link.MAC = MAC{} }), true},
		{"veth peer moved by a runtime", changed(movedPeer, func(n *LinkEvent) { n.Gone = true }), false},
		{"port of a moved peer loses carrier", changed(handed, func(n *LinkEvent) {
			n.Link.Up = false
		}), false},
		{"port of a moved peer deleted", changed(handed, func(n *LinkEvent) { n.Gone = true }), true},
		{"macvlan moved by a runtime", changed(child, func(n *LinkEvent) { n.Gone = true }), false},
		{"moved macvlan appears in the workload", up(named(child, guest, "eth1")), false},
		{"veth peer deleted", changed(workloadEnd, func(n *LinkEvent) { n.Gone = true }), true},
		{"ownership mark removed", changed(link, func(n *LinkEvent) { n.Link.Owner = "" }), true},
		{"unknown link in heddle's namespace", up(named(Link{Kind: Bridge}, in, "odd")), true},
		{"unknown link deleted", changed(named(Link{Kind: Bridge}, in,
			"odd"), func(n *LinkEvent) { n.Gone = true }), false},
		{"unrelated host link", up(named(Link{Kind: Bridge}, NS{}, "docker0")), false},
		{"stale host link with an ownership mark", up(named(link, NS{}, "hd-old")), true},
		{"veth peer unchanged", up(workloadEnd), false},
		{"veth peer down", changed(workloadEnd, func(n *LinkEvent) { n.Link.Up = false }), true},
		{"workload's own link", up(named(Link{Kind: Veth}, guest, "tun0")), false},
		{"loopback unchanged", changed(named(Link{Owner: "n"}, in, "lo"),
			func(*LinkEvent) {}), false},
		{"loopback down", changed(named(Link{Owner: "n"}, in, "lo"), func(n *LinkEvent) {
			n.Link.Up = false
		}), true},
		{"WireGuard device unchanged", device(wg.WireGuard, peer), false},
		{"WireGuard peer roamed", device(wg.WireGuard,
			altered(func(p *WGPeer) { p.Endpoint = netip.AddrPort{} })), false},
		{"WireGuard peer deleted", device(wg.WireGuard), true},
		{"unknown WireGuard peer added", device(wg.WireGuard, peer,
			altered(func(p *WGPeer) { p.Key[0]++ })), true},
		{"WireGuard peer replaced", device(wg.WireGuard, altered(func(p *WGPeer) { p.Key[0]++ })), true},
		{"allowed IP removed", device(wg.WireGuard,
			altered(func(p *WGPeer) { p.Address = netip.Addr{} })), true},
		{"keepalive enabled", device(wg.WireGuard,
			altered(func(p *WGPeer) { p.Keepalive = true })), true},
		{"private key changed", device(WireGuardAttr{PrivateKey{9}, 5379}, peer), true},
		{"unrelated WireGuard device", WGEvent{Link: LinkKey{guest, "wg0"}}, false},
		{"port flags unchanged", PortEvent{Link: port.Key(), Port: port.Port}, false},
		{"port flags changed", PortEvent{Link: port.Key()}, true},
		{"learning enabled", PortEvent{Link: port.Key(), Port: port.Port, Altered: true}, true},
		{"address unchanged", AddressEvent{Address: address}, false},
		{"address deleted", AddressEvent{address, true}, true},
		{"unknown address added", AddressEvent{Address: unknownAddr(address, in)}, true},
		{"workload's own address", AddressEvent{Address: unknownAddr(address, guest)}, false},
		{"neighbour unchanged", NeighborEvent{Neighbor: neighbor}, false},
		{"neighbour deleted", NeighborEvent{neighbor, true}, true},
		{"neighbour MAC changed", NeighborEvent{
			Neighbor: Neighbor{NS: in, Link: "br0", IP: ip},
		}, true},
		{"remote FDB entry in the device", FDBEvent{FDBEntry: remote, Self: true}, false},
		{"remote FDB entry in the bridge", FDBEvent{FDBEntry: bridgeHalf}, false},
		{"FDB entry deleted from the device", FDBEvent{FDBEntry: remote, Self: true, Gone: true}, true},
		{"FDB entry deleted from the bridge", FDBEvent{FDBEntry: bridgeHalf, Gone: true}, true},
		{"VTEP changed", FDBEvent{
			FDBEntry: FDBEntry{NS: in, Link: "vx0", MAC: mac, VTEP: ip}, Self: true,
		}, true},
		{"local FDB entry unchanged", FDBEvent{FDBEntry: local}, false},
		{"local FDB entry deleted", FDBEvent{FDBEntry: local, Gone: true}, true},
		{"route unchanged", RouteEvent{Route: route}, false},
		{"route deleted", RouteEvent{route, true}, true},
		{"next hop changed", RouteEvent{
			Route: Route{NS: guest, Link: "eth0", Prefix: route.Prefix, Via: vtep, Metric: 7},
		}, true},
		{"namespace deleted", NamespaceEvent{"net"}, true},
		{"unrelated namespace deleted", NamespaceEvent{"web"}, false},
		{"nftables table modified", TableEvent{in, "heddle"}, true},
	} {
		if got := len(UnexpectedEvents(s, []Event{tc.event})) > 0; got != tc.want {
			t.Errorf("%s: unexpected = %v", tc.name, got)
		}
	}
}
