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
	// ackTrips is the number of round trips that are added to the wait for acknowledgements. A push
	// over a new stream takes three.
	ackTrips = 4
)

// statement is a signed record and the Change that saves it. It is saved before it is published.
type statement struct {
	records.Statement
	change Change
	lease  overlay.Signed

	workload string // for the log
	removes  bool   // it is a tombstone
}

// sign signs an endpoint's next record. The resulting change also saves the endpoint's row.
func (st *state) sign(e *endpoint, r overlay.Record) (s statement, err error) {
	n := st.network(e.Network)
	if s.Statement, err = n.records.Append(n.signer(st.common), r); err != nil {
		return s, err
	}
	row := e.Row
	s.workload, s.removes = e.Workload, r.Deleted
	s.change, s.lease = n.change(), n.leases[st.Self]
	s.change.Put, s.change.Records = &row, append(s.change.Records, s.Statement)
	return s, nil
}

// signer returns the identity with which this node signs records in the network.
func (n *network) signer(c *common) records.Signer {
	return records.Signer{
		Key: c.Key, Place: c.Cluster.State().Place, Self: c.Self, Lease: n.leases[c.Self],
		NewID: func() overlay.EndpointID {
			return overlay.NewID[overlay.EndpointID](random[[16]byte](c.Random))
		},
	}
}

// republishEndpoint publishes a new record for an endpoint whose row has changed. It does so even
// if saving fails: peers need the update, and a node that has forgotten a record's number reissues
// its records anyway.
func (st *state) republishEndpoint(e *endpoint) {
	s, err := st.sign(e, e.record())
	if err != nil {
		st.Log.Error("failed to sign endpoint record", "endpoint", e.ID, "err", err)
		return
	}
	e.beginChange()
	st.replan()
	st.spawn(func(a *Agent) {
		if err := a.save(s.change); err != nil {
			a.Log.Error("failed to save endpoint", "endpoint", s.Endpoint, "err", err)
		}
		_ = a.do(context.Background(), func(st *state) {
			e.endChange()
			st.updateHealthChecks(e)
		})
		if _, err := a.records.publish(a.runCtx, s); err != nil {
			a.Log.Error("failed to republish endpoint record", "endpoint", s.Endpoint, "err", err)
		}
	})
}

