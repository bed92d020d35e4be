//go:build !race

package gossip

import (
	"context"
	"encoding/binary"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
)

// A node waits for the push of a record that memberlist has announced, and
// catches up with its owner only if the push does not arrive.
func TestAnnouncedRecordIsAwaited(t *testing.T) {
	for _, pushed := range []bool{true, false} {
		runStatic(t, 5, func(w *sim) {
			p, owner := w.peers[0], w.peers[1]
			p.backlog.markCurrent(owner.Self, p.backlog.now())
			record := w.nodeRecordWithNumber(1, uint64(time.Now().UnixMilli())+1)
			if err := owner.directory.merge(record, true); err != nil {
				t.Fatal(err)
			}
			latest, _ := owner.Record(owner.Self)
			meta := binary.BigEndian.AppendUint64([]byte{frameVersion}, latest.Number)
			delegate{p.Node}.NotifyUpdate(&memberlist.Node{Name: string(owner.Self), Meta: meta})
			recordGrace := p.paced(recordPace)
			time.Sleep(recordGrace / 2)
			if n := w.lan.dials.Load(); n != 0 || !p.lacksRecord(owner.Self, latest.Number) {
				t.Fatalf("%d streams during the grace period", n)
			}
			if pushed {
				if err := p.directory.merge(record, false); err != nil {
					t.Fatal(err)
				}
			}
			before := p.backlog.now()
			time.Sleep(2 * recordGrace)
			if p.lacksRecord(owner.Self, latest.Number) {
				t.Errorf("pushed: %v: the record is still missing", pushed)
			}
			if pushed && !p.backlog.isEmpty() || !pushed && !p.backlog.isCurrent(owner.Self, before) {
				t.Errorf("pushed: %v: wrong state of the backlog", pushed)
			}
		})
	}
}

// Callers that give up leave the catch-up running, and later callers share it.
func TestCatchUpIsShared(t *testing.T) {
	runStatic(t, 5, func(w *sim) {
		p, other := w.peers[0], w.peers[1]
		other.store(1)
		since := p.backlog.now()
		brief, cancel := context.WithTimeout(w.t.Context(), time.Nanosecond)
		defer cancel()
		if p.catchUp(brief, other.Self, since, nil) == nil {
			t.Error("a catch-up succeeded before the peer could respond")
		}
		var callers sync.WaitGroup
		for range 5 {
			callers.Go(func() {
				if err := p.catchUp(w.t.Context(), other.Self, since, nil); err != nil {
					t.Error(err)
				}
			})
		}
		callers.Wait()
		if n := w.lan.dials.Load(); n != 1 || len(p.Claims(blue)) != 1 {
			t.Errorf("%d streams and %d endpoints, want one of each", n, len(p.Claims(blue)))
		}
	})
}

// Slow responses stretch retry intervals, up to a limit, and only for a while.
func TestCongestion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c congestion
		respondAfter := func(d time.Duration) time.Duration {
			for id := range uint64(50) {
				c.noteSent(id)
			}
			time.Sleep(d)
			for id := range uint64(50) {
				c.noteResponse(id)
			}
			return c.stretch(pingInterval)
		}
		if d := respondAfter(time.Millisecond); d != pingInterval {
			t.Errorf("after fast responses: %v", d)
		}
		if d := respondAfter(time.Minute); d < maxResponseTime || d > 2*maxResponseTime {
			t.Errorf("after slow responses: %v", d)
		}
		time.Sleep(time.Minute)
		if d := c.stretch(pingInterval); d != pingInterval {
			t.Errorf("a minute later: %v", d)
		}
	})
}

// A node that joins pushes its record to the addresses in the cluster state, before
// it has any other node's record.
func TestFirstRecordIsPushedEarly(t *testing.T) {
	runStatic(t, 5, func(w *sim) {
		p := w.peers[0]
		synctest.Wait()
		w.lan.mtu = 9000 // a node record is sent in fragments, which the lan lacks
		clear(p.directory.nodes)
		number := uint64(time.Now().UnixMilli()) + 1
		if err := p.SetSelf(w.nodeRecordWithNumber(0, number)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		for _, other := range w.peers[1:] {
			if other.lacksRecord(p.Self, number) {
				t.Errorf("node %s lacks the record", other.Self.Short())
			}
		}
		if n := w.lan.dials.Load(); n != 0 {
			t.Errorf("%d streams", n)
		}
	})
}
