//go:build !race

// The simulations in virtual time take minutes with the race detector. It covers the tests that use
// real sockets instead.

package gossip

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
)

// virtual runs a test in a world of n nodes that have joined each other.
func virtual(t *testing.T, n int, f func(w *world)) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, n)
		defer w.stop()
		w.startAndJoin()
		f(w)
	})
}

// split partitions the first n nodes from the others.
func (w *world) split(n int) {
	side := map[overlay.NodeID]bool{}
	for _, id := range w.all[:n] {
		side[id] = true
	}
	w.lan.partition(func(from, to overlay.NodeID) bool { return side[from] != side[to] })
}

// restart stops a node and starts it with an empty table, then republishes its endpoints.
func (w *world) restart(i int) *peer {
	w.peers[i].stop()
	p := w.start(i)
	for p.Join(context.Background(), []netip.AddrPort{w.peers[(i+1)%len(w.peers)].host.at}) != nil {
		time.Sleep(time.Second) // as the daemon does
	}
	said := p.lastNumber
	p.lastNumber = 0
	for e := range int(said) {
		p.attach(e)
	}
	return p
}

// A change reaches every node before the attach returns.
func TestAPushReachesAll(t *testing.T) {
	virtual(t, 25, func(w *world) {
		if silent := w.peers[3].attach(1); len(silent) > 0 {
			t.Errorf("silent: %v", silent)
		}
		if !w.agree(w.peers[3]) {
			t.Error("not all nodes have the records")
		}
	})
}

// A node with an empty table has all records when Sync returns.
func TestSyncFillsEmptyTable(t *testing.T) {
	virtual(t, 10, func(w *world) {
		for i, p := range w.peers {
			p.attach(i)
		}
		w.peers[4].stop()
		p := w.start(4)
		if err := p.Join(context.Background(), []netip.AddrPort{w.peers[0].host.at}); err != nil {
			t.Fatal(err)
		}
		if err := p.Introduce(context.Background(), w.all[0]); err != nil {
			t.Fatal(err)
		}
		if err := p.Sync(context.Background(), blue, p.lease); err != nil {
			t.Fatal(err)
		}
		for i, other := range w.peers {
			if i != 4 && p.mark(other.Self).Number < other.lastNumber {
				t.Errorf("after Sync, records of node %d are missing", i)
			}
		}
		if v := p.Stated(blue); v.Number != 1 {
			t.Errorf("Stated returned number %d, want 1", v.Number)
		}
	})
}

// A node whose disk was rolled back learns how many of its records peers hold, even if it has since
// reused those numbers. Its new records do not affect the result.
func TestRollbackOfEndpointRecordsIsDetected(t *testing.T) {
	virtual(t, 2, func(w *world) {
		a := w.peers[0]
		for e := range 5 {
			a.attach(e)
		}
		a.stop()
		p := w.start(0)
		p.lastNumber = 3
		p.Skip(blue, overlay.Version{Incarnation: 1, Number: 1}, overlay.Version{Incarnation: 1, Number: 3})
		if err := p.Join(context.Background(), []netip.AddrPort{w.peers[1].host.at}); err != nil {
			t.Fatal(err)
		}
		if err := p.Introduce(context.Background(), w.all[1]); err != nil {
			t.Fatal(err)
		}
		for e := range 5 {
			p.attach(10 + e)
		}
		if v := p.Stated(blue); v.Number != 5 {
			t.Errorf("Stated returned number %d, want 5", v.Number)
		}
		time.Sleep(time.Minute)
		if v := p.Stated(blue); v.Number != 5 {
			t.Errorf("Stated returned number %d, which the node published after its restart", v.Number)
		}
	})
}

