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

// runJoined runs a test in a simulated cluster of n nodes that have joined each other.
func runJoined(t *testing.T, n int, f func(w *sim)) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, n)
		defer w.stop()
		w.startAndJoin()
		f(w)
	})
}

// split partitions the first n nodes from the others.
func (w *sim) split(n int) {
	side := map[overlay.NodeID]bool{}
	for _, id := range w.all[:n] {
		side[id] = true
	}
	w.lan.partition(func(from, to overlay.NodeID) bool { return side[from] != side[to] })
}

// restart stops a node and starts it with an empty table, then republishes its endpoints.
func (w *sim) restart(i int) *peer {
	w.peers[i].stop()
	p := w.start(i)
	for p.Join(context.Background(), []netip.AddrPort{w.peers[(i+1)%len(w.peers)].host.at}) != nil {
		time.Sleep(time.Second) // as the daemon does
	}
	published := p.lastNumber
	p.lastNumber = 0
	for e := range int(published) {
		p.attach(e)
	}
	return p
}

// A change reaches every node before the attach returns.
func TestPushReachesAllNodes(t *testing.T) {
	runJoined(t, 25, func(w *sim) {
		if unacked := w.peers[3].attach(1); len(unacked) > 0 {
			t.Errorf("unacknowledged by %v, want none", unacked)
		}
		if !w.converged(w.peers[3]) {
			t.Error("not all nodes have the records")
		}
	})
}

// A node with an empty table has all records when Sync returns.
func TestSyncFillsEmptyTable(t *testing.T) {
	runJoined(t, 10, func(w *sim) {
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
		if v := p.PriorVersion(blue); v.Number != 1 {
			t.Errorf("Stated returned number %d, want 1", v.Number)
		}
	})
}

// A promoted node has the records of all networks long before the next round of anti-entropy.
func TestNewManagerFetchesRecords(t *testing.T) {
	runJoined(t, 5, func(w *sim) {
		promoted, owners := w.peers[0], w.peers[1:]
		networks := map[overlay.NetworkID][]overlay.NodeID{blue: w.all[1:]}
		for _, p := range w.peers {
			p.SetParticipants(nil, nil)
		}
		for i, p := range owners {
			p.SetParticipants(networks, nil)
			p.attach(i)
		}
		if got := promoted.Claims(blue); len(got) > 0 {
			w.t.Fatalf("a worker outside the network has %d of its records", len(got))
		}

		for _, p := range slices.Backward(w.peers) {
			p.SetParticipants(networks, w.all[:1])
		}
		time.Sleep(pingInterval)
		if got := promoted.Claims(blue); len(got) != len(owners) {
			w.t.Errorf("got %d records, want %d", len(got), len(owners))
		}
	})
}

// A node whose disk was rolled back learns how many of its records peers hold, even if it has since
// reused those numbers. Its new records do not affect the result.
func TestRollbackOfEndpointRecordsIsDetected(t *testing.T) {
	runJoined(t, 2, func(w *sim) {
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
		if v := p.PriorVersion(blue); v.Number != 5 {
			t.Errorf("Stated returned number %d, want 5", v.Number)
		}
		time.Sleep(time.Minute)
		if v := p.PriorVersion(blue); v.Number != 5 {
			t.Errorf("Stated returned number %d, which the node published after its restart", v.Number)
		}
	})
}

