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

// Has reports whether a node has the mark.
func (c IngressNodes) Has(mark uint16) bool {
	return slices.ContainsFunc(c.Nodes, func(n IngressNode) bool { return n.Mark == mark })
}

// keepsAllOf reports whether c has every node of prev.
func (c IngressNodes) keepsAllOf(prev IngressNodes) bool {
	marks := make(map[uint16]bool, len(c.Nodes))
	for _, n := range c.Nodes {
		marks[n.Mark] = true
	}
	return !slices.ContainsFunc(prev.Nodes, func(n IngressNode) bool { return !marks[n.Mark] })
}

func (c IngressNodes) equal(o IngressNodes) bool {
	return c.Device == o.Device && c.Gateway == o.Gateway && c.GatewayMAC == o.GatewayMAC &&
		slices.Equal(c.Self, o.Self) && slices.Equal(c.Local, o.Local) &&
		slices.EqualFunc(c.Nodes, o.Nodes, func(a, b IngressNode) bool {
			return a.MAC == b.MAC && a.Mark == b.Mark && slices.Equal(a.Transit, b.Transit)
		})
}
