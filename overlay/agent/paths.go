package agent

import (
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Paths carries the WireGuard traffic that crosses NAT.
type Paths interface {
	// SetPeers sets the peers that need a path, and returns their endpoints on both devices. It keeps
	// nodes, and does not block.
	SetPeers(
		peers []overlay.NodeID, nodes map[overlay.NodeID]overlay.NodeRecord,
	) map[overlay.NodeID][2]netip.AddrPort
}

// natEndpoints opens the paths that a view needs, and closes the others.
func (st *state) natEndpoints(v plan.View) map[overlay.NodeID][2]netip.AddrPort {
	if st.Paths == nil {
		return nil
	}
	return st.Paths.SetPeers(v.NATPeers(), v.Nodes)
}
