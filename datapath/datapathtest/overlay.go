package datapathtest

import (
	"fmt"
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
)

// MinVNI and Port are what the sample networks use.
const (
	MinVNI = 1 << 23
	Port   = 4789
)

// Overlay describes a sample network on one host.
type Overlay struct {
	ID        string
	VNI       uint32
	Local     netip.Addr // this host's VTEP; Members are the others'
	Members   []netip.Addr
	Endpoints []Endpoint
}

// Endpoint is the Nth endpoint of a network. It is remote if VTEP is set, and otherwise in NS.
type Endpoint struct {
	N         int
	VTEP      netip.Addr
	NS        datapath.NS
	NetnsName string // if set, heddle creates a namespace of this name, and NS is ignored
}

// NS returns the network's namespace.
func (o Overlay) NS() datapath.NS { return datapath.Namespace{Name: "heddle-" + o.ID}.NS() }

// Config returns the network's desired kernel state on this host.
func (o Overlay) Config() datapath.Config {
	owner, ns := datapath.Owner(o.ID), o.NS()
	c := datapath.Config{
		Namespaces: []datapath.Namespace{{Name: "heddle-" + o.ID, Owner: owner}},
		Links: []datapath.Link{
			{
				NS: ns, Name: "br0", Owner: owner, Kind: datapath.Bridge,
				MAC: datapath.MAC{2, 0x64, 0xff, 0, 0, 1}, MTU: 1450,
			},
			{
				NS: ns, Name: "vx0", Owner: owner, Kind: datapath.VXLAN,
				MAC: datapath.MAC{2, 0x64, 0xff, 0, 0, 2}, MTU: 1450, Master: "br0",
				Port:  datapath.PortFlags{NeighborSuppress: true},
				VXLAN: datapath.VXLANAttr{VNI: o.VNI, Port: Port, Local: o.Local},
			},
		},
		Addresses: []datapath.Address{
			{NS: ns, Link: "br0", Prefix: netip.MustParsePrefix("10.64.255.254/16"), Owner: owner},
			{NS: ns, Link: "br0", Prefix: netip.MustParsePrefix("fd00:64::ffff/64"), Owner: owner},
		},
	}

	allowlist := datapath.Allowlist{Port: Port, MinVNI: MinVNI}
	for _, m := range o.Members {
		allowlist.Allowed = append(allowlist.Allowed, datapath.Allow{Source: m, VNI: o.VNI})
	}
	c.PutTable(allowlist)

	for _, e := range o.Endpoints {
		e.add(&c, ns)
	}
	return c
}

// IPv4 returns the endpoint's IPv4 address.
func (e Endpoint) IPv4() netip.Addr {
	return netip.AddrFrom4([4]byte{10, 64, byte(e.N >> 8), byte(e.N)})
}

func (e Endpoint) IPv6() netip.Addr {
	return netip.AddrFrom16([16]byte{0: 0xfd, 3: 0x64, 14: byte(e.N >> 8), 15: byte(e.N)})
}

// MAC returns the endpoint's MAC address.
func (e Endpoint) MAC() datapath.MAC {
	return datapath.MAC{2, 0x64, 0, byte(e.N >> 16), byte(e.N >> 8), byte(e.N)}
}

// Owner returns the endpoint's ID.
func (e Endpoint) Owner() datapath.Owner { return datapath.Owner(fmt.Sprintf("endpoint%d", e.N)) }

// namespace returns the namespace that the endpoint is in.
func (e Endpoint) namespace() datapath.NS {
	if e.NetnsName != "" {
		return datapath.Namespace{Name: e.NetnsName}.NS()
	}
	return e.NS
}

