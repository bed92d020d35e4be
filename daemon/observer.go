//go:build linux

package daemon

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// observer gives the local manager access to this node's gossip state.
type observer struct{ m *member }

// Peer returns a node's status and version.
func (o observer) Peer(id overlay.NodeID) (status, version string) {
	g := o.m.gossip.Load()
	if g == nil {
		return "unknown", ""
	}

	record, _ := g.Record(id)
	version = record.Hello.Version
	if id == o.m.nodeID() {
		return "ready", version
	}

	peer, _ := g.PeerStatus(id)
	switch peer.State {
	case "alive", "suspect":
		return "ready", version
	case "dead":
		return "down", version
	}
	return "unknown", version
}

// Record returns a node's record.
func (o observer) Record(id overlay.NodeID) (record overlay.NodeRecord, ok bool) {
	if g := o.m.gossip.Load(); g != nil {
		return g.Record(id)
	}
	return record, false
}

// Claims returns a network's verified endpoint records.
func (o observer) Claims(id overlay.NetworkID) []*overlay.Claim {
	if g := o.m.gossip.Load(); g != nil {
		return g.Claims(id)
	}
	return nil
}

// Suspended returns the nodes that gossip considers dead.
func (o observer) Suspended() map[overlay.NodeID]time.Time {
	if g := o.m.gossip.Load(); g != nil {
		return g.Down()
	}
	return nil
}

// Refresh brings the claims of the given live nodes up to date.
func (o observer) Refresh(ctx context.Context, nodes []overlay.NodeID) error {
	if g := o.m.gossip.Load(); g != nil {
		return g.Refresh(ctx, nodes)
	}
	return errStarting
}
