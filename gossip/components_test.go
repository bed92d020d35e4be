//go:build !race

package gossip

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths"
)

// directoryOf returns a directory with records of the given nodes, each at a different address.
func directoryOf(t *testing.T, ids ...overlay.NodeID) *directory {
	tr := trust(t)
	c := Config{
		Self: nodeA, Trust: func() overlay.Trust { return tr }, Log: slog.New(slog.DiscardHandler),
	}
	c.Paths = paths.New(pathsConfig(c))
	d := newDirectory(c, newCounters(c.Log), newRevisions())
	for i, id := range ids {
		at := netip.AddrPortFrom(addrAt(i, 0), 5378)
		err := d.merge(overlay.SignedNode{
			Identity: mustSign(t, overlay.DomainIdentity, signingKey, overlay.Identity{
				V: 1, Place: testPlace, Node: id, Key: public(keyFor(string(id))), Number: uint32(i + 1),
			}),
			Record: mustSign(t, overlay.DomainNodeRecord, keyFor(string(id)), overlay.NodeRecord{
				V: 1, Place: testPlace, Node: id, Number: 1, Gossip: at, DataPath4: at.Addr(),
			}),
		}, id == nodeA)
		if err != nil {
			t.Fatal(err)
		}
	}
	return d
}

func removalOf(t *testing.T, id overlay.NodeID) overlay.Signed {
	return mustSign(t, overlay.DomainRemoval, signingKey, overlay.Removal{V: 1, Place: testPlace, Node: id, Index: 9})
}

// An acknowledgement waits until the kernel is up to date, even if its own push changed nothing.
func TestAcknowledgementsWaitForTheKernel(t *testing.T) {
	r, sent := newRevisions(), 0
	send := func() { sent++ }
	r.whenApplied(send)
	if sent != 1 {
		t.Error("the acknowledgement was delayed with nothing to apply")
	}
	r.markChanged()
	r.whenApplied(send)
	r.markChanged()
	r.whenApplied(send)
	for revision, want := range []int{1, 2, 3} {
		if r.Applied(uint64(revision)); sent != want {
			t.Errorf("at revision %d of 2: %d acknowledgements sent, want %d", revision, sent, want)
		}
	}
}

// A node that responds gets one exchange, and another if that fails. A removed node gets none.
func TestBacklogDrains(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBacklog(directoryOf(t, nodeA, nodeB, nodeC))
		var exchanged []overlay.NodeID
		var pinged atomic.Int64
		b.exchange = func(_ context.Context, id overlay.NodeID) error {
			time.Sleep(time.Millisecond)
			if exchanged = append(exchanged, id); len(exchanged) == 1 {
				return errors.New("cut off again")
			}
			return nil
		}
		b.compare = b.exchange
		b.ping = func(ids []overlay.NodeID) { pinged.Add(int64(len(ids))) }
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go b.run(ctx)
		b.addReachable(nodeB)
		time.Sleep(pingInterval / 2)
		if !slices.Equal(exchanged, []overlay.NodeID{nodeB}) {
			t.Fatalf("exchanges with %v, want one with b", exchanged)
		}
		time.Sleep(pingInterval)
		if pinged.Load() != 1 {
			t.Errorf("%d pings, want one for b after the failed exchange", pinged.Load())
		}
		time.Sleep(time.Minute)
		if _, _, err := b.nodes.remove(removalOf(t, nodeC)); err != nil {
			t.Fatal(err)
		}
		b.add(nodeC)
		b.addReachable(nodeC)
		time.Sleep(time.Minute)
		b.each(func(id overlay.NodeID) { t.Errorf("%s is still in the backlog", id) })
		if slices.Contains(exchanged, nodeC) {
			t.Error("exchanged with a removed node")
		}
	})
}

// A node that memberlist reports dead is listed as alive only if it acknowledges packets.
func TestStreamAloneDoesNotShowAliveness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		life := newLifetime()
		defer life.wait()
		defer life.end()
		l := newLiveness(directoryOf(t, nodeA, nodeB), newRevisions(), life)
		l.probe = func(context.Context, overlay.NodeID) error { return nil }
		expect := func(want string) {
			t.Helper()
			synctest.Wait()
			status := overlay.PeerStatus{Node: nodeB}
			if l.describe(&status); status.State != want {
				t.Errorf("state is %s, want %s", status.State, want)
			}
		}

		l.markDead(nodeB)
		expect("suspect")
		l.notePacketAck(nodeB)
		expect("alive")
	})
}

func TestNodeThatCannotProbeSuspendsNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		life, repaired := newLifetime(), time.Now().Add(time.Minute)
		defer life.wait()
		defer life.end()
		l := newLiveness(directoryOf(t, nodeA, nodeB), newRevisions(), life)
		l.probe = func(context.Context, overlay.NodeID) error { return errors.New("no answer") }
		l.cannotProbe = func() bool { return time.Now().Before(repaired) }
		l.onSuspended = func(overlay.NodeID) {}

		l.markDead(nodeB)
		time.Sleep(2 * time.Minute)
		if at := l.Suspended()[nodeB]; at.Before(repaired) {
			t.Errorf("the node was suspended at %v, want after %v", at, repaired)
		}
	})
}

// A node that memberlist reports dead is probed. It is suspended only if the probe fails, and the
// callback runs once.
func TestDeadNodeIsProbed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		life, unreachable, calls := newLifetime(), atomic.Bool{}, 0
		l := newLiveness(directoryOf(t, nodeA, nodeB), newRevisions(), life)
		l.probe = func(context.Context, overlay.NodeID) error {
			if unreachable.Load() {
				return errors.New("no answer")
			}
			return nil
		}
		l.onSuspended = func(overlay.NodeID) { calls++ }
		l.markDead(nodeB)
		time.Sleep(time.Minute)
		if l.isSuspended(nodeB) || calls != 0 {
			t.Error("a reachable node is suspended")
		}
		unreachable.Store(true)
		time.Sleep(time.Minute)
		if !l.isSuspended(nodeB) || calls != 1 {
			t.Errorf("suspended: %v, callback ran %d times", l.isSuspended(nodeB), calls)
		}
		unreachable.Store(false)
		l.markAnswered(nodeB) // the backlog pings a suspended node
		time.Sleep(time.Minute)
		if l.isSuspended(nodeB) {
			t.Error("the node responds but is still suspended")
		}
		life.end()
		life.wait()
		if l.markDead(nodeC); len(l.suspicions) != 1 {
			t.Error("a probe started after shutdown")
		}
	})
}

// A push ends when every peer has acknowledged it with its own ID or has been given up on.
func TestPushWaitsForAllPeers(t *testing.T) {
	life, nodes := newLifetime(), directoryOf(t, nodeA, nodeB, nodeC)
	c := Config{Self: nodeA, Trust: nodes.trust, Log: nodes.log}
	records := newRecords(c, nodes, nodes.counters, nodes.revisions)
	backlog := newBacklog(nodes)
	s := newPushes(c, life, nodes, records, newLiveness(nodes, nodes.revisions, life), backlog, nil)
	p := s.add(nodes.others())
	if !s.acknowledge(nodeB, s.peerPushID(p.id, nodeB)) || s.acknowledge(nodeC, s.peerPushID(p.id, nodeB)) {
		t.Error("a push ID must be valid only for the node that it was sent to")
	}
	if w := s.waiting(p); !slices.Equal(w, []overlay.NodeID{nodeC}) {
		t.Errorf("waiting for %v, want c", w)
	}
	s.giveUp(nodeC)
	select {
	case <-p.done:
	default:
		t.Error("the push has no peers left but is not done")
	}
	backlog.each(func(id overlay.NodeID) {
		if id != nodeC {
			t.Errorf("%s is in the backlog", id)
		}
	})
}

func TestForgetDropsPings(t *testing.T) {
	l := newLiveness(directoryOf(t, nodeA, nodeB), newRevisions(), nil)
	l.notePing(nodeB, time.Millisecond)
	l.nodes.removals[nodeB] = overlay.Signed{}
	l.forget(nodeB)

	l.notePing(nodeB, time.Millisecond)
	l.noteMissed(nodeB, true)
	if len(l.pings) > 0 {
		t.Errorf("a removed node still has pings: %v", l.pings)
	}
}
