package datapathtest

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// wire is the parent interface on the host.
var wire = datapath.LinkKey{Name: "wire"}

// OnWire returns a Config with a macvlan interface of the given mode for each endpoint, on the host
// interface "wire".
func OnWire(mode string, all ...Endpoint) (c datapath.Config) {
	for _, e := range all {
		child(&c, e, wire, mode)
	}
	return c
}

// child adds an endpoint's macvlan interface to c.
func child(c *datapath.Config, e Endpoint, parent datapath.LinkKey, mode string) {
	owner, ns := e.Owner(), e.namespace()
	if e.NetnsName != "" {
		c.Namespaces = append(c.Namespaces, datapath.Namespace{Name: e.NetnsName, Owner: owner})
	}

	l := datapath.Link{
		NS: ns, Name: "eth0", Owner: owner, Kind: datapath.Macvlan, MAC: e.MAC(),
		Child: datapath.Child{Parent: parent, Mode: mode},
	}
	if mode == "passthru" {
		l.MAC = datapath.MAC{}
	}
	c.Links = append(c.Links, l)
	c.SourceGuards = append(c.SourceGuards, datapath.SourceGuard{
		NS: ns, Link: "eth0", Egress: true, MAC: l.MAC, IPs: []netip.Addr{e.IPv4(), e.IPv6()},
		Owner: owner,
	})

	families := []struct {
		ip, via, all string
		bits         int
	}{
		{e.IPv4().String(), "10.64.255.254", "0.0.0.0/0", 16},
		{e.IPv6().String(), "fd00:64::ffff", "::/0", 64},
	}
	for _, a := range families {
		c.Addresses = append(c.Addresses, datapath.Address{
			NS: ns, Link: "eth0", Prefix: netip.PrefixFrom(netip.MustParseAddr(a.ip), a.bits),
			Owner: owner,
		})
		c.Routes = append(c.Routes, datapath.Route{
			NS: ns, Link: "eth0", Prefix: netip.MustParsePrefix(a.all),
			Via: netip.MustParseAddr(a.via), Metric: 1000, Owner: owner,
		})
	}
}

func childLinks(t *testing.T, e Env) []step {
	e.Wire(t, wire.Name)
	a, b := e.Workload(t, "a"), e.Workload(t, "b")
	one, two, created := Endpoint{N: 1, NS: a}, Endpoint{N: 2, NS: b}, Endpoint{N: 3, NetnsName: "web"}
	all := OnWire("bridge", one, two, created)

	host := OnWire("bridge", one, Endpoint{N: 5})
	host.Links[1].Name = "heddle0"
	host.Addresses[2].Link, host.Addresses[3].Link = "heddle0", "heddle0"
	host.Routes, host.SourceGuards = host.Routes[:2], host.SourceGuards[:1]

	small := OnWire("bridge", one, two, created)
	small.Links[0].MTU = 1400
	lost := OnWire("bridge", one, two)
	child(&lost, Endpoint{N: 4, NetnsName: "lost"}, datapath.LinkKey{Name: "nowhere"}, "bridge")
	alone := OnWire("bridge", one, two)
	child(&alone, Endpoint{N: 4, NetnsName: "alone"}, wire, "passthru")

	steps := []step{
		{name: "create", want: all},
		{name: "unchanged", want: all, ops: -1},
		{name: "another MTU", want: small, ops: 1},
		{name: "parent's MTU", want: all, ops: 1},
		{name: "child on the host", want: host},
		{name: "all restored", want: all},
		{name: "another mode", want: OnWire("private", one, two, created)},
		{name: "no such parent", want: lost, fault: []datapath.Fault{datapath.NoParent}},
		{name: "passthru with other children", want: alone, fault: []datapath.Fault{datapath.Taken}},
		{name: "empty", want: datapath.Config{}},
		{name: "passthru", want: OnWire("passthru", one)},
		{name: "reverted", want: all},
	}
	for _, drift := range []datapath.Op{
		datapath.DelSourceGuard{SourceGuard: all.SourceGuards[0]},
		datapath.DelLink{Link: all.Links[0]},
		datapath.DelLink{Link: all.Links[2]},
		datapath.DelAddress{Address: all.Addresses[0]},
		datapath.DelRoute{Route: all.Routes[1]},
		datapath.DelNamespace{Namespace: all.Namespaces[0]},
	} {
		steps = append(steps, step{
			name: "without " + fmt.Sprintf("%T %s", drift, drift), drift: []datapath.Op{drift},
			want: all,
		})
	}
	return append(steps, step{name: "empty", want: datapath.Config{}})
}

