package localnet

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

// Peers implements agent.Peers. It stores the records of node-local networks and forwards
// everything else to the cluster.
type Peers struct {
	agent.Peers // the cluster's, or NoPeers
	Local       *Networks
}

// Publish stores the records of a node-local network, keeping each endpoint's highest version.
func (p Peers) Publish(
	ctx context.Context, id overlay.NetworkID, records []overlay.Signed, lease overlay.Signed,
) ([]overlay.NodeID, error) {
	if !p.Local.Has(string(id)) {
		return p.Peers.Publish(ctx, id, records, lease)
	}
	return nil, p.Local.storeRecords(id, records, lease)
}

// PublishToParticipants is like Publish.
func (p Peers) PublishToParticipants(
	ctx context.Context, id overlay.NetworkID, records []overlay.Signed, lease overlay.Signed, except []overlay.NodeID,
) ([]overlay.NodeID, error) {
	if !p.Local.Has(string(id)) {
		return p.Peers.PublishToParticipants(ctx, id, records, lease, except)
	}
	return nil, p.Local.storeRecords(id, records, lease)
}

// Resume is like Publish.
func (p Peers) Resume(id overlay.NetworkID, records []overlay.Signed, lease overlay.Signed) error {
	if !p.Local.Has(string(id)) {
		return p.Peers.Resume(id, records, lease)
	}
	return p.Local.storeRecords(id, records, lease)
}

func (n *Networks) storeRecords(
	id overlay.NetworkID, records []overlay.Signed, lease overlay.Signed,
) error {
	n.mu.Lock()
	defer n.mu.Unlock()

	for _, signed := range records {
		var r overlay.Record
		if err := signed.Decode(overlay.DomainRecord, &r); err != nil {
			return err
		}
		if r.Endpoint == "" {
			continue // a compaction watermark
		}

		if n.claims[id] == nil {
			n.claims[id] = map[overlay.EndpointID]*overlay.Claim{}
		}
		old := n.claims[id][r.Endpoint]
		if old == nil || old.Record.Version().Compare(r.Version()) < 0 {
			n.claims[id][r.Endpoint] = &overlay.Claim{Record: r.JoinNames(), Signed: signed, Lease: lease}
		}
		if r.Deleted {
			delete(n.claims[id], r.Endpoint)
		}
	}

	n.Updates.Send()
	return nil
}

// Claims returns the endpoints of a network. Those of a node-local network are sorted by ID.
func (p Peers) Claims(id overlay.NetworkID) []*overlay.Claim {
	if !p.Local.Has(string(id)) {
		return p.Peers.Claims(id)
	}
	return p.Local.claimsOf(id)
}

func (n *Networks) claimsOf(id overlay.NetworkID) []*overlay.Claim {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.SortedFunc(maps.Values(n.claims[id]), func(a, b *overlay.Claim) int {
		return strings.Compare(string(a.Record.Endpoint), string(b.Record.Endpoint))
	})
}

// SetParticipants forwards the participants of cluster networks only.
func (p Peers) SetParticipants(
	networks map[overlay.NetworkID][]overlay.NodeID, managers []overlay.NodeID,
) {
	maps.DeleteFunc(networks, func(id overlay.NetworkID, _ []overlay.NodeID) bool {
		return p.Local.Has(string(id))
	})
	p.Peers.SetParticipants(networks, managers)
}

// Skip forwards skipped versions for cluster networks only.
func (p Peers) Skip(id overlay.NetworkID, from, to overlay.Version) {
	if !p.Local.Has(string(id)) {
		p.Peers.Skip(id, from, to)
	}
}

// Sync fetches the records of a cluster network. A node-local network has none to fetch.
func (p Peers) Sync(ctx context.Context, id overlay.NetworkID, lease overlay.Signed) error {
	if p.Local.Has(string(id)) {
		return nil
	}
	return p.Peers.Sync(ctx, id, lease)
}

// NoPeers implements agent.Peers for a node that is not in a cluster.
type NoPeers struct{}

var _ agent.Peers = NoPeers{}

func (NoPeers) Publish(
	context.Context, overlay.NetworkID, []overlay.Signed, overlay.Signed,
) ([]overlay.NodeID, error) {
	return nil, nil
}

func (NoPeers) PublishToParticipants(
	context.Context, overlay.NetworkID, []overlay.Signed, overlay.Signed, []overlay.NodeID,
) ([]overlay.NodeID, error) {
	return nil, nil
}

func (NoPeers) Resume(overlay.NetworkID, []overlay.Signed, overlay.Signed) error { return nil }

func (NoPeers) Tombstone(overlay.NetworkID, overlay.NodeID, overlay.EndpointID) *overlay.Record {
	return nil
}

func (NoPeers) Skip(overlay.NetworkID, overlay.Version, overlay.Version)                 {}
func (NoPeers) SetParticipants(map[overlay.NetworkID][]overlay.NodeID, []overlay.NodeID) {}
func (NoPeers) Applied(uint64)                                                           {}

func (NoPeers) Sync(context.Context, overlay.NetworkID, overlay.Signed) error { return nil }
func (NoPeers) Claims(overlay.NetworkID) []*overlay.Claim                     { return nil }
func (NoPeers) Knows(overlay.NetworkID, overlay.NodeID) bool                  { return true }
func (NoPeers) PriorVersion(overlay.NetworkID) overlay.Version                { return overlay.Version{} }

func (NoPeers) Removed(overlay.NodeID) bool                  { return false }
func (NoPeers) RoundTrip() time.Duration                     { return 0 }
func (NoPeers) Suspended() map[overlay.NodeID]time.Time      { return nil }
func (NoPeers) Nodes() map[overlay.NodeID]overlay.NodeRecord { return nil }
func (NoPeers) PeerRoutes() map[overlay.NodeID]pair.Use      { return nil }
func (NoPeers) NodesVersion() uint64                         { return 0 }
func (NoPeers) Revision() uint64                             { return 0 }
func (NoPeers) Changed() <-chan struct{}                     { return nil }
