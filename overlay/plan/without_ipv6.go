package plan

import (
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// NeedsIPv6 reports whether a network requires IPv6 in the kernel. An encrypted one uses it inside WireGuard.
func NeedsIPv6(n overlay.NetworkSpec) bool { return n.IPv6 || n.Encrypted }

// omitIPv6 removes the objects that a kernel without IPv6 refuses. An IPv4 network has them on its uplink
// and between nodes. The IPv6 rules in its tables are accepted, and match nothing.
func omitIPv6(c *datapath.Config) {
	c.Addresses = slices.DeleteFunc(c.Addresses, func(a datapath.Address) bool { return a.Prefix.Addr().Is6() })
	c.Neighbors = slices.DeleteFunc(c.Neighbors, func(n datapath.Neighbor) bool { return n.IP.Is6() })
	c.Routes = slices.DeleteFunc(c.Routes, func(r datapath.Route) bool { return r.Prefix.Addr().Is6() })
	c.Rules = slices.DeleteFunc(c.Rules, func(r datapath.Rule) bool { return r.IPv6 })
}

// anyLacksIPv6 reports whether this node or one of the given ones has a kernel without IPv6.
func (v View) anyLacksIPv6(nodes []overlay.NodeID) bool {
	return v.NoIPv6 || slices.ContainsFunc(nodes, func(id overlay.NodeID) bool { return v.Nodes[id].NoIPv6 })
}