// segments tests a parent interface that heddle creates in its own namespace.
func segments(t *testing.T, e Env) []step {
	own := datapath.Namespace{Name: "heddle-n1", Owner: "n1"}
	segment := datapath.Link{
		NS: own.NS(), Name: "segment", Owner: "n1", Kind: datapath.Veth,
		MAC: datapath.MAC{2, 0x64, 0xff, 0, 0, 1}, MTU: 1500,
		Peer: datapath.Peer{
			NS: own.NS(), Name: "end", MAC: datapath.MAC{2, 0x64, 0xff, 0, 0, 2}, MTU: 1500,
			Owner: "n1",
		},
	}
	c := datapath.Config{Namespaces: []datapath.Namespace{own}, Links: []datapath.Link{segment}}
	for _, ep := range []Endpoint{{N: 1, NS: e.Workload(t, "a")}, {N: 2, NetnsName: "web"}} {
		child(&c, ep, segment.Key(), "bridge")
	}

	less := c
	less.Links = slices.Clone(c.Links[:2])
	less.Addresses = c.Addresses[:2]
	less.Routes = c.Routes[:2]
	less.SourceGuards = c.SourceGuards[:1]

	return []step{
		{name: "create", want: c},
		{name: "unchanged", want: c, ops: -1},
		{name: "one child removed", want: less},
		{name: "both", want: c},
		{name: "without the segment", drift: []datapath.Op{
			datapath.DelLink{Link: segment},
		}, want: c},
		{name: "without its namespace", drift: []datapath.Op{
			datapath.DelNamespace{Namespace: own},
		}, want: c},
		{name: "empty", want: datapath.Config{}},
	}
}

// vlanTrunks tests a VLAN parent interface that is created and removed with its children.
func vlanTrunks(t *testing.T, e Env) []step {
	e.Wire(t, wire.Name)
	tagged := func(tag uint16, all ...Endpoint) (c datapath.Config) {
		l := datapath.Link{
			Name: fmt.Sprintf("wire.%d", tag), Owner: "parent", Kind: datapath.VLAN,
			Child: datapath.Child{Parent: wire, VLAN: tag},
		}
		c.Links = append(c.Links, l)
		for _, ep := range all {
			child(&c, ep, l.Key(), "bridge")
		}
		return c
	}

	one, two := Endpoint{N: 1, NS: e.Workload(t, "a")}, Endpoint{N: 2, NetnsName: "web"}
	c := tagged(10, one, two)
	both, other := tagged(10, one), tagged(20, two)
	both.Namespaces = other.Namespaces
	both.Links = append(both.Links, other.Links...)
	both.Addresses = append(both.Addresses, other.Addresses...)
	both.Routes = append(both.Routes, other.Routes...)
	both.SourceGuards = append(both.SourceGuards, other.SourceGuards...)
	return []step{
		{name: "create", want: c},
		{name: "unchanged", want: c, ops: -1},
		{name: "one child in another VLAN", want: both},
		{name: "reverted", want: c},
		{name: "without the VLAN", drift: []datapath.Op{
			datapath.DelLink{Link: c.Links[0]},
		}, want: c},
		{name: "empty", want: datapath.Config{}},
	}
}

func sharedMACs(t *testing.T, e Env) []step {
	e.Wire(t, wire.Name)
	one, two := Endpoint{N: 1, NS: e.Workload(t, "a")}, Endpoint{N: 2, NetnsName: "web"}
	in := func(mode, flag string) (c datapath.Config) {
		for _, ep := range []Endpoint{one, two} {
			child(&c, ep, wire, mode)
		}
		for i := range c.Links {
			c.Links[i].Kind, c.Links[i].MAC = datapath.IPvlan, datapath.MAC{}
			c.Links[i].Child.Flag, c.SourceGuards[i].MAC = flag, datapath.MAC{}
		}
		if mode != "l2" {
			for i := range c.Routes {
				c.Routes[i].Via = netip.Addr{}
			}
		}
		return c
	}

	c := in("l2", "bridge")
	steps := []step{{name: "create", want: c}, {name: "unchanged", want: c, ops: -1}}
	for _, mode := range []string{"l3", "l3s", "l2"} {
		for _, flag := range []string{"private", "vepa", "bridge"} {
			steps = append(steps, step{name: "empty", want: datapath.Config{}}, step{
				name: mode + " " + flag, want: in(mode, flag),
			})
		}
	}
	return append(steps,
		step{name: "without one", drift: []datapath.Op{datapath.DelLink{Link: c.Links[0]}}, want: c},
		step{name: "empty", want: datapath.Config{}})
}
