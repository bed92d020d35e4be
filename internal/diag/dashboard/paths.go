package dashboard

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// path is the reporting node's path to another node, formatted for the details panel.
type path struct {
	Kind   overlay.PathKind
	Addr   netip.AddrPort `json:",omitzero"`
	Reason string
	RTT    string
	Loss   string
}

func pathOf(p overlay.PeerPath) path {
	if p.Kind == "" {
		return path{}
	}
	return path{
		Kind:   p.Kind,
		Addr:   p.Addr,
		Reason: p.Reason,
		RTT:    p.RTT.Round(100 * time.Microsecond).String(),
		Loss:   fmt.Sprintf("%.0f%%", 100*p.Loss),
	}
}

// paths returns this node's paths by peer. It makes no request unless a node is behind NAT.
func (d *daemon) paths(ctx context.Context, nodes []overlay.NodeRow) map[overlay.NodeID]overlay.PeerPath {
	natedAddr := overlay.DisplayAddr(netip.AddrPortFrom(overlay.RelayedAddr(""), 0))
	if !slices.ContainsFunc(nodes, func(n overlay.NodeRow) bool { return n.Addr == natedAddr }) {
		return nil
	}

	status, _ := d.Status(ctx) // the paths are optional
	all := map[overlay.NodeID]overlay.PeerPath{}
	for _, p := range status.Peers {
		all[p.Node] = p.Path
	}
	return all
}