// republishRecords passes the stored records to gossip at startup. It completes a new incarnation
// that was interrupted by a crash.
func (st *state) republishRecords() {
	for id, n := range st.networks {
		lease, ok := n.leases[st.Self]
		all := st.endpoints.records(id)
		interrupted := n.records.NeedsReissue(all)
		if !ok || n.records.Counter().Number == 0 && !interrupted {
			continue
		}
		if interrupted {
			c := n.change()
			n.reissue(st.common, &c, func(signer records.Signer) ([]records.Statement, error) {
				return n.records.Reissue(signer, all)
			})
			st.spawn(func(a *Agent) { a.records.saveUntilDone(a.runCtx, c) })
		}
		if err := st.publishWithoutWaiting(id, n.records.All(), lease); err != nil {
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
		remote := st.Peers.PriorVersion(id)
		lease, leased := n.leases[st.Self]
		if n.def.ID == "" || !leased || !n.records.IsBehind(remote) {
			continue
		}
		st.Log.Warn("peers hold newer records than this node remembers, possibly because its disk was restored from a snapshot; republishing its endpoints",
			"network", n.def.Name, "theirs", remote, "own", overlay.Version(n.records.Counter()))
		c := n.change()
		n.reissue(st.common, &c, func(signer records.Signer) ([]records.Statement, error) {
			return n.records.Begin(signer, remote.Incarnation+1, st.endpoints.records(id))
		})
		st.spawn(func(a *Agent) {
			if !a.records.saveUntilDone(a.runCtx, c) {
				return // the next start resumes it
			}
			defer func() {
				_ = a.do(context.Background(), func(*state) {
					n.records.FinishReissue(c.Counter.Incarnation)
				})
			}()
			wait, cancel := context.WithTimeout(a.runCtx, a.ackWait(ackTimeout))
			defer cancel()
			if _, err := a.Peers.Publish(wait, id, records.Signed(c.Records), lease); err != nil {
				a.Log.Error("failed to republish endpoint records", "network", id, "err", err)
			}
		})
	}
}

// reissue adds the records that step signs to c, which then also drops the records of earlier
// incarnations.
func (n *network) reissue(
	deps *common, c *Change, step func(records.Signer) ([]records.Statement, error),
) {
	var err error
	if c.Records, err = step(n.signer(deps)); err != nil {
		deps.Log.Error("failed to sign endpoint records", "network", n.def.Name, "err", err)
	}
	c.Counter = n.records.Counter()
	c.Floor = overlay.Version{Incarnation: c.Counter.Incarnation}
}

// ackWait extends a timeout for acknowledgements by the time that the most distant peer needs.
func (c *common) ackWait(timeout time.Duration) time.Duration {
	return timeout + ackTrips*c.Peers.RoundTrip()
}

// recordPublisher publishes this node's records to its peers.
type recordPublisher struct{ *loop }

// publish publishes a saved record. It returns the nodes that did not acknowledge it in time.
func (p *recordPublisher) publish(ctx context.Context, s statement) (unacked []string, err error) {
	timeout := ackTimeout
	if s.removes {
		timeout = removalAckTimeout
	}
	wait, cancel := context.WithTimeout(ctx, p.ackWait(timeout))
	defer cancel()

	unacked, err = p.publishUntil(wait, s)
	if len(unacked) > 0 && !s.removes && ctx.Err() == nil { // container engines discard the reply's warning
		p.Log.Warn("some nodes have not acknowledged a workload, and may be unable to reach it until they do",
			"workload", s.workload, "endpoint", s.Endpoint, "nodes", overlay.Several(unacked))
	}
	return unacked, err
}

// publishUntil is like publish but waits until ctx is done. The first record of an incarnation
// invalidates all earlier ones, so any reissued records are sent along with it.
func (p *recordPublisher) publishUntil(
	ctx context.Context, s statement,
) (unacked []string, err error) {
	var reissued []records.Statement
	// Publish even if the caller has given up.
	_ = p.do(context.WithoutCancel(ctx), func(st *state) {
		if n := st.networks[s.Network]; n != nil {
			reissued = n.records.Reissued()
		}
	})
	ids, err := p.Peers.Publish(ctx, s.Network, records.Signed(append(reissued, s.Statement)),
		s.lease)
	if err != nil {
		p.skipRecord(s.Statement)
	}
	for _, node := range ids {
		unacked = append(unacked, p.Cluster.State().NodeName(node))
	}
	return unacked, err
}

// skipRecord declares that a record will never be published, so that peers do not wait for it.
func (c *common) skipRecord(record records.Statement) {
	c.Peers.Skip(record.Network, record.Version(), record.Version())
}

// saveUntilDone retries saving a change, for example while the disk is full. It reports whether it
// succeeded before ctx was done.
func (p *recordPublisher) saveUntilDone(ctx context.Context, c Change) bool {
	for {
		err := p.save(c)
		if err == nil {
			return true
		}
		p.Log.Error("failed to save reissued records; retrying", "network", c.Network, "err", err)
		if sleep(ctx, maintenanceInterval); ctx.Err() != nil {
			return false
		}
	}
}

// compact drops a network's old tombstones if there are many.
func (p *recordPublisher) compact(ctx context.Context, id overlay.NetworkID) error {
	var done records.Compaction
	var c Change
	var lease overlay.Signed
	var err error
	if e := p.do(ctx, func(st *state) {
		if n := st.networks[id]; n != nil && n.allSupportCompaction(st.common) {
			done, err = n.records.Compact(n.signer(st.common), st.endpoints.records(id))
			c, lease = n.change(), n.leases[st.Self]
		}
	}); e != nil || len(done.Statements) == 0 {
		return firstError(e, err)
	}
	c.Records, c.Floor = done.Statements, done.Floor
	if err == nil {
		err = p.save(c)
	}
	if err == nil {
		err = p.publishWithoutWaiting(id, done.Statements, lease)
	}
	if err != nil {
		p.Peers.Skip(id, c.Records[0].Version(), c.Records[len(c.Records)-1].Version())
		return err
	}
	return p.do(ctx, func(st *state) {
		if n := st.networks[id]; n != nil {
			n.records.Compacted(done)
		}
	})
}

// allSupportCompaction reports whether every node that receives the network's records supports
// compaction watermarks. One that does not would keep a deleted endpoint whose tombstone it missed.
func (n *network) allSupportCompaction(c *common) bool {
	receivers, nodes := n.participants(), c.Peers.Nodes()
	for _, m := range c.Cluster.State().Managers() {
		receivers = append(receivers, m.ID)
	}
	return !slices.ContainsFunc(receivers, func(id overlay.NodeID) bool {
		return id != c.Self && !nodes[id].Hello.Floors()
	})
}

// publishWithoutWaiting publishes saved records without waiting for acknowledgments.
func (c *common) publishWithoutWaiting(
	id overlay.NetworkID, all []records.Statement, lease overlay.Signed,
) error {
	canceled, cancel := context.WithCancel(context.Background())
	cancel()
	for part := range slices.Chunk(records.Signed(all), publishBatchSize) {
		if _, err := c.Peers.Publish(canceled, id, part, lease); err != nil {
			return err
		}
	}
	return nil
}
