package agent

import (
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/records"
)

const (
	// ackTimeout is how long an attach waits for live peers before it reports them as unresponsive.
	ackTimeout = 2 * time.Second
	// removalAckTimeout is the same for a tombstone, on which no workload's first packet depends.
	removalAckTimeout = 100 * time.Millisecond
	publishBatchSize  = 1024 // records per push
	// ackRoundTrips is the number of round trips that are added to the wait for acknowledgments. A
	// push over a new stream takes three.
	ackRoundTrips = 4
)

// recordUpdate is a signed record and the Change that saves it. It is saved before it is published.
type recordUpdate struct {
	records.Statement
	change Change
	lease  overlay.Signed

	workload      string // for the log
	isTombstone   bool
	concernsPeers bool            // a workload on this node may have a connection to reset
	start         *containerStart // the start that waits for the record, or nil
}

// sign signs an endpoint's next record. The resulting change also saves the endpoint's row.
func (st *state) sign(e *endpoint, r overlay.Record) (update recordUpdate, err error) {
	n := st.network(e.Network)
	if update.Statement, err = n.records.Append(n.signer(st.common), r); err != nil {
		return update, err
	}

	update.change = n.changeWithRow(e.Row)
	update.change.Records = append(update.change.Records, update.Statement)
	update.lease = n.leases[st.Self]
	update.workload = e.Workload
	update.isTombstone = r.Deleted
	update.concernsPeers = r.Connections == overlay.ConnectionsLost || st.detached[keyOfDetached(e.Network, r.IPs)] != nil
	return update, nil
}

// signer returns the identity with which this node signs records in the network.
func (n *network) signer(c *common) records.Signer {
	return records.Signer{
		Key:   c.Key,
		Place: c.Cluster.State().Place,
		Self:  c.Self,
		Lease: n.leases[c.Self],
		NewID: c.newEndpointID,
	}
}

// republishEndpoint publishes a new record for an endpoint whose row has changed. It does so even
// if saving fails: peers need the update, and a node that has forgotten a record's number reissues
// its records anyway.
func (st *state) republishEndpoint(e *endpoint) {
	update, err := st.sign(e, e.record())
	if err != nil {
		st.Log.Error("failed to sign endpoint record", "endpoint", e.ID, "err", err)
		return
	}

	if update.start = e.start; e.start != nil {
		e.start.unconfirmed++
	}
	e.beginChange()
	st.replan()
	st.spawn(func(a *Agent) {
		a.saveOrDefer(update.change)
		_ = a.do(context.Background(), func(st *state) { st.finishChange(e) })

		if _, err := a.records.publish(a.runCtx, update); err != nil {
			a.Log.Error("failed to republish endpoint record", "endpoint", update.Endpoint, "err", err)
		}
		if update.start != nil {
			_ = a.do(a.runCtx, func(st *state) {
				update.start.unconfirmed--
				st.reviewStart(e)
			})
		}
	})
}

// republishRecords passes the stored records to gossip at startup. It completes a new incarnation
// that was interrupted by a crash.
func (st *state) republishRecords() {
	for id, n := range st.networks {
		lease, participates := n.leases[st.Self]
		local := st.endpoints.records(id)
		interrupted := n.records.NeedsReissue(local)
		isEmpty := n.records.Counter().Number == 0 && !interrupted
		if !participates || isEmpty {
			continue
		}

		if interrupted {
			change := n.change()
			n.reissue(st.common, &change, func(signer records.Signer) ([]records.Statement, error) {
				return n.records.Reissue(signer, local)
			})
			st.spawn(func(a *Agent) { a.saveOrDefer(change) })
		}

		var err error
		if interrupted {
			err = st.publishWithoutWaiting(id, n.records.All(), lease)
		} else {
			err = st.Peers.Resume(id, records.Signed(n.records.All()), lease)
		}
		if err != nil {
			st.Log.Error("failed to republish stored endpoint records", "network", id, "err", err)
			continue
		}

		// Versions that are not on disk were superseded or never published.
		last := overlay.Version(n.records.Counter())
		st.Peers.Skip(id, overlay.Version{Incarnation: last.Incarnation, Number: 1}, last)
	}

	for _, e := range st.endpoints {
		st.watch(e)
	}
}

// startNewIncarnations starts a new incarnation in each network where peers hold newer records of
// this node than it remembers, for example after its disk was restored from a snapshot. The node
// may have reused those numbers for other records, so it invalidates the old incarnation and
// reissues the records of its live endpoints.
func (st *state) startNewIncarnations() {
	for id, n := range st.networks {
		peerVersion := st.Peers.PriorVersion(id)
		lease, leased := n.leases[st.Self]
		if n.def.ID == "" || !leased || !n.records.IsBehind(peerVersion) {
			continue
		}

		st.Log.Warn("peers hold newer records than this node remembers, possibly because its disk was restored from a snapshot; republishing its endpoints",
			"network", n.def.Name, "remote", peerVersion, "local", overlay.Version(n.records.Counter()))
		change := n.change()
		n.reissue(st.common, &change, func(signer records.Signer) ([]records.Statement, error) {
			return n.records.Begin(signer, peerVersion.Incarnation+1, st.endpoints.records(id))
		})

		st.spawn(func(a *Agent) {
			a.saveOrDefer(change)
			defer func() {
				_ = a.do(context.Background(), func(*state) {
					n.records.FinishReissue(change.Counter.Incarnation)
				})
			}()

			ackCtx, cancel := context.WithTimeout(a.runCtx, a.ackWait(ackTimeout))
			defer cancel()
			if _, err := a.Peers.Publish(ackCtx, id, records.Signed(change.Records), lease); err != nil {
				a.Log.Error("failed to republish endpoint records", "network", id, "err", err)
			}
		})
	}
}

