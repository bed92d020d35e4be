package prometheus

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// usualMetricsPort is assumed for a node that announces no metrics address, as older versions do.
const usualMetricsPort = 5380

// Node is a member of the cluster.
type Node struct {
	overlay.Node
	Metrics overlay.MetricsListener
}

// Nodes returns a target for the metrics of each node's daemon.
func Nodes(nodes map[overlay.NodeID]Node) []Group {
	groups := []Group{}
	for _, id := range slices.Sorted(maps.Keys(nodes)) {
		n := nodes[id]
		target := n.target()
		if !target.IsValid() || overlay.IsRelayedAddr(target.Addr()) {
			continue
		}

		g := newGroup(target)
		g.describeNode(n)
		if n.Metrics.TLS {
			g.Labels[schemeLabel] = "https"
		}
		groups = append(groups, g)
	}
	return groups
}

func (n Node) target() netip.AddrPort {
	addr := n.Metrics.Addr
	if !addr.IsGlobalUnicast() { // all addresses, or one that means something else to the scraper
		addr = n.Control.Addr()
	}
	return netip.AddrPortFrom(addr.WithZone(""), cmp.Or(n.Metrics.Port, usualMetricsPort))
}

func (g Group) describeNode(n Node) {
	g.setMeta("node", n.Name)
	g.setMeta("node_role", string(n.Role))
	g.setMeta("node_availability", string(n.Availability))
	g.copyLabels("node_label_", n.Labels)
}