// A node whose disk was rolled back keeps its own node record, whatever peers hold, and learns the
// number that it must exceed.
func TestRollbackOfNodeRecordIsDetected(t *testing.T) {
	for _, lost := range []uint64{1000, 0} { // record numbers lost; 0 reuses the last one
		runJoined(t, 3, func(w *sim) {
			before := w.peers[1].Nodes()[w.all[0]].Number
			w.peers[0].stop()
			p := w.make(0)
			if err := p.start(p.memberlistConfig()); err != nil {
				t.Fatal(err)
			}
			p.AddNodes([]overlay.SignedNode{w.peers[1].SignedNodes()[w.all[1]]})
			p.host.at = netip.AddrPortFrom(netip.MustParseAddr("192.168.9.9"), 5378)
			if err := p.SetSelf(w.nodeRecordWithNumber(0, before-lost)); err != nil {
				t.Fatal(err)
			}
			w.run(p)
			if err := p.Introduce(context.Background(), w.all[1]); err != nil {
				t.Fatal(err)
			}
			var theirs uint64
			select {
			case theirs = <-p.Superseded():
			case <-time.After(time.Minute):
			}
			if r := p.Nodes()[p.Self]; theirs != before || r.Number != before-lost || r.Gossip != p.host.at {
				t.Fatalf("Superseded reported %d, want %d; own record is %d, at %s", theirs, before, r.Number, r.Gossip)
			}
			if err := p.SetSelf(w.nodeRecordWithNumber(0, theirs+1)); err != nil {
				t.Fatal(err)
			}
			took := w.waitFor(10*time.Second, "the peers accept the new record", func() bool {
				return w.peers[1].Nodes()[p.Self].Gossip == p.host.at && w.peers[2].Nodes()[p.Self].Gossip == p.host.at
			})
			if took > time.Second {
				t.Errorf("the peers accepted the new record only after %s", took)
			}
			if n := len(p.Superseded()); n > 0 {
				t.Error("Superseded fired again")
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
			rapid.IntRange(0, 60).Draw(t, "% lost"), rapid.IntRange(0, 30).Draw(t, "% duplicated"),
		}
	}), 1, 8)
	rapid.Check(t, func(rt *rapid.T) {
		todo, ok := steps.Draw(rt, "steps"), true
		runJoined(t, nodes, func(w *sim) {
			w.lan.jitter = 100 * time.Millisecond
			for e, s := range todo {
				w.lan.loss, w.lan.duplication = float64(s.Loss)/100, float64(s.Twice)/100
				w.split(s.Cut)
				w.peers[s.Node].attach(e % 3)
				time.Sleep(time.Duration(s.Pause) * time.Millisecond)
			}
			w.lan.heal()
			w.lan.loss, w.lan.duplication = 0, 0
			time.Sleep(10 * time.Second)
			ok = w.converged(w.peers...)
		})
		if !ok {
			rt.Error("the nodes did not converge")
		}
	})
}

// A removed node is neither waited for nor kept in the backlog.
func TestPushSkipsRemovedNode(t *testing.T) {
	runJoined(t, 4, func(w *sim) {
		removal := mustSign(t, overlay.DomainRemoval, signingKey, overlay.Removal{V: 1, Place: testPlace, Node: w.all[3], Index: 9})
		w.split(3)
		w.peers[0].attach(0) // misses node 3
		w.peers[0].AddRemoval(removal)
		for e := range 3 {
			if unacked := w.peers[0].attach(e); len(unacked) > 0 {
				t.Errorf("unacknowledged by %v, want none", unacked)
			}
			if err := w.peers[0].SetSelf(w.nodeRecord(0)); err != nil {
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
	for _, outcome := range []string{"lives", "is removed", "dies"} {
		runJoined(t, 4, func(w *sim) {
			w.split(3)
			p := w.peers[0]
			time.AfterFunc(500*time.Millisecond, func() {
				switch outcome {
				case "is removed":
					_ = p.AddRemoval(mustSign(t, overlay.DomainRemoval, signingKey, overlay.Removal{V: 1, Place: testPlace, Node: w.all[3], Index: 9}))
				case "dies":
					delegate{p.Node}.NotifyLeave(&memberlist.Node{Name: string(w.all[3])})
				}
			})
			ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
			defer cancel()
			if err := p.Sync(ctx, blue, p.lease); (err != nil) != (outcome == "lives") {
				t.Errorf("an unreachable node that %s: %v", outcome, err)
			}
		})
	}
}

// Sync fails if all peers are dead, because their endpoints are then unknown.
func TestSyncFailsWithoutPeers(t *testing.T) {
	runJoined(t, 3, func(w *sim) {
		p := w.peers[0]
		w.split(1)
		for _, id := range w.all[1:] {
			delegate{p.Node}.NotifyLeave(&memberlist.Node{Name: string(id)})
		}
		w.waitFor(3*time.Second, "all others are suspended", func() bool { return len(p.Suspended()) == 2 })
		if err := p.Sync(context.Background(), blue, p.lease); overlay.KindOf(err) != overlay.Unavailable {
			t.Errorf("Sync without reachable peers returned %v", err)
		}
	})
}

// All background work stops when Run returns.
func TestRunStopsBackgroundWork(t *testing.T) {
	runJoined(t, 3, func(w *sim) {
		w.split(1)
		w.peers[0].attach(upTo(tooManyForChunks)...)
		w.peers[0].stop()
		if n := w.peers[0].host.dialing.Load(); n != 0 {
			t.Errorf("%d streams are being opened after Run has returned", n)
		}
	})
}

// A push that is too large for chunks is sent to each node once, however long it takes.
func TestLargePushIsSentOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 100)
		defer w.stop()
		w.startStatic()
		w.lan.delay = 50 * time.Millisecond
		if unacked := w.peers[0].attach(upTo(tooManyForChunks)...); len(unacked) != 99 {
			t.Errorf("%d nodes did not acknowledge, want all because of the latency", len(unacked))
		}
		time.Sleep(time.Second)
		if !w.converged(w.peers[0]) {
			t.Error("not all nodes have the records")
		}
		if n := w.lan.dials.Load(); n != 99 {
			t.Errorf("%d streams for 99 nodes", n)
		}
	})
}

