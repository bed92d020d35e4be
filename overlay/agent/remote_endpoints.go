package agent

import (
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

const (
	syncTimeout    = 2 * time.Second // for fetching the participants' records
	syncRoundTrips = 12              // round trips added to it: three exchanges in a row

	// The delay before retrying a failed fetch doubles from minSyncBackoff to maxSyncBackoff.
	minSyncBackoff = 100 * time.Millisecond
	maxSyncBackoff = time.Second
)

// settleTime is how long published ports and egress IPs stay as they are for the sake of unknown
// endpoints. Their tables are replaced as a whole, so waiting longer would withhold other changes.
const settleTime = 30 * time.Second

// remoteEndpoints is what this node knows about the other nodes' endpoints in a network, together
// with what it does not know. An endpoint that is absent from claims counts as removed only if its
// address is not unknown (decision 67).
type remoteEndpoints struct {
	claims  []*overlay.Claim
	unknown datapath.Unknown
	// partial means that the kernel may have entries for live endpoints that claims lacks.
	partial bool
}

// remoteEndpoints returns the input for everything that removes state from the kernel.
func (st *state) remoteEndpoints(n *network) remoteEndpoints {
	// Completeness is read first, so that the claims are at least as new.
	n.awaitedOwners = slices.DeleteFunc(n.awaitedOwners, func(id overlay.NodeID) bool {
		return st.Peers.Knows(n.def.ID, id) || len(n.leasedTo(id)) == 0
	})
	owners := n.awaitedOwners
	if n.inherited && !n.syncAttempted {
		owners = n.addressHolders(st.Self)
	}

	remote := remoteEndpoints{claims: st.plannedClaims(n), partial: !n.synced || len(owners) > 0}
	for _, id := range owners {
		remote.unknown = append(remote.unknown, n.leasedTo(id)...)
	}
	return remote
}

// isUnsettled reports whether backends may be missing, as they are just after a start.
func (n *network) isUnsettled() bool {
	return (!n.syncAttempted || len(n.awaitedOwners) > 0) && time.Since(n.created) < settleTime
}

// leasedTo returns the addresses in a node's lease.
func (n *network) leasedTo(id overlay.NodeID) (all []datapath.AddrRange) {
	var lease overlay.Lease
	if n.leases[id].Decode(overlay.DomainLease, &lease) != nil {
		return nil
	}
	for _, grant := range lease.Grants {
		all = append(all, datapath.AddrRange{First: grant.First, Last: grant.Last})
	}
	return all
}

// addressHolders returns the other participants that can have endpoints.
func (n *network) addressHolders(self overlay.NodeID) []overlay.NodeID {
	return slices.DeleteFunc(n.participants(), func(id overlay.NodeID) bool {
		return id == self || len(n.leasedTo(id)) == 0
	})
}

// unknownOwners returns the participants whose records this node has neither saved nor received.
func (st *state) unknownOwners(n *network) []overlay.NodeID {
	if !n.inherited || !n.def.SpansNodes() || n.excluded {
		return nil
	}
	return slices.DeleteFunc(n.addressHolders(st.Self), func(id overlay.NodeID) bool {
		return st.Peers.Knows(n.def.ID, id)
	})
}

// noteSyncAttempt records the end of an attempt to fetch a network's records. A participant that is
// unknown after the first attempt stays so until its records arrive or it leaves the network.
func (st *state) noteSyncAttempt(n *network) {
	if n.syncAttempted {
		return
	}

	n.syncAttempted = true
	n.awaitedOwners = st.unknownOwners(n)
	for _, id := range n.awaitedOwners {
		st.Log.Warn("a node's endpoints are unknown; keeping the kernel's entries for them until it responds or is removed",
			"network", n.def.Name, "node", st.Cluster.State().NodeName(id))
	}
}

// awaitUnsavedRecords delays the first plan until the first fetch has ended, if the saved records
// are incomplete. That is the case after an upgrade from a version that saved none, which is also
// when tables are most likely to be rewritten from scratch.
func (st *state) awaitUnsavedRecords(ctx context.Context) {
	for _, n := range st.networks {
		if n.syncing && len(st.unknownOwners(n)) > 0 {
			_ = st.agent.await(ctx, n.syncAnswered, "the other participants")
		}
	}
}

// remoteClaims returns the claims that count under the network's policy, or nil if the network does
// not span nodes. They may be incomplete, so use remoteEndpoints to decide what to remove.
func (st *state) remoteClaims(n *network) []*overlay.Claim {
	if !n.def.SpansNodes() || !st.isAdmitted(n.def) {
		return nil
	}
	return n.claims.Apply(n.def.Policy, st.Cluster.State().Nodes, st.Peers.Claims(n.def.ID))
}

// fetchRecords fetches the other participants' records unless the node has them, retrying until it
// succeeds. Meanwhile, unknown remote entries are left in the kernel.
func (st *state) fetchRecords(id overlay.NetworkID) {
	n := st.networks[id]
	if n.synced || n.syncing || time.Now().Before(n.nextSync) {
		return
	}

	answered := make(chan struct{})
	n.syncing = true
	n.syncDone = make(chan struct{})
	n.syncAnswered = answered
	lease := n.leases[st.Self]

	st.spawn(func(a *Agent) {
		ctx, cancel := context.WithTimeout(a.runCtx, syncTimeout+syncRoundTrips*a.Peers.RoundTrip())
		defer cancel()
		err := a.Peers.Sync(ctx, id, lease)
		close(answered)

		_ = a.do(context.Background(), func(st *state) {
			n.syncing = false
			n.synced = err == nil
			st.noteSyncAttempt(n)
			close(n.syncDone)
			if err != nil {
				st.fetchRecordsLater(id, n, err)
			}
			st.replan()
		})
	})
}

// fetchRecordsLater schedules a retry of a failed fetch.
func (st *state) fetchRecordsLater(id overlay.NetworkID, n *network, err error) {
	if n.syncBackoff == 0 {
		st.Log.Warn("failed to fetch remote endpoints; retrying", "network", id, "err", err)
	}
	n.syncBackoff = min(max(2*n.syncBackoff, minSyncBackoff), maxSyncBackoff)
	n.nextSync = time.Now().Add(n.syncBackoff)

	timer := time.NewTimer(n.syncBackoff)
	st.spawn(func(a *Agent) {
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-a.runCtx.Done():
			return
		}
		_ = a.do(a.runCtx, func(st *state) {
			if st.networks[id] == n { // unless it has been removed
				st.fetchRecords(id)
			}
		})
	})
}