// A node whose disk was rolled back keeps its own node record, whatever peers hold, and learns the
// number that it must exceed.
func TestRollbackOfNodeRecordIsDetected(t *testing.T) {
	for _, lost := range []uint64{1000, 0} { // record numbers lost; 0 reuses the last one
		virtual(t, 3, func(w *world) {
			before := w.peers[1].Nodes()[w.all[0]].Number
			w.peers[0].stop()
			p := w.make(0)
			if err := p.start(p.listConfig()); err != nil {
				t.Fatal(err)
			}
			p.AddNodes([]overlay.SignedNode{w.peers[1].SignedNodes()[w.all[1]]})
			p.host.at = netip.AddrPortFrom(netip.MustParseAddr("192.168.9.9"), 5378)
			if err := p.SetSelf(w.describeAs(0, before-lost)); err != nil {
				t.Fatal(err)
			}
			w.run(p)
			if err := p.Introduce(context.Background(), w.all[1]); err != nil {
				t.Fatal(err)
			}
			var theirs uint64
			select {
			case theirs = <-p.Surpassed():
			case <-time.After(time.Minute):
			}
			if r := p.Nodes()[p.Self]; theirs != before || r.Number != before-lost || r.Gossip != p.host.at {
				t.Fatalf("Surpassed reported %d, want %d; own record is %d, at %s", theirs, before, r.Number, r.Gossip)
			}
			if err := p.SetSelf(w.describeAs(0, theirs+1)); err != nil {
				t.Fatal(err)
			}
			took := w.within(10*time.Second, "the peers accept the new record", func() bool {
				return w.peers[1].Nodes()[p.Self].Gossip == p.host.at && w.peers[2].Nodes()[p.Self].Gossip == p.host.at
			})
			if took > time.Second {
				t.Errorf("the peers accepted the new record only after %s", took)
			}
			if n := len(p.Surpassed()); n > 0 {
				t.Error("Surpassed fired again")
			}
		})
	}
}

// All nodes converge after any sequence of packet loss, duplication, delay and partitions.
func TestConvergesAfterFaults(t *testing.T) {
	const nodes = 4
	type step struct{ Node, Cut, Pause, Loss, Twice int }
	steps := rapid.SliceOfN(rapid.Custom(func(t *rapid.T) step {
		return step{
			rapid.IntRange(0, nodes-1).Draw(t, "node"), rapid.IntRange(0, nodes-1).Draw(t, "cut off"), rapid.IntRange(0, 3000).Draw(t, "ms"),
			rapid.IntRange(0, 60).Draw(t, "% lost"), rapid.IntRange(0, 30).Draw(t, "% doubled"),
		}
	}), 1, 8)
	rapid.Check(t, func(rt *rapid.T) {
		todo, ok := steps.Draw(rt, "steps"), true
		virtual(t, nodes, func(w *world) {
			w.lan.jitter = 100 * time.Millisecond
			for e, s := range todo {
				w.lan.loss, w.lan.twice = float64(s.Loss)/100, float64(s.Twice)/100
				w.split(s.Cut)
				w.peers[s.Node].attach(e % 3)
				time.Sleep(time.Duration(s.Pause) * time.Millisecond)
			}
			w.lan.heal()
			w.lan.loss, w.lan.twice = 0, 0
			time.Sleep(10 * time.Second)
			ok = w.agree(w.peers...)
		})
		if !ok {
			rt.Error("the nodes did not converge")
		}
	})
}