// reissue adds the records that step signs to change, which then also drops the records of earlier
// incarnations.
func (n *network) reissue(
	deps *common, change *Change, step func(records.Signer) ([]records.Statement, error),
) {
	var err error
	if change.Records, err = step(n.signer(deps)); err != nil {
		deps.Log.Error("failed to sign endpoint records", "network", n.def.Name, "err", err)
	}
	change.Counter = n.records.Counter()
	change.Floor = overlay.Version{Incarnation: change.Counter.Incarnation}
}

// ackWait extends a timeout for acknowledgments by the time that the most distant peer needs.
func (c *common) ackWait(timeout time.Duration) time.Duration {
	return timeout + ackRoundTrips*c.Peers.RoundTrip()
}

// recordPublisher publishes this node's records to its peers.
type recordPublisher struct{ *loop }

// publish publishes a saved record. It returns the nodes that did not acknowledge it in time.
func (p *recordPublisher) publish(ctx context.Context, update recordUpdate) (unacked []overlay.NodeID, err error) {
	timeout := ackTimeout
	if update.isTombstone {
		timeout = removalAckTimeout
	}
	ackCtx, cancel := context.WithTimeout(ctx, p.ackWait(timeout))
	defer cancel()

	unacked, err = p.publishUntil(ackCtx, update)
	if update.concernsPeers { // gossip does not signal this node's own records
		_, _ = p.requestPlan(ctx)
	}
	// Log the warning too, because container engines discard the one in the reply.
	if len(unacked) > 0 && !update.isTombstone && ctx.Err() == nil {
		p.Log.Warn("some nodes have not acknowledged a workload, and may be unable to reach it until they do",
			"workload", update.workload, "endpoint", update.Endpoint, "nodes", overlay.Several(p.nodeNames(unacked)))
	}
	return unacked, err
}

// publishUntil is like publish but waits until ctx is done. The first record of an incarnation
// invalidates all earlier ones, so any reissued records are sent along with it.
func (p *recordPublisher) publishUntil(
	ctx context.Context, update recordUpdate,
) (unacked []overlay.NodeID, err error) {
	var reissued []records.Statement
	// Publish even if the caller has given up.
	_ = p.do(context.WithoutCancel(ctx), func(st *state) {
		if n := st.networks[update.Network]; n != nil {
			reissued = n.records.Reissued()
		}
	})

	signed := records.Signed(append(reissued, update.Statement))
	if update.start != nil {
		unacked, err = p.Peers.PublishToParticipants(ctx, update.Network, signed, update.lease, update.start.silent)
	} else {
		unacked, err = p.Peers.Publish(ctx, update.Network, signed, update.lease)
	}
	if err != nil {
		p.skipRecord(update.Statement)
	}
	return unacked, err
}

func (c *common) nodeNames(ids []overlay.NodeID) (names []string) {
	for _, id := range ids {
		names = append(names, c.Cluster.State().NodeName(id))
	}
	return names
}

// skipRecord declares that a record will never be published, so that peers do not wait for it.
func (c *common) skipRecord(record records.Statement) {
	c.Peers.Skip(record.Network, record.Version(), record.Version())
}

// compact drops a network's old tombstones if there are many.
func (p *recordPublisher) compact(ctx context.Context, id overlay.NetworkID) error {
	var compaction records.Compaction
	var change Change
	var lease overlay.Signed
	err := p.try(ctx, func(st *state) (err error) {
		n := st.networks[id]
		if n == nil || !n.allSupportCompaction(st.common) {
			return nil
		}
		compaction, err = n.records.Compact(n.signer(st.common), st.endpoints.records(id))
		change = n.change()
		lease = n.leases[st.Self]
		return err
	})
	statements := compaction.Statements
	if len(statements) == 0 {
		return err
	}

	// The statements have used up their numbers, so peers must skip those if any step fails.
	change.Records = statements
	change.Floor = compaction.Floor
	if err == nil {
		p.saveOrDefer(change)
		err = p.publishWithoutWaiting(id, statements, lease)
	}
	if err != nil {
		p.Peers.Skip(id, statements[0].Version(), statements[len(statements)-1].Version())
		return err
	}

	return p.do(ctx, func(st *state) {
		if n := st.networks[id]; n != nil {
			n.records.Compacted(compaction)
		}
	})
}

// allSupportCompaction reports whether every node that receives the network's records is known to
// support compaction watermarks. One that does not would keep a deleted endpoint whose tombstone it missed.
func (n *network) allSupportCompaction(c *common) bool {
	receivers := n.participants()
	nodes := c.Peers.Nodes()
	for _, m := range c.Cluster.State().Managers() {
		receivers = append(receivers, m.ID)
	}

	return !slices.ContainsFunc(receivers, func(id overlay.NodeID) bool {
		return id != c.Self && !nodes[id].Hello.IsKnown()
	})
}

// publishWithoutWaiting publishes saved records without waiting for acknowledgments.
func (c *common) publishWithoutWaiting(
	id overlay.NetworkID, all []records.Statement, lease overlay.Signed,
) error {
	canceled, cancel := context.WithCancel(context.Background())
	cancel()

	for batch := range slices.Chunk(records.Signed(all), publishBatchSize) {
		if _, err := c.Peers.Publish(canceled, id, batch, lease); err != nil {
			return err
		}
	}
	return nil
}
