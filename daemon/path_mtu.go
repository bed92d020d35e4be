//go:build linux

package daemon

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// savedPathMTUTime is how long the path MTU from before a restart is kept, while the paths are
// measured again.
const savedPathMTUTime = time.Minute

// smallestPathMTU returns the smallest of the limits for those peers that share an overlay network
// with this node, or 0 if there is none. It ignores networks whose MTU was set explicitly.
func smallestPathMTU(limits map[overlay.NodeID]int, state *overlay.ClusterState, self overlay.NodeID) (mtu int) {
	if len(limits) == 0 {
		return 0
	}

	for id, leases := range state.Leases {
		if _, participates := leases[self]; !participates {
			continue
		}
		if n := state.Networks.At(id); n.Driver != overlay.DriverOverlay || n.MTU() != 0 {
			continue
		}
		for peer := range leases {
			if limit := limits[peer]; limit > 0 {
				mtu = minNonZero(mtu, limit)
			}
		}
	}
	return mtu
}

// minNonZero returns the smaller of two MTUs, where 0 means that there is no limit.
func minNonZero(a, b int) int {
	if a == 0 || (b != 0 && b < a) {
		return b
	}
	return a
}

// restorePathMTU starts with the path MTU in the record that was saved before a restart.
func (r *nodeRecord) restorePathMTU(saved overlay.Signed) {
	var old overlay.NodeRecord
	if saved.Decode(overlay.DomainNodeRecord, &old) == nil && old.LinkMTU != 0 {
		r.pathMTU.Store(int64(old.MTU))
	}
}

// followPathMTU republishes the record when the smallest path MTU changes, until ctx is done.
func (r *nodeRecord) followPathMTU(ctx context.Context) error {
	m, g := r.m, r.m.gossip.Load()
	saved := int(r.pathMTU.Load())
	var expired <-chan time.Time
	if saved != 0 {
		expired = time.After(savedPathMTUTime)
	}

	for {
		select {
		case <-ctx.Done():
			return nil
		case <-expired:
			saved = 0
		case <-g.PathMTUsChanged():
		case <-r.stateChanged:
		}

		mtu := minNonZero(smallestPathMTU(g.PathMTUs(), m.state(), g.Self), saved)
		if r.pathMTU.Swap(int64(mtu)) == int64(mtu) {
			continue
		}

		if mtu == 0 {
			m.log.Info("the path MTU to other nodes no longer limits overlay networks")
		} else {
			m.log.Info("the path MTU to another node is smaller than the interface's MTU; adapting overlay networks",
				"mtu", mtu)
		}
		r.republish()
	}
}