func (e Endpoint) add(c *datapath.Config, ns datapath.NS) {
	for _, ip := range []netip.Addr{e.IPv4(), e.IPv6()} {
		c.Neighbors = append(c.Neighbors, datapath.Neighbor{
			NS: ns, Link: "br0", IP: ip, MAC: e.MAC(), Owner: e.Owner(),
		})
	}
	if e.VTEP.IsValid() {
		c.FDB = append(c.FDB, datapath.FDBEntry{
			NS: ns, Link: "vx0", MAC: e.MAC(), VTEP: e.VTEP, Owner: e.Owner(),
		})
		return
	}

	if e.NetnsName != "" {
		c.Namespaces = append(c.Namespaces, datapath.Namespace{Name: e.NetnsName, Owner: e.Owner()})
	}
	e.NS = e.namespace()
	port := fmt.Sprintf("e%d", e.N)
	c.Links = append(c.Links, datapath.Link{
		NS: ns, Name: port, Owner: e.Owner(), Kind: datapath.Veth,
		MAC: datapath.MAC{2, 0x64, 1, byte(e.N >> 16), byte(e.N >> 8), byte(e.N)}, MTU: 1450,
		Master: "br0", Port: datapath.PortFlags{BroadcastFlood: true, MulticastFlood: true},
		Peer: datapath.Peer{NS: e.NS, Name: "eth0", MAC: e.MAC(), MTU: 1450, Owner: e.Owner()},
	})

	c.Addresses = append(c.Addresses,
		datapath.Address{
			NS: e.NS, Link: "eth0", Prefix: netip.PrefixFrom(e.IPv4(), 16), Owner: e.Owner(),
		},
		datapath.Address{
			NS: e.NS, Link: "eth0", Prefix: netip.PrefixFrom(e.IPv6(), 64), Owner: e.Owner(),
		})
	c.SourceGuards = append(c.SourceGuards, datapath.SourceGuard{
		NS: ns, Link: port, MAC: e.MAC(), IPs: []netip.Addr{e.IPv4(), e.IPv6()}, Owner: e.Owner(),
	})
	c.FDB = append(c.FDB, datapath.FDBEntry{NS: ns, Link: port, MAC: e.MAC(), Owner: e.Owner()})
}

// WithEgress is like Config, but adds an uplink to the host and default routes through it.
func (o Overlay) WithEgress() datapath.Config {
	c, owner, ns := o.Config(), datapath.Owner(o.ID), o.NS()
	c.Namespaces[0].Forwards = true
	c.PutTable(datapath.Gateway{
		NS: ns, Owner: owner, Uplink: "up0",
		DNSAddrs: datapath.ListOf(netip.MustParseAddr("10.64.255.254"), netip.MustParseAddr("fd00:64::ffff")),
	})
	c.Links = append(c.Links, datapath.Link{
		NS: ns, Name: "up0", Owner: owner, Kind: datapath.Veth,
		MAC: datapath.MAC{2, 0x64, 0xff, 0, 0, 3}, MTU: 1450,
		Peer: datapath.Peer{
			Name: "hd-" + o.ID, MAC: datapath.MAC{2, 0x64, 0xff, 0, 0, 4}, MTU: 1450, Owner: owner,
		},
	})

	c.Egress = datapath.Egress{
		Uplinks: "hd-", Pool4: netip.MustParsePrefix("169.254.128.0/17"),
		Pool6: netip.MustParsePrefix("fd68::/64"),
		Subnets: datapath.ListOf(netip.MustParsePrefix("10.64.0.0/16"),
			netip.MustParsePrefix("fd00:64::/64")),
	}
	c.Routes = append(c.Routes, datapath.Route{
		Link: "hd-" + o.ID, Prefix: netip.MustParsePrefix("::1/128"), Metric: 1000, Owner: owner,
	})

	for _, family := range []struct{ host, own, dst, gateway, subnet string }{
		{"169.254.128.0/31", "169.254.128.1/31", "0.0.0.0/0", "10.64.255.254", "10.64.0.0/16"},
		{"fd68::/127", "fd68::1/127", "::/0", "fd00:64::ffff", "fd00:64::/64"},
	} {
		host, dst := netip.MustParsePrefix(family.host), netip.MustParsePrefix(family.dst)
		c.Addresses = append(c.Addresses,
			datapath.Address{Link: "hd-" + o.ID, Prefix: host, Owner: owner},
			datapath.Address{
				NS: ns, Link: "up0", Prefix: netip.MustParsePrefix(family.own), Owner: owner,
			})
		c.Neighbors = append(c.Neighbors,
			datapath.Neighbor{
				Link: "hd-" + o.ID, IP: netip.MustParsePrefix(family.own).Addr(),
				MAC: datapath.MAC{2, 0x64, 0xff, 0, 0, 3}, Owner: owner,
			},
			datapath.Neighbor{
				NS: ns, Link: "up0", IP: host.Addr(), MAC: datapath.MAC{2, 0x64, 0xff, 0, 0, 4},
				Owner: owner,
			})
		c.Routes = append(c.Routes,
			datapath.Route{
				NS: ns, Link: "up0", Prefix: dst, Via: host.Addr(), Metric: 1000, Owner: owner,
			},
			datapath.Route{
				NS: ns, Link: datapath.UnreachableLink, Prefix: netip.MustParsePrefix(family.subnet),
				Metric: 1000, Owner: owner,
			})
		for _, e := range o.Endpoints {
			if !e.VTEP.IsValid() {
				c.Routes = append(c.Routes, datapath.Route{
					NS: e.namespace(), Link: "eth0", Prefix: dst,
					Via: netip.MustParseAddr(family.gateway), Metric: 1000, Owner: e.Owner(),
				})
			}
		}
	}
	return c
}
