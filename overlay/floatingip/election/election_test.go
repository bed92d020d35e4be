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

// simulation runs a cluster in virtual time. The first nodes are managers.
type simulation struct {
	t          *testing.T
	candidates []*Candidate
	stops      []func()

	mu       sync.Mutex
	random   *rand.Rand
	cluster  *overlay.ClusterState
	voters   map[overlay.NodeID]*Voter
	blocked  map[[2]overlay.NodeID]bool // from, to
	delay    time.Duration              // maximum latency of a message
	requests int
}

func id(i int) overlay.NodeID { return overlay.NodeID(fmt.Sprintf("n%03d", i)) }

func clusterState(nodes, managers int) *overlay.ClusterState {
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

func newSimulation(t *testing.T, seed uint64, nodes int) *simulation {
	sim := &simulation{
		t: t, random: rand.New(rand.NewPCG(seed, 0)), cluster: clusterState(nodes, 3), delay: 5 * time.Millisecond,
		voters: map[overlay.NodeID]*Voter{}, blocked: map[[2]overlay.NodeID]bool{},
	}
	for i := range nodes {
		sim.voters[id(i)] = &Voter{}
		c := NewCandidate(func(_ context.Context, to overlay.NodeID, r Request) (Votes, error) {
			if !sim.deliver(id(i), to) {
				return nil, errors.New("lost")
			}
			sim.mu.Lock()
			sim.requests++
			votes := sim.voters[to].Vote(sim.cluster, id(i), r)
			sim.mu.Unlock()
			if !sim.deliver(to, id(i)) {
				return nil, errors.New("lost")
			}
			return votes, nil
		})
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { _ = c.Run(ctx) })
		t.Cleanup(running.Wait)
		sim.candidates, sim.stops = append(sim.candidates, c), append(sim.stops, func() { cancel(); running.Wait() })
	}
	return sim
}

func (sim *simulation) deliver(from, to overlay.NodeID) bool {
	sim.mu.Lock()
	delay, lost := time.Duration(sim.random.Int64N(int64(sim.delay))), sim.blocked[[2]overlay.NodeID{from, to}]
	sim.mu.Unlock()
	time.Sleep(delay)
	return !lost
}

func (sim *simulation) change(do func()) {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	do()
}

// advance advances time by d, checking that two nodes are never elected at once. It returns the node
// that is elected at the end, or -1.
func (sim *simulation) advance(d time.Duration) (active int) {
	sim.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
		synctest.Wait()
		active = -1
		for i, c := range sim.candidates {
			elected, _ := c.Elected(address)
			if elected && active >= 0 {
				sim.t.Fatalf("nodes %d and %d are both elected", active, i)
			}
			if elected {
				active = i
			}
			c.Bid(sim.cluster, map[netip.Addr]Bid{address: {Candidate: true, Active: elected, WasLastActive: elected}})
		}
	}
	return active
}

func TestAtMostOneActiveNode(t *testing.T) {
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			sim := newSimulation(t, seed, 5)
			for range 150 {
				active := sim.advance(200 * time.Millisecond)
				sim.change(func() {
					switch r := sim.random; r.IntN(12) {
					case 0:
						sim.voters[id(r.IntN(3))], sim.voters[id(r.IntN(3))] = &Voter{}, &Voter{}
					case 1:
						sim.cluster = clusterState(5, 1+r.IntN(5))
					case 2, 3:
						sim.delay = time.Millisecond << r.IntN(10)
					case 4, 5:
						clear(sim.blocked)
					case 6, 7, 8:
						sim.blocked[[2]overlay.NodeID{id(active), id(r.IntN(3))}] = true
					default:
						sim.blocked[[2]overlay.NodeID{id(r.IntN(5)), id(r.IntN(5))}] = true
					}
				})
			}
			sim.change(func() { clear(sim.blocked); sim.delay = time.Millisecond })
			if sim.advance(3*time.Second) < 0 {
				t.Errorf("seed %d: no node was elected after the network recovered", seed)
			}
		})
	}
}

func TestFailoverAfterNodeFailure(t *testing.T) {
	for seed := range uint64(100) {
		synctest.Test(t, func(t *testing.T) {
			sim := newSimulation(t, seed, 5)
			dead := sim.advance(3*time.Second + time.Duration(seed)*10*time.Millisecond)
			sim.change(func() {
				for i := range 5 {
					sim.blocked[[2]overlay.NodeID{id(dead), id(i)}], sim.blocked[[2]overlay.NodeID{id(i), id(dead)}] = true, true
				}
			})
			if next := sim.advance(920 * time.Millisecond); dead < 0 || next < 0 || next == dead {
				t.Errorf("seed %d: node %d is active after node %d failed", seed, next, dead)
			}
		})
	}
}

func TestImmediateFailoverAfterShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := newSimulation(t, 1, 2)
		first := sim.advance(3 * time.Second)
		sim.stops[first]()
		if next := sim.advance(2 * Tick); next != 1-first {
			t.Errorf("node %d is active after node %d stopped", next, first)
		}
	})
}

//heddle:tier bulk
func TestRequestRateInLargeCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := newSimulation(t, 1, 100)
		active := sim.advance(3 * time.Second)
		sim.change(func() { sim.requests = 0 })
		now := sim.advance(4 * time.Second)
		sim.change(func() {
			if each := sim.requests / 4 / 3; active < 0 || now != active || each > 90 {
				t.Errorf("node %d, then node %d is active; each manager gets %d requests per second", active, now, each)
			}
		})
	})
}

func TestVoterRejections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var v Voter
		f := clusterState(3, 1)
		managers := managersOf(f)
		check := func(desc string, node int, number int64, b Bid, want bool) {
			t.Helper()
			if got := v.Vote(f, id(node), Request{number, managers, map[netip.Addr]Bid{address: b}}); got[address].Granted != want {
				t.Errorf("%s: unexpected votes %+v", desc, got)
			}
		}
		candidate, last := Bid{Candidate: true}, Bid{Candidate: true, WasLastActive: true}
		check("just after a start", 0, 1, last, false)
		time.Sleep(Term)
		check("during the last active node's head start", 1, 1, candidate, false)
		check("the last active node", 0, 3, last, true)
		time.Sleep(headStart)
		check("a reordered request that returns the vote", 0, 2, Bid{}, false)
		check("another, within the term", 1, 2, candidate, false)
		time.Sleep(Term)
		check("an unknown node", 7, 1, candidate, false)
		f.Floating[0].NodeLabels = map[string]string{"edge": ""}
		check("without the labels", 1, 3, candidate, false)
		f = clusterState(3, 2)
		check("when the managers have changed", 1, 4, candidate, false)
		time.Sleep(2 * Term)
		check("a node with a different list of managers", 1, 5, candidate, false)
		managers = managersOf(f)
		check("a valid request", 1, 6, candidate, true)
	})
}
