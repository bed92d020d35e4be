package election

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

var address = netip.MustParseAddr("192.0.2.50")

// world simulates a cluster in virtual time. The first nodes are managers.
type world struct {
	t          *testing.T
	candidates []*Candidate
	stops      []func()

	mu       sync.Mutex
	random   *rand.Rand
	facts    *overlay.ClusterState
	voters   map[overlay.NodeID]*Voter
	cut      map[[2]overlay.NodeID]bool // from, to
	delay    time.Duration              // maximum latency of a message
	requests int
}

func id(i int) overlay.NodeID { return overlay.NodeID(fmt.Sprintf("n%03d", i)) }

func factsOf(nodes, managers int) *overlay.ClusterState {
	f := &overlay.ClusterState{Nodes: map[overlay.NodeID]overlay.Node{}, Floating: []overlay.FloatingAddress{{Address: address}}}
	for i := range nodes {
		n := overlay.Node{ID: id(i), Name: string(id(i)), Role: overlay.Worker}
		if i < managers {
			n.Role = overlay.Manager
		}
		f.Nodes[n.ID] = n
	}
	return f
}

func newWorld(t *testing.T, seed uint64, nodes int) *world {
	w := &world{
		t: t, random: rand.New(rand.NewPCG(seed, 0)), facts: factsOf(nodes, 3), delay: 5 * time.Millisecond,
		voters: map[overlay.NodeID]*Voter{}, cut: map[[2]overlay.NodeID]bool{},
	}
	for i := range nodes {
		w.voters[id(i)] = &Voter{}
		c := NewCandidate(func(_ context.Context, to overlay.NodeID, r Request) (Votes, error) {
			if !w.travel(id(i), to) {
				return nil, errors.New("lost")
			}
			w.mu.Lock()
			w.requests++
			votes := w.voters[to].Vote(w.facts, id(i), r)
			w.mu.Unlock()
			if !w.travel(to, id(i)) {
				return nil, errors.New("lost")
			}
			return votes, nil
		})
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { _ = c.Run(ctx) })
		t.Cleanup(running.Wait)
		w.candidates, w.stops = append(w.candidates, c), append(w.stops, func() { cancel(); running.Wait() })
	}
	return w
}

func (w *world) travel(from, to overlay.NodeID) bool {
	w.mu.Lock()
	delay, lost := time.Duration(w.random.Int64N(int64(w.delay))), w.cut[[2]overlay.NodeID{from, to}]
	w.mu.Unlock()
	time.Sleep(delay)
	return !lost
}

func (w *world) change(do func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	do()
}

// pass advances time by d, checking that two nodes are never elected at once. It returns the node
// that is elected at the end, or -1.
func (w *world) pass(d time.Duration) (holder int) {
	w.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
		synctest.Wait()
		holder = -1
		for i, c := range w.candidates {
			is, _ := c.Elected(address)
			if is && holder >= 0 {
				w.t.Fatalf("nodes %d and %d are both elected", holder, i)
			}
			if is {
				holder = i
			}
			c.Bid(w.facts, map[netip.Addr]Bid{address: {Stands: true, Holds: is, Last: is}})
		}
	}
	return holder
}

func TestAtMostOneActiveNode(t *testing.T) {
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, seed, 5)
			for range 150 {
				holder := w.pass(200 * time.Millisecond)
				w.change(func() {
					switch r := w.random; r.IntN(12) {
					case 0:
						w.voters[id(r.IntN(3))], w.voters[id(r.IntN(3))] = &Voter{}, &Voter{}
					case 1:
						w.facts = factsOf(5, 1+r.IntN(5))
					case 2, 3:
						w.delay = time.Millisecond << r.IntN(10)
					case 4, 5:
						clear(w.cut)
					case 6, 7, 8:
						w.cut[[2]overlay.NodeID{id(holder), id(r.IntN(3))}] = true
					default:
						w.cut[[2]overlay.NodeID{id(r.IntN(5)), id(r.IntN(5))}] = true
					}
				})
			}
			w.change(func() { clear(w.cut); w.delay = time.Millisecond })
			if w.pass(3*time.Second) < 0 {
				t.Errorf("seed %d: no node was elected after the network recovered", seed)
			}
		})
	}
}

func TestFailoverAfterNodeFailure(t *testing.T) {
	for seed := range uint64(100) {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, seed, 5)
			dead := w.pass(3*time.Second + time.Duration(seed)*10*time.Millisecond)
			w.change(func() {
				for i := range 5 {
					w.cut[[2]overlay.NodeID{id(dead), id(i)}], w.cut[[2]overlay.NodeID{id(i), id(dead)}] = true, true
				}
			})
			if next := w.pass(920 * time.Millisecond); dead < 0 || next < 0 || next == dead {
				t.Errorf("seed %d: node %d is active after node %d failed", seed, next, dead)
			}
		})
	}
}

func TestImmediateFailoverAfterShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, 2)
		first := w.pass(3 * time.Second)
		w.stops[first]()
		if next := w.pass(2 * Tick); next != 1-first {
			t.Errorf("node %d is active after node %d stopped", next, first)
		}
	})
}

func TestRequestRateInLargeCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, 100)
		holder := w.pass(3 * time.Second)
		w.change(func() { w.requests = 0 })
		now := w.pass(4 * time.Second)
		w.change(func() {
			if each := w.requests / 4 / 3; holder < 0 || now != holder || each > 90 {
				t.Errorf("node %d, then node %d is active; each manager gets %d requests per second", holder, now, each)
			}
		})
	})
}

func TestVoterRejections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var v Voter
		f := factsOf(3, 1)
		managers := managersOf(f)
		check := func(what string, node int, number int64, b Bid, want bool) {
			t.Helper()
			if got := v.Vote(f, id(node), Request{number, managers, map[netip.Addr]Bid{address: b}}); got[address].Given != want {
				t.Errorf("%s: %+v", what, got)
			}
		}
		stands, last := Bid{Stands: true}, Bid{Stands: true, Last: true}
		check("just after a start", 0, 1, last, false)
		time.Sleep(Term)
		check("during the last active node's head start", 1, 1, stands, false)
		check("the last active node", 0, 3, last, true)
		time.Sleep(headStart)
		check("a reordered request that returns the vote", 0, 2, Bid{}, false)
		check("another, within the term", 1, 2, stands, false)
		time.Sleep(Term)
		check("an unknown node", 7, 1, stands, false)
		f.Floating[0].NodeLabels = map[string]string{"edge": ""}
		check("without the labels", 1, 3, stands, false)
		f = factsOf(3, 2)
		check("when the managers have changed", 1, 4, stands, false)
		time.Sleep(2 * Term)
		check("a node with a different list of managers", 1, 5, stands, false)
		managers = managersOf(f)
		check("a valid request", 1, 6, stands, true)
	})
}
