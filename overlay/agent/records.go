package agent

import (
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/records"
)

const (
	// an attach that has returned is reachable, or names who is silent
	ackTimeout = 100 * time.Millisecond
	saidAtOnce = 1024 // records of one push
)

// statement is what this node says of an endpoint next, with the change that makes it durable. It
// is told then.
type statement struct {
	records.Statement
	change Change
	lease  overlay.Signed
}

// sign signs what is to be said of an endpoint. Its row goes to the disk with it.
func (st *state) sign(e *endpoint, r overlay.Record) (s statement, err error) {
	n := st.network(e.Network)
	if s.Statement, err = n.records.State(n.signer(st.common), r); err != nil {
		return s, err
	}
	row := e.Row
	s.change, s.lease = n.change(), n.leases[st.Self]
	s.change.Put, s.change.Records = &row, append(s.change.Records, s.Statement)
	return s, nil
}

// signer is as whom this node signs its records of a network.
func (n *network) signer(c *common) records.Signer {
	return records.Signer{
		Key: c.Key, Place: c.Facts.Facts().Place, Self: c.Self, Lease: n.leases[c.Self],
		NewID: func() overlay.EndpointID {
			return overlay.NewID[overlay.EndpointID](random[[16]byte](c.Random))
		},
	}
}

// restateEndpoint states an endpoint anew, with what has changed in its row. It is told although it
// may not be on the disk: others should know, and a record of which this node has forgotten the
// number is stated anew anyway.
func (st *state) restateEndpoint(e *endpoint) {
	s, err := st.sign(e, e.record())
	if err != nil {
		st.Log.Error("state a workload anew", "endpoint", e.ID, "err", err)
		return
	}
	e.beginChange()
	st.replan()
	st.later(func(a *Agent) {
		if err := a.save(s.change); err != nil {
			a.Log.Error("keep what is new of a workload", "endpoint", s.Endpoint, "err", err)
		}
		_ = a.do(context.Background(), func(st *state) {
			e.endChange()
			st.updateHealthChecks(e)
		})
		if _, err := a.records.publish(a.life, s); err != nil {
			a.Log.Error("state a workload anew", "endpoint", s.Endpoint, "err", err)
		}
	})
}

// restateRecords gives gossip the records that this node's disk keeps. An incarnation that had
// begun when the node was killed goes on.
func (st *state) restateRecords() {
	for id, n := range st.networks {
		lease, ok := n.leases[st.Self]
		all := st.endpoints.stated(id)
		half := n.records.IsHalfRestated(all)
		if !ok || n.records.Counter().Number == 0 && !half {
			continue
		}
		if half {
			c := n.change()
			n.restate(st.common, &c, func(by records.Signer) ([]records.Statement, error) {
				return n.records.Restate(by, all)
			})
			st.later(func(a *Agent) { a.records.saveUntilDone(a.life, c) })
		}
		if err := publishWithoutWaiting(st.Peers, id, n.records.All(), lease); err != nil {
			st.Log.Error("state own endpoints again", "network", id, "err", err)
			continue
		}
		// What the disk does not have was superseded, or never said.
		last := overlay.Version(n.records.Counter())
		st.Peers.Skip(id, overlay.Version{Incarnation: last.Incarnation, Number: 1}, last)
	}
	for _, e := range st.endpoints {
		st.watch(e)
	}
}

// startNewIncarnations begins a new incarnation of this node's records in networks of which others
// hold more of them than this node remembers, as after its disk was set back: what it said in the
// one before does not count any more, and what stands is said again. It may have come to the same
// numbers meanwhile, and mean something else by them.
func (st *state) startNewIncarnations() {
	for id, n := range st.networks {
		stated := st.Peers.Stated(id)
		lease, leased := n.leases[st.Self]
		if n.def.ID == "" || !leased || !n.records.IsForgotten(stated) {
			continue
		}
		st.Log.Warn("others hold more of this node's records than it remembers; was its disk set back? its endpoints are stated anew",
			"network", n.def.Name, "theirs", stated, "own", overlay.Version(n.records.Counter()))
		c := n.change()
		n.restate(st.common, &c, func(by records.Signer) ([]records.Statement, error) {
			return n.records.Begin(by, stated.Incarnation+1, st.endpoints.stated(id))
		})
		st.later(func(a *Agent) {
			if !a.records.saveUntilDone(a.life, c) {
				return // the next start goes on
			}
			defer func() {
				_ = a.do(context.Background(), func(*state) {
					n.records.Settle(c.Counter.Incarnation)
				})
			}()
			wait, cancel := context.WithTimeout(a.life, ackTimeout)
			defer cancel()
			if _, err := a.Peers.Publish(wait, id, records.Signed(c.Records), lease); err != nil {
				a.Log.Error("state endpoints anew", "network", id, "err", err)
			}
		})
	}
}