// A removed node is neither waited for nor kept in the backlog.
func TestARemovedNodeIsNotWaitedFor(t *testing.T) {
	virtual(t, 4, func(w *world) {
		removal := mustSign(t, overlay.DomainRemoval, sign, overlay.Removal{V: 1, Place: place, Node: w.all[3], Index: 9})
		w.split(3)
		w.peers[0].attach(0) // misses node 3
		w.peers[0].AddRemoval(removal)
		for e := range 3 {
			if silent := w.peers[0].attach(e); len(silent) > 0 {
				t.Errorf("silent: %v", silent)
			}
			if err := w.peers[0].SetSelf(w.describe(0)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(5 * time.Second)
		}
		synctest.Wait()
		if n := w.peers[0].Node; len(n.backlog.behind)+len(n.pushes.pending) > 0 {
			t.Errorf("behind %v, pending %v", n.backlog.behind, n.pushes.pending)
		}
	})
}

// Sync succeeds if an unresponsive node is removed or declared dead in the meantime.
func TestRemovedNodeDoesNotBlockSync(t *testing.T) {
	for _, fate := range []string{"lives", "is removed", "dies"} {
		virtual(t, 4, func(w *world) {
			w.split(3)
			p := w.peers[0]
			time.AfterFunc(500*time.Millisecond, func() {
				switch fate {
				case "is removed":
					_ = p.AddRemoval(mustSign(t, overlay.DomainRemoval, sign, overlay.Removal{V: 1, Place: place, Node: w.all[3], Index: 9}))
				case "dies":
					delegate{p.Node}.NotifyLeave(&memberlist.Node{Name: string(w.all[3])})
				}
			})
			ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
			defer cancel()
			if err := p.Sync(ctx, blue, p.lease); (err != nil) != (fate == "lives") {
				t.Errorf("an unreachable node that %s: %v", fate, err)
			}
		})
	}
}

// Sync fails if all peers are dead, because their endpoints are then unknown.
func TestSyncFailsWithoutPeers(t *testing.T) {
	virtual(t, 3, func(w *world) {
		p := w.peers[0]
		w.split(1)
		for _, id := range w.all[1:] {
			delegate{p.Node}.NotifyLeave(&memberlist.Node{Name: string(id)})
		}
		w.within(3*time.Second, "all others are suspended", func() bool { return len(p.Suspended()) == 2 })
		if err := p.Sync(context.Background(), blue, p.lease); overlay.KindOf(err) != overlay.Unavailable {
			t.Errorf("Sync without reachable peers returned %v", err)
		}
	})
}

// All background work stops when Run returns.
func TestRunStopsBackgroundWork(t *testing.T) {
	virtual(t, 3, func(w *world) {
		w.split(1)
		w.peers[0].attach(upTo(50)...)
		w.peers[0].stop()
		if n := w.peers[0].host.dialling.Load(); n != 0 {
			t.Errorf("%d streams are being opened after Run has returned", n)
		}
	})
}

// A large push is sent to each node once, however long it takes.
func TestLargePushIsSentOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 100)
		defer w.stop()
		w.startStatic()
		w.lan.delay = 50 * time.Millisecond
		if silent := w.peers[0].attach(upTo(50)...); len(silent) != 99 {
			t.Errorf("%d nodes are silent, want all because of the latency", len(silent))
		}
		time.Sleep(time.Second)
		if !w.agree(w.peers[0]) {
			t.Error("not all nodes have the records")
		}
		if n := w.lan.dials.Load(); n != 99 {
			t.Errorf("%d streams for 99 nodes", n)
		}
	})
}

// Both sides of a partition have each other's records within a second after it heals.
func TestPartitionHeals(t *testing.T) {
	for _, alone := range []int{1, 12} {
		virtual(t, 25, func(w *world) {
			a, b := w.peers[0], w.peers[20]
			for round := range 5 {
				w.split(alone)
				time.Sleep(time.Minute + time.Duration(rand.Int64N(int64(time.Second))))
				a.attach(2 * round)
				b.attach(2*round + 1)
				time.Sleep(time.Duration(round) * 7 * time.Second)
				w.lan.heal()
				took := w.within(10*time.Second, "both sides converge", func() bool { return w.agree(a, b) })
				t.Logf("%d nodes cut off, round %d: %s", alone, round, took)
				if took > time.Second {
					t.Errorf("with %d nodes partitioned, convergence took %s", alone, took)
				}
				time.Sleep(5 * time.Second)
			}
		})
	}
}

// Large pushes, which use streams, also converge quickly after a partition of any length.
func TestShortPartitionHeals(t *testing.T) {
	virtual(t, 3, func(w *world) {
		for cut := 50 * time.Millisecond; cut < 4*time.Second; cut += 150 * time.Millisecond {
			w.split(1)
			w.peers[0].attach(upTo(20)...)
			w.peers[2].attach(upTo(20)...)
			time.Sleep(cut)
			w.lan.heal()
			if took := w.within(10*time.Second, "both sides converge", func() bool { return w.agree(w.peers...) }); took > 600*time.Millisecond {
				t.Errorf("after a partition of %s, convergence took %s", cut, took)
			}
			time.Sleep(5 * time.Second)
		}
	})
}

// Records that are published during restarts, partitions and 20% packet loss converge soon after.
func TestChurn(t *testing.T) {
	virtual(t, 25, func(w *world) {
		w.lan.loss, w.lan.twice = 0.2, 0.05
		for round := range 30 {
			i := rand.IntN(len(w.peers))
			w.peers[i].attach(int(w.peers[i].lastNumber))
			switch round % 6 {
			case 1:
				w.restart(rand.IntN(len(w.peers)))
			case 3:
				w.split(1 + rand.IntN(12))
			case 5:
				w.lan.heal()
			}
			time.Sleep(time.Duration(rand.Int64N(int64(2 * time.Second))))
		}
		took := w.within(time.Minute, "all nodes converge", func() bool { return w.agree(w.peers...) })
		t.Logf("converged after %s", took)
		if took > 2*exchangeTime { // a stream that keeps losing one segment hangs until the exchange times out
			t.Errorf("it took %s", took)
		}
	})
}

