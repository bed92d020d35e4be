package datapath

import (
	"net/netip"
	"slices"
)

// IngressNodes describes the ingress nodes that forward client connections into a network's namespace
// with the source IP preserved. While a reply is routed, it carries the mark of its ingress node.
type IngressNodes struct {
	Device string       // the device through which this node forwards its own clients to other nodes
	Self   []netip.Addr // this node's transit addresses
	// Local lists source prefixes that are meaningless on another node, and so are never preserved.
	Local []netip.Prefix
	Nodes []IngressNode
	// Targets are the TCP ports of local backends to which the nodes forward. No rule depends on them.
	Targets []IngressTarget
	// IsRestricted means that a policy may omit nodes, which return when it is corrected.
	IsRestricted bool
	// GatewayMAC is the destination of local workloads' frames, and never of the nodes'.
	GatewayMAC MAC
	// Gateway lets the nodes' connections leave by the uplink, subject to [EgressIPs].
	Gateway bool
}

// IngressNode is one ingress node.
type IngressNode struct {
	MAC     MAC          // source MAC of its frames
	Mark    uint16       // nonzero
	Transit []netip.Addr // replies to these addresses are routed without a mark
}

// IngressTarget is a range of ports of a backend.
type IngressTarget struct {
	Addr        netip.Addr
	First, Last uint16
}

// Forwards reports whether the node with the mark forwards TCP connections to a local backend.
func (c IngressNodes) Forwards(mark uint16, to netip.AddrPort) bool {
	hasNode := c.IsRestricted || slices.ContainsFunc(c.Nodes, func(n IngressNode) bool { return n.Mark == mark })
	return hasNode && slices.ContainsFunc(c.Targets, func(t IngressTarget) bool {
		return t.Addr == to.Addr() && t.First <= to.Port() && to.Port() <= t.Last
	})
}

// keepsAllOf reports whether c has every node and target of prev.
func (c IngressNodes) keepsAllOf(prev IngressNodes) bool {
	kept := map[any]bool{}
	for _, n := range c.Nodes {
		kept[n.Mark] = true
	}
	for _, t := range c.Targets {
		kept[t] = true
	}
	return !slices.ContainsFunc(prev.Nodes, func(n IngressNode) bool { return !kept[n.Mark] }) &&
		!slices.ContainsFunc(prev.Targets, func(t IngressTarget) bool { return !kept[t] })
}

func (c IngressNodes) equal(o IngressNodes) bool {
	return c.Device == o.Device && c.Gateway == o.Gateway && c.GatewayMAC == o.GatewayMAC &&
		slices.Equal(c.Self, o.Self) && slices.Equal(c.Local, o.Local) &&
		slices.Equal(c.Targets, o.Targets) && c.IsRestricted == o.IsRestricted &&
		slices.EqualFunc(c.Nodes, o.Nodes, func(a, b IngressNode) bool {
			return a.MAC == b.MAC && a.Mark == b.Mark && slices.Equal(a.Transit, b.Transit)
		})
}