// Both sides of a partition have each other's records within a second after it heals.
func TestPartitionHeals(t *testing.T) {
	for _, partitioned := range []int{1, 12} {
		runJoined(t, 25, func(w *sim) {
			a, b := w.peers[0], w.peers[20]
			for round := range 5 {
				w.split(partitioned)
				time.Sleep(time.Minute + time.Duration(rand.Int64N(int64(time.Second))))
				a.attach(2 * round)
				b.attach(2*round + 1)
				time.Sleep(time.Duration(round) * 7 * time.Second)
				w.lan.heal()
				took := w.waitFor(10*time.Second, "both sides converge", func() bool { return w.converged(a, b) })
				t.Logf("%d nodes cut off, round %d: %s", partitioned, round, took)
				if took > time.Second {
					t.Errorf("with %d nodes partitioned, convergence took %s", partitioned, took)
				}
				time.Sleep(5 * time.Second)
			}
		})
	}
}

// Pushes of several packets also converge quickly after a partition of any length.
func TestShortPartitionHeals(t *testing.T) {
	runJoined(t, 3, func(w *sim) {
		for cut := 50 * time.Millisecond; cut < 4*time.Second; cut += 150 * time.Millisecond {
			w.split(1)
			w.peers[0].attach(upTo(20)...)
			w.peers[2].attach(upTo(20)...)
			time.Sleep(cut)
			w.lan.heal()
			if took := w.waitFor(10*time.Second, "both sides converge", func() bool { return w.converged(w.peers...) }); took > 600*time.Millisecond {
				t.Errorf("after a partition of %s, convergence took %s", cut, took)
			}
			time.Sleep(5 * time.Second)
		}
	})
}

// Records that are published during restarts, partitions and 20% packet loss converge soon after.
func TestChurn(t *testing.T) {
	runJoined(t, 25, func(w *sim) {
		w.lan.loss, w.lan.duplication = 0.2, 0.05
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
		took := w.waitFor(time.Minute, "all nodes converge", func() bool { return w.converged(w.peers...) })
		t.Logf("converged after %s", took)
		if took > 2*exchangeTimeout { // a stream that keeps losing one segment hangs until the exchange times out
			t.Errorf("convergence took too long: %s", took)
		}
	})
}

// Nodes that miss a push are reported as unacknowledged, and catch up when the partition heals.
func TestMissedPushes(t *testing.T) {
	runJoined(t, 10, func(w *sim) {
		w.split(3)
		for e := range 5 {
			if unacked := w.peers[9].attach(e); len(unacked) != 3 {
				t.Errorf("unacknowledged by %v, want the first three", unacked)
			}
		}
		w.lan.heal()
		if took := w.waitFor(5*time.Second, "the partitioned nodes catch up", func() bool { return w.converged(w.peers[9]) }); took > time.Second {
			t.Errorf("convergence took too long: %s", took)
		}
	})
}

// Records that do not fit in one frame are exchanged in several, in both directions.
func TestExchangeSpansSeveralFrames(t *testing.T) {
	runJoined(t, 2, func(w *sim) {
		w.split(1)
		w.peers[0].attach(upTo(3000)...)
		w.peers[1].attach(upTo(3000)...)
		time.Sleep(10 * time.Second)
		w.lan.largestFrame = 0
		w.lan.heal()
		took := w.waitFor(10*time.Second, "both sides converge", func() bool { return w.converged(w.peers...) })
		t.Logf("converged after %s; the largest frame had %d bytes", took, w.lan.largestFrame)
		if took > time.Second || w.lan.largestFrame > maxRecordBytes {
			t.Errorf("it took %s, in frames of up to %d bytes", took, w.lan.largestFrame)
		}
	})
}