// Nodes that miss a push are reported as silent, and catch up when the partition heals.
func TestMissedPushes(t *testing.T) {
	virtual(t, 10, func(w *world) {
		w.split(3)
		for e := range 5 {
			if silent := w.peers[9].attach(e); len(silent) != 3 {
				t.Errorf("silent: %v, want the first three", silent)
			}
		}
		w.lan.heal()
		if took := w.within(5*time.Second, "they know", func() bool { return w.agree(w.peers[9]) }); took > time.Second {
			t.Errorf("it took %s", took)
		}
	})
}

// Records that do not fit in one frame are exchanged in several, in both directions.
func TestExchangesInParts(t *testing.T) {
	virtual(t, 2, func(w *world) {
		w.split(1)
		w.peers[0].attach(upTo(3000)...)
		w.peers[1].attach(upTo(3000)...)
		time.Sleep(10 * time.Second)
		w.lan.frame = 0
		w.lan.heal()
		took := w.within(10*time.Second, "both sides converge", func() bool { return w.agree(w.peers...) })
		t.Logf("converged after %s; the largest frame had %d bytes", took, w.lan.frame)
		if took > time.Second || w.lan.frame > maxGive {
			t.Errorf("it took %s, in frames of up to %d bytes", took, w.lan.frame)
		}
	})
}

// An exchange stops instead of requesting rejected records over and over.
func TestRejectedRecordsEndExchange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 2)
		defer w.stop()
		w.startStatic()
		a, b := w.peers[0], w.peers[1]
		a.records.mu.Lock()
		for e := range 3000 {
			c := overlay.Claim{Signed: a.record(e), Lease: b.lease}
			if err := c.Signed.Decode(overlay.DomainRecord, &c.Record); err != nil {
				t.Fatal(err)
			}
			a.records.table.Merge(c)
		}
		a.records.mu.Unlock()
		before := w.lan.dials.Load()
		if err := b.exchange(context.Background(), a.Self, exchangeTime); overlay.KindOf(err) != overlay.Unavailable {
			t.Errorf("exchange returned %v, want kind unavailable", err)
		}
		if n := w.lan.dials.Load() - before; n > 2 {
			t.Errorf("the peer was dialed %d times", n)
		}
	})
}

// Pushes to partitioned nodes are delivered by exchanges after the partition heals, and not also by
// one stream each.
func TestPushesDoNotPileUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 11)
		defer w.stop()
		w.startStatic()
		p := w.peers[10]
		w.split(10)
		for range 100 {
			if silent := p.attach(upTo(10)...); len(silent) != 10 { // too large for packets
				t.Fatalf("silent: %v, want all others", silent)
			}
		}
		w.lan.heal()
		before := w.lan.dials.Load()
		took := w.within(10*time.Second, "all nodes converge", func() bool { return w.agree(p) })
		time.Sleep(5 * time.Second)
		if took > time.Second {
			t.Errorf("convergence took %s", took)
		}
		if n := w.lan.dials.Load() - before; n > 60 {
			t.Errorf("%d streams to ten nodes after the heal", n)
		}
	})
}

// Powered-off hosts do not delay reachable ones.
func TestUnreachableNodesCauseNoDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 60)
		defer w.stop()
		w.startStatic()
		a, b := w.peers[58], w.peers[59]
		for e := range 5 {
			w.split(58)
			a.attach(2 * e)
			time.Sleep(5 * time.Second)
			w.lan.partition(func(from, to overlay.NodeID) bool { return from != to })
			a.attach(2*e + 1)
			time.Sleep(5 * time.Second)
			w.split(58)
			took := w.within(10*time.Second, "the other running node has the record", func() bool { return b.mark(a.Self).Number == a.lastNumber })
			if took > time.Second {
				t.Errorf("with 58 hosts off it took %s", took)
			}
		}
	})
}

