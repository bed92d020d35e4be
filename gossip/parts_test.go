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
)

// directoryOf is a directory that has heard of nodes, each at an address of its own.
func directoryOf(t *testing.T, ids ...overlay.NodeID) *directory {
	tr := trust(t)
	c := Config{
		Self: nodeA, Trust: func() overlay.Trust { return tr }, Log: slog.New(slog.DiscardHandler),
	}
	d := newDirectory(c, newCounters(c.Log), newRevisions())
	for i, id := range ids {
		at := netip.AddrPortFrom(addrAt(i, 0), 5378)
		err := d.merge(overlay.SignedNode{
			Identity: state(t, overlay.DomainIdentity, sign, overlay.Identity{
				V: 1, Place: place, Node: id, Key: public(seed(string(id))), Number: uint32(i + 1),
			}),
			Record: state(t, overlay.DomainNodeRecord, seed(string(id)), overlay.NodeRecord{
				V: 1, Place: place, Node: id, Number: 1, Gossip: at, DataPath4: at.Addr(),
			}),
		}, id == nodeA)
		if err != nil {
			t.Fatal(err)
		}
	}
	return d
}

func removalOf(t *testing.T, id overlay.NodeID) overlay.Signed {
	return state(t, overlay.DomainRemoval, sign, overlay.Removal{V: 1, Place: place, Node: id, Index: 9})
}

// An acknowledgement waits for the kernel, also that of what brought nothing new by itself.
func TestAcknowledgementsWaitForTheKernel(t *testing.T) {
	r, sent := newRevisions(), 0
	send := func() { sent++ }
	r.whenApplied(send)
	if sent != 1 {
		t.Error("with nothing to apply it waits")
	}
	r.markChanged()
	r.whenApplied(send)
	r.markChanged()
	r.whenApplied(send)
	for revision, want := range []int{1, 2, 3} {
		if r.Applied(uint64(revision)); sent != want {
			t.Errorf("at revision %d of 2 %d were sent, want %d", revision, sent, want)
		}
	}
}

// Who has answered is brought up by one exchange, and by another if that fails; a removed node by none.
func TestTheBacklogIsWorkedOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBacklog(directoryOf(t, nodeA, nodeB, nodeC))
		var met []overlay.NodeID
		var pinged atomic.Int64
		b.exchange = func(_ context.Context, id overlay.NodeID) error {
			time.Sleep(time.Millisecond)
			if met = append(met, id); len(met) == 1 {
				return errors.New("cut off again")
			}
			return nil
		}
		b.ping = func(ids []overlay.NodeID) { pinged.Add(int64(len(ids))) }
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go b.run(ctx)
		b.addReachable(nodeB)
		time.Sleep(pingEvery / 2)
		if !slices.Equal(met, []overlay.NodeID{nodeB}) {
			t.Fatalf("exchanges with %v, want one with b", met)
		}
		time.Sleep(pingEvery)
		if pinged.Load() != 1 {
			t.Errorf("%d pings, want one of b, which lacks something again", pinged.Load())
		}
		time.Sleep(time.Minute)
		if _, _, err := b.nodes.remove(removalOf(t, nodeC)); err != nil {
			t.Fatal(err)
		}
		b.add(nodeC)
		b.addReachable(nodeC)
		time.Sleep(time.Minute)
		b.each(func(id overlay.NodeID) { t.Errorf("%s lacks something", id) })
		if slices.Contains(met, nodeC) {
			t.Error("a removed node is brought up")
		}
	})
}

// Membership's word makes this node look; only who does not answer is suspended, and told of once.
func TestWhoIsCalledDeadIsProbed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		life, silent, told := newLifetime(), atomic.Bool{}, 0
		l := newLiveness(directoryOf(t, nodeA, nodeB), newRevisions(), life)
		l.probe = func(context.Context, overlay.NodeID) error {
			if silent.Load() {
				return errors.New("no answer")
			}
			return nil
		}
		l.suspended = func(overlay.NodeID) { told++ }
		l.markDead(nodeB)
		time.Sleep(time.Minute)
		if l.suspends(nodeB) || told != 0 {
			t.Error("a node that answers is suspended")
		}
		silent.Store(true)
		time.Sleep(time.Minute)
		if !l.suspends(nodeB) || told != 1 {
			t.Errorf("suspended: %v, told %d times", l.suspends(nodeB), told)
		}
		silent.Store(false)
		time.Sleep(time.Minute)
		if l.suspends(nodeB) {
			t.Error("it answers, and is suspended")
		}
		life.end()
		life.wait()
		if l.markDead(nodeC); len(l.doubts) != 1 {
			t.Error("after the end a node is probed")
		}
	})
}

// A push ends when all have acknowledged it or are out, by what it is called towards each.
func TestAPushWaits(t *testing.T) {
	life, nodes := newLifetime(), directoryOf(t, nodeA, nodeB, nodeC)
	c := Config{Self: nodeA, Trust: nodes.trust, Log: nodes.log}
	records := newRecords(c, nodes, nodes.counters, nodes.revisions)
	backlog := newBacklog(nodes)
	s := newPushes(c, life, nodes, records, newLiveness(nodes, nodes.revisions, life), backlog, nil)
	p := s.add(nodes.others())
	if !s.acknowledge(nodeB, s.number(p.id, nodeB)) || s.acknowledge(nodeC, s.number(p.id, nodeB)) {
		t.Error("a number counts for another node than the one that was told it")
	}
	if w := s.waiting(p); !slices.Equal(w, []overlay.NodeID{nodeC}) {
		t.Errorf("it waits for %v, want c", w)
	}
	s.giveUp(nodeC)
	select {
	case <-p.done:
	default:
		t.Error("it waits for nobody, and has not ended")
	}
	backlog.each(func(id overlay.NodeID) {
		if id != nodeC {
			t.Errorf("%s lacks something", id)
		}
	})
}