// An exchange stops instead of requesting rejected records over and over.
func TestRejectedRecordsEndExchange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 2)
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
		if err := b.exchange(context.Background(), a.Self, exchangeTimeout); overlay.KindOf(err) != overlay.Unavailable {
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
		w := newSim(t, 11)
		defer w.stop()
		w.startStatic()
		p := w.peers[10]
		w.split(10)
		for range 100 {
			if unacked := p.attach(upTo(10)...); len(unacked) != 10 { // too large for one packet
				t.Fatalf("unacknowledged by %v, want all others", unacked)
			}
		}
		w.lan.heal()
		before := w.lan.dials.Load()
		took := w.waitFor(10*time.Second, "all nodes converge", func() bool { return w.converged(p) })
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
		w := newSim(t, 60)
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
			took := w.waitFor(10*time.Second, "the other running node has the record", func() bool { return b.mark(a.Self).Number == a.lastNumber })
			if took > time.Second {
				t.Errorf("with 58 hosts off it took %s", took)
			}
		}
	})
}

// A node stays in the backlog if a partition interrupts the exchange before the records arrive.
func TestInterruptedExchangeIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 2)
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
		if took := w.waitFor(20*time.Second, "the record arrives", func() bool { return w.converged(a) }); took > 1500*time.Millisecond {
			t.Errorf("convergence took too long: %s", took)
		}
	})
}

// Concurrent pushes are merged.
func TestConcurrentPushesAreMerged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 20)
		defer w.stop()
		w.startStatic()
		p := w.peers[0]
		var g sync.WaitGroup
		for e := range 500 {
			r := p.record(e)
			g.Go(func() {
				if unacked := p.publishRecords(100*time.Millisecond, r); len(unacked) > 0 {
					t.Errorf("unacknowledged by %v, want none", unacked)
				}
			})
		}
		g.Wait()
		if !w.converged(p) {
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
		w := newSim(t, 2)
		defer w.stop()
		w.startStatic()
		w.split(1)
		time.AfterFunc(50*time.Millisecond, func() { delegate{w.peers[0].Node}.NotifyLeave(&memberlist.Node{Name: string(w.all[1])}) })
		if unacked := w.peers[0].publishRecords(3*time.Second, w.peers[0].record(0)); len(unacked) > 0 {
			t.Errorf("unacknowledged by %v, want none because the node is dead", unacked)
		}
		time.Sleep(time.Minute)
		w.lan.heal()
		if took := w.waitFor(time.Minute, "the peer has the record", func() bool { return w.converged(w.peers[0]) }); took > time.Second {
			t.Errorf("convergence took too long: %s", took)
		}
	})
}

// A recipient of a push cannot acknowledge it on behalf of another node.
func TestSpoofedAcknowledgement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 3)
		defer w.stop()
		w.startStatic()
		a, spoofer, partitioned := w.peers[0], w.peers[1], w.peers[2]
		w.lan.partition(func(from, to overlay.NodeID) bool { return from == partitioned.Self || to == partitioned.Self })
		time.AfterFunc(10*time.Millisecond, func() {
			a.handlePacket(frame{V: frameVersion, Kind: kindAck, From: partitioned.Self, ID: a.lastPush(spoofer.Self)})
		})
		if unacked := a.attach(0); !slices.Equal(unacked, []overlay.NodeID{partitioned.Self}) {
			t.Errorf("unacknowledged by %v, want the partitioned node", unacked)
		}
		if n := a.Counters()["acknowledgements refused: of nothing that this node has sent to theirs"]; n != 1 {
			t.Errorf("%d acknowledgements were rejected, want 1", n)
		}
	})
}

// A push that is too large for a frame is delivered in parts by exchanges.
func TestPushLargerThanFrame(t *testing.T) {
	runJoined(t, 2, func(w *sim) {
		a, b := w.peers[0], w.peers[1]
		var records []overlay.Signed
		for e := range 800 {
			var r overlay.Record
			if err := a.record(e).Decode(overlay.DomainRecord, &r); err != nil {
				t.Fatal(err)
			}
			r.Labels = map[string]string{"k": strings.Repeat("v", 10_000)}
			records = append(records, mustSign(t, overlay.DomainRecord, keyFor(string(a.Self)), r))
		}
		w.lan.largestFrame = 0
		a.publishRecords(0, records...)
		took := w.waitFor(10*time.Second, "the peer has all records", func() bool { return b.mark(a.Self).Number == 800 })
		if w.lan.largestFrame > maxRecordBytes {
			t.Errorf("converged after %s, with a frame of %d bytes", took, w.lan.largestFrame)
		}
	})
}