// A node stays in the backlog if a partition interrupts the exchange before the records arrive.
func TestInterruptedExchangeIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 2)
		defer w.stop()
		w.startStatic()
		a, b := w.peers[0], w.peers[1]
		w.lan.delay, w.lan.jitter = 100*time.Millisecond, 0
		c, err := w.trust.CheckRecord(a.record(0), a.lease)
		if err != nil {
			t.Fatal(err)
		}
		a.records.mu.Lock()
		a.records.table.Merge(c)
		a.records.mu.Unlock()
		a.backlog.addReachable(b.Self)
		time.Sleep(550 * time.Millisecond) // two round trips to connect, and half of one for the digest
		w.split(1)
		time.Sleep(15 * time.Second)
		w.lan.heal()
		if took := w.within(20*time.Second, "it is there", func() bool { return w.agree(a) }); took > 1500*time.Millisecond {
			t.Errorf("it took %s", took)
		}
	})
}

// Concurrent pushes are merged.
func TestConcurrentPushesAreMerged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 20)
		defer w.stop()
		w.startStatic()
		p := w.peers[0]
		var g sync.WaitGroup
		for e := range 500 {
			r := p.record(e)
			g.Go(func() {
				if silent := p.publishRecords(100*time.Millisecond, r); len(silent) > 0 {
					t.Errorf("silent: %v", silent)
				}
			})
		}
		g.Wait()
		if !w.agree(p) {
			t.Error("not all nodes have the records")
		}
		if w.lan.sent > 1000 {
			t.Errorf("%d packets, for 500 records to 19 nodes", w.lan.sent)
		}
	})
}

// A node that dies during a push gets the records when it returns.
func TestNodeDiesDuringPush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 2)
		defer w.stop()
		w.startStatic()
		w.split(1)
		time.AfterFunc(50*time.Millisecond, func() { delegate{w.peers[0].Node}.NotifyLeave(&memberlist.Node{Name: string(w.all[1])}) })
		if silent := w.peers[0].publishRecords(3*time.Second, w.peers[0].record(0)); len(silent) > 0 {
			t.Errorf("silent: %v, want none because the node is dead", silent)
		}
		time.Sleep(time.Minute)
		w.lan.heal()
		if took := w.within(time.Minute, "it knows", func() bool { return w.agree(w.peers[0]) }); took > time.Second {
			t.Errorf("it took %s", took)
		}
	})
}

// A recipient of a push cannot acknowledge it on behalf of another node.
func TestSpoofedAcknowledgement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 3)
		defer w.stop()
		w.startStatic()
		a, liar, away := w.peers[0], w.peers[1], w.peers[2]
		w.lan.partition(func(from, to overlay.NodeID) bool { return from == away.Self || to == away.Self })
		time.AfterFunc(10*time.Millisecond, func() {
			a.handlePacket(frame{V: version, Kind: kindAck, From: away.Self, ID: a.lastPush(liar.Self)})
		})
		if silent := a.attach(0); !slices.Equal(silent, []overlay.NodeID{away.Self}) {
			t.Errorf("silent: %v, want the partitioned node", silent)
		}
		if n := a.Counters()["acknowledgements refused: of nothing that this node has sent to theirs"]; n != 1 {
			t.Errorf("%d acknowledgements were rejected, want 1", n)
		}
	})
}

// A push that is too large for a frame is delivered in parts by exchanges.
func TestPushLargerThanFrame(t *testing.T) {
	virtual(t, 2, func(w *world) {
		a, b := w.peers[0], w.peers[1]
		var records []overlay.Signed
		for e := range 800 {
			var r overlay.Record
			if err := a.record(e).Decode(overlay.DomainRecord, &r); err != nil {
				t.Fatal(err)
			}
			r.Labels = map[string]string{"k": strings.Repeat("v", 10_000)}
			records = append(records, mustSign(t, overlay.DomainRecord, seed(string(a.Self)), r))
		}
		w.lan.frame = 0
		a.publishRecords(0, records...)
		took := w.within(10*time.Second, "the other knows", func() bool { return b.mark(a.Self).Number == 800 })
		if w.lan.frame > maxGive {
			t.Errorf("converged after %s, with a frame of %d bytes", took, w.lan.frame)
		}
	})
}
