package agent

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	syncTimeout    = 2 * time.Second // for fetching the participants' records
	syncRoundTrips = 12              // round trips added to it: three exchanges in a row

	// The delay before retrying a failed fetch doubles from minSyncBackoff to maxSyncBackoff.
	minSyncBackoff = 100 * time.Millisecond
	maxSyncBackoff = time.Second
)

// fetch is the progress of fetching the other participants' records in one network.
type fetch struct {
	began     time.Time     // when the first attempt started; zero before that
	attempted bool          // an attempt has ended, with or without success
	succeeded bool          // no further attempt is needed
	running   bool          // an attempt is in progress
	done      chan struct{} // closed when that attempt ends
	answered  chan struct{} // closed just before done, without the loop's help
	backoff   time.Duration // the current delay after a failure
	next      time.Time     // the earliest time for the next attempt

	// missing holds the participants whose records the first attempt did not bring, until they arrive. The
	// value is true if the node is to be asked again as soon as it is reachable.
	missing map[overlay.NodeID]bool
	// inherited is the cluster state for which an earlier daemon may have left entries in the kernel. It is
	// nil if the network is new to this node, or no record is missing any more.
	inherited *overlay.ClusterState
}

// awaitUnsavedRecords delays the first plan until the first fetch has ended, if the saved records
// are incomplete. That is the case after an upgrade from a version that saved none, which is also
// when tables are most likely to be rewritten from scratch.
func (st *state) awaitUnsavedRecords(ctx context.Context) {
	for _, n := range st.networks {
		if n.fetch.running && len(st.nodesWithoutRecords(n)) > 0 {
			_ = st.agent.await(ctx, n.fetch.answered, "the other participants")
		}
	}
}

// remoteClaims returns the claims that count under the network's policy, or nil if the network does
// not span nodes. They may be incomplete; see missingRecords.
func (st *state) remoteClaims(n *network) []*overlay.Claim {
	if !n.def.SpansNodes() || !st.isAdmitted(n.def) {
		return nil
	}
	return n.claims.Apply(n.def.Policy, st.Cluster.State().Nodes, st.Peers.Claims(n.def.ID))
}

// fetchRecords fetches the other participants' records unless the node has them, retrying until it
// succeeds.
func (st *state) fetchRecords(id overlay.NetworkID) {
	n := st.networks[id]
	f := &n.fetch
	if f.succeeded || f.running || time.Now().Before(f.next) {
		return
	}
	if f.began.IsZero() {
		f.began = time.Now()
		st.scheduleWaitsEnd(n)
	}

	answered := make(chan struct{})
	f.running, f.done, f.answered = true, make(chan struct{}), answered
	lease := n.leases[st.Self]

	st.spawn(func(a *Agent) {
		ctx, cancel := context.WithTimeout(a.runCtx, syncTimeout+syncRoundTrips*a.Peers.RoundTrip())
		defer cancel()
		err := a.Peers.Sync(ctx, id, lease)
		close(answered)

		_ = a.do(context.Background(), func(st *state) {
			f.running, f.succeeded = false, err == nil
			if !f.attempted {
				f.attempted = true
				st.noteMissingNodes(n)
			}
			close(f.done)
			if err != nil {
				st.fetchRecordsLater(id, n, err)
			}
			st.replan()
		})
	})
}

// fetchRecordsLater schedules a retry of a failed fetch.
func (st *state) fetchRecordsLater(id overlay.NetworkID, n *network, err error) {
	f := &n.fetch
	if f.backoff == 0 {
		st.Log.Warn("failed to fetch remote endpoints; retrying", "network", id, "err", err)
	}
	f.backoff = min(max(2*f.backoff, minSyncBackoff), maxSyncBackoff)
	f.next = time.Now().Add(f.backoff)

	st.after(f.backoff, func(st *state) {
		if st.networks[id] == n { // unless it has been removed
			st.fetchRecords(id)
		}
	})
}

// after runs f in the loop after a delay, unless the loop stops first.
func (st *state) after(d time.Duration, f func(*state)) {
	timer := time.NewTimer(d)
	st.spawn(func(a *Agent) {
		defer timer.Stop()
		select {
		case <-timer.C:
			_ = a.do(a.runCtx, f)
		case <-a.runCtx.Done():
		}
	})
}
