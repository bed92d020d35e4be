package localnet

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
)

// Peers hold what an agent states of the node's own networks, where there is nobody else to tell,
// and pass on the rest to those of its cluster.
type Peers struct {
	agent.Peers // the cluster's, or Nobody
	Own         *Networks
}

// Publish takes the agent's records; of one endpoint the highest version stays.
func (p Peers) Publish(
	ctx context.Context, id overlay.NetworkID, records []overlay.Signed, lease overlay.Signed,
) ([]overlay.NodeID, error) {
	if !p.Own.Has(string(id)) {
		return p.Peers.Publish(ctx, id, records, lease)
	}
	return nil, p.Own.hold(id, records, lease)
}

func (n *Networks) hold(
	id overlay.NetworkID, records []overlay.Signed, lease overlay.Signed,
) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, s := range records {
		var r overlay.Record
		if err := s.Decode(overlay.DomainRecord, &r); err != nil {
			return err
		}
		if r.Endpoint == "" {
			continue // it states a floor
		}
		if n.claims[id] == nil {
			n.claims[id] = map[overlay.EndpointID]*overlay.Claim{}
		}
		if old := n.claims[id][r.Endpoint]; old == nil ||
			old.Record.Version().Compare(r.Version()) < 0 {
			n.claims[id][r.Endpoint] = &overlay.Claim{
				Record: r.JoinNames(), Signed: s, Lease: lease,
			}
		}
		if r.Deleted {
			delete(n.claims[id], r.Endpoint)
		}
	}
	n.News.Send()
	return nil
}

// Claims are the endpoints of a network, this node's own sorted.
func (p Peers) Claims(id overlay.NetworkID) []*overlay.Claim {
	if !p.Own.Has(string(id)) {
		return p.Peers.Claims(id)
	}
	return p.Own.claimsOf(id)
}

func (n *Networks) claimsOf(id overlay.NetworkID) []*overlay.Claim {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.SortedFunc(maps.Values(n.claims[id]), func(a, b *overlay.Claim) int {
		return strings.Compare(string(a.Record.Endpoint), string(b.Record.Endpoint))
	})
}

// SetParticipants names the cluster's networks alone to the cluster.
func (p Peers) SetParticipants(
	networks map[overlay.NetworkID][]overlay.NodeID, managers []overlay.NodeID,
) {
	maps.DeleteFunc(networks, func(id overlay.NetworkID, _ []overlay.NodeID) bool {
		return p.Own.Has(string(id))
	})
	p.Peers.SetParticipants(networks, managers)
}

// Skip passes on what others of a network need not wait for.
func (p Peers) Skip(id overlay.NetworkID, from, to overlay.Version) {
	if !p.Own.Has(string(id)) {
		p.Peers.Skip(id, from, to)
	}
}

// Sync fetches nothing of the node's own networks: all of them is here.
func (p Peers) Sync(ctx context.Context, id overlay.NetworkID, lease overlay.Signed) error {
	if p.Own.Has(string(id)) {
		return nil
	}
	return p.Peers.Sync(ctx, id, lease)
}

// Nobody are the peers of a node in no cluster.
type Nobody struct{}

var _ agent.Peers = Nobody{}

func (Nobody) Publish(
	context.Context, overlay.NetworkID, []overlay.Signed, overlay.Signed,
) ([]overlay.NodeID, error) {
	return nil, nil
}
func (Nobody) Skip(overlay.NetworkID, overlay.Version, overlay.Version) {}
func (Nobody) Sync(context.Context, overlay.NetworkID, overlay.Signed) error {
	return nil
}
func (Nobody) SetParticipants(map[overlay.NetworkID][]overlay.NodeID, []overlay.NodeID) {}
func (Nobody) Claims(overlay.NetworkID) []*overlay.Claim {
	return nil
}

func (Nobody) Suspended() map[overlay.NodeID]time.Time { return nil }

func (Nobody) Stated(overlay.NetworkID) overlay.Version { return overlay.Version{} }

func (Nobody) Nodes() map[overlay.NodeID]overlay.NodeRecord { return nil }
func (Nobody) Revision() uint64                             { return 0 }
func (Nobody) Applied(uint64)                               {}
func (Nobody) Changed() <-chan struct{}                     { return nil }
