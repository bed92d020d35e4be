package gossip

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/overlay"
)

const addressWait = 500 * time.Millisecond

// SetParticipants is like records.SetParticipants. A manager also fetches the records of the networks that
// are new to it, as after its promotion, because their owners push only what changes.
func (n *Node) SetParticipants(networks map[overlay.NetworkID][]overlay.NodeID, managers []overlay.NodeID) {
	added := n.records.unlisted(networks)
	n.records.SetParticipants(networks, managers)
	if !n.records.isManager() {
		return
	}

	for _, network := range added {
		for _, id := range networks[network] {
			if id != n.Self && !n.liveness.isSuspended(id) { // a suspended node is in the backlog already
				n.backlog.addReachable(id)
			}
		}
	}
}

// Sync catches up with all participants of a network. Each peer learns that this node is a participant
// before it responds, and pushes to it from then on. Sync fails if a live peer does not respond. It also
// fails if no peer does, because the endpoints of dead nodes would then be unknown. The next attempt asks
// only the peers that are left.
func (n *Node) Sync(ctx context.Context, network overlay.NetworkID, lease overlay.Signed) error {
	since := n.records.beginSync(network, lease, n.backlog.now)
	lease = n.Trust().CurrentLease(lease, network, n.Self)

	var peers []overlay.NodeID
	audience := n.records.audience(network)
	for id := range audience {
		if !n.liveness.isSuspended(id) {
			peers = append(peers, id)
		}
	}

	leases := []part{{Network: network, Lease: &lease}}
	answered, err := n.catchUpAll(ctx, peers, since, leases, n.isGone)
	if err != nil {
		return err
	}
	if answered == 0 && len(audience) > 0 {
		return overlay.Errorf(overlay.Unavailable,
			"cannot sync endpoint records: none of the %d peers is reachable", len(audience))
	}

	n.records.endSync(network)
	return nil
}

// isGone reports whether a node is removed, or dead according to memberlist.
func (n *Node) isGone(id overlay.NodeID) bool {
	return n.directory.isRemoved(id) || n.liveness.isDead(id)
}

// Refresh fetches missing records from the given nodes. It fails if any of them is unreachable,
// because that node may host endpoints that no other node knows about.
func (n *Node) Refresh(ctx context.Context, nodes []overlay.NodeID) error {
	peers := slices.DeleteFunc(slices.Clone(nodes), func(id overlay.NodeID) bool {
		return id == n.Self
	})
	if i := slices.IndexFunc(peers, n.liveness.isSuspended); i >= 0 {
		return overlay.Errorf(overlay.Unavailable, "node %s is unreachable", n.directory.name(peers[i]))
	}

	ignoreNone := func(overlay.NodeID) bool { return false }
	_, err := n.catchUpAll(ctx, peers, n.backlog.now(), nil, ignoreNone)
	return err
}

// catchUpAll catches up with the nodes concurrently, except those that have been current since the given
// backlog time, and returns how many are current. The error is the first failure for which ignorable
// returned false.
func (n *Node) catchUpAll(
	ctx context.Context, peers []overlay.NodeID, since uint64, leases []part,
	ignorable func(overlay.NodeID) bool,
) (answered int, err error) {
	var g errgroup.Group // a failure does not cancel the others
	g.SetLimit(maxComparisons)

	var succeeded atomic.Int64
	for _, id := range peers {
		g.Go(func() error {
			n.waitForRecord(ctx, id)
			err := n.catchUpForSync(ctx, id, since, leases)
			if err == nil {
				succeeded.Add(1)
				return nil
			}
			if ignorable(id) {
				return nil
			}
			return err
		})
	}
	err = g.Wait()
	return int(succeeded.Load()), err
}

// catchUpForSync catches up with one node, and leaves it to the backlog if that fails.
func (n *Node) catchUpForSync(ctx context.Context, id overlay.NodeID, since uint64, leases []part) error {
	if err := n.catchUp(ctx, id, since, leases); err != nil {
		if ctx.Err() == nil {
			n.backlog.add(id)
		}
		return err
	}

	if len(leases) > 0 { // matching checksums may have replaced the exchange
		n.records.markComplete(leases[0].Network, id)
	}
	return nil
}

// waitForRecord waits briefly for the address of a node that has just joined.
func (n *Node) waitForRecord(ctx context.Context, id overlay.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, addressWait)
	defer cancel()
	tick := time.NewTicker(addressWait / 100)
	defer tick.Stop()

	for {
		if _, err := n.addressOf(id); err == nil {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}