// restate makes a change of what is restated: all that was said in earlier incarnations goes with
// it.
func (n *network) restate(
	by *common, c *Change, step func(records.Signer) ([]records.Statement, error),
) {
	var err error
	if c.Records, err = step(n.signer(by)); err != nil {
		by.Log.Error("state endpoints anew", "network", n.def.Name, "err", err)
	}
	c.Counter = n.records.Counter()
	c.Floor = overlay.Version{Incarnation: c.Counter.Incarnation}
}

// recordPublisher tells the others what this node says of its endpoints.
type recordPublisher struct{ *loop }

// publish tells a statement that is durable, and names who has not acknowledged it in time.
func (p *recordPublisher) publish(ctx context.Context, s statement) (silent []string, err error) {
	wait, cancel := context.WithTimeout(ctx, ackTimeout)
	defer cancel()
	return p.publishUntil(wait, s)
}

// publishUntil is publish for as long as ctx lasts. The first statement of an incarnation takes
// away what was said before, so that what stands goes with it.
func (p *recordPublisher) publishUntil(
	ctx context.Context, s statement,
) (silent []string, err error) {
	var restated []records.Statement
	// whoever asked may have gone; it is told all the same
	_ = p.do(context.WithoutCancel(ctx), func(st *state) {
		if n := st.networks[s.Network]; n != nil {
			restated = n.records.Restated()
		}
	})
	late, err := p.Peers.Publish(ctx, s.Network, records.Signed(append(restated, s.Statement)),
		s.lease)
	if err != nil {
		skipNumber(p.Peers, s.Statement)
	}
	for _, node := range late {
		silent = append(silent, p.Facts.Facts().NodeName(node))
	}
	return silent, err
}

// skipNumber notes that a record is never told: others must not wait for its number.
func skipNumber(p Peers, record records.Statement) {
	p.Skip(record.Network, record.Version(), record.Version())
}

// saveUntilDone tries until a change is durable, as when the disk is full, or ctx ends.
func (p *recordPublisher) saveUntilDone(ctx context.Context, c Change) bool {
	for {
		err := p.save(c)
		if err == nil {
			return true
		}
		p.Log.Error("keep what is stated anew; trying again", "network", c.Network, "err", err)
		if pause(ctx, tidyEvery); ctx.Err() != nil {
			return false
		}
	}
}

// compact drops tombstones of a network when they are many.
func (p *recordPublisher) compact(ctx context.Context, id overlay.NetworkID) error {
	var done records.Compaction
	var c Change
	var lease overlay.Signed
	var err error
	if e := p.do(ctx, func(st *state) {
		if n := st.networks[id]; n != nil && n.allReadFloors(st.common) {
			done, err = n.records.Compact(n.signer(st.common), st.endpoints.stated(id))
			c, lease = n.change(), n.leases[st.Self]
		}
	}); e != nil || len(done.Statements) == 0 {
		return first(e, err)
	}
	c.Records, c.Floor = done.Statements, done.Floor
	if err == nil {
		err = p.save(c)
	}
	if err == nil {
		err = publishWithoutWaiting(p.Peers, id, done.Statements, lease)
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

// allReadFloors says whether all who are told of a network go by floors: who does not, and missed a
// tombstone, would keep what went.
func (n *network) allReadFloors(c *common) bool {
	told, nodes := n.participants(), c.Peers.Nodes()
	for _, m := range c.Facts.Facts().Managers() {
		told = append(told, m.ID)
	}
	return !slices.ContainsFunc(told, func(id overlay.NodeID) bool {
		return id != c.Self && !nodes[id].Hello.Floors()
	})
}

// publishWithoutWaiting hands durable records over to be told. It waits for nobody to hear them.
func publishWithoutWaiting(
	p Peers, id overlay.NetworkID, all []records.Statement, lease overlay.Signed,
) error {
	now, cancel := context.WithCancel(context.Background())
	cancel()
	for part := range slices.Chunk(records.Signed(all), saidAtOnce) {
		if _, err := p.Publish(now, id, part, lease); err != nil {
			return err
		}
	}
	return nil
}
