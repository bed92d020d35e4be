//go:build !race

package gossip

import (
	"cmp"
	"context"
	"flag"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

var restarted = flag.Int("restarted", 30, "number of nodes in TestRestartOfAllNodes")

// Whatever the number of simulated nodes, each is charged what a daemon spends among 1,000 nodes and
// 30,000 endpoints, or more.
const (
	firstPlanCost = 9 * time.Second // all of the CPU time of a restart
	planCost      = 50 * time.Millisecond
	timeSlice     = 10 * time.Millisecond // after which Go preempts a plan
)

var busyHostCosts = costs{packet: 25 * time.Microsecond, streamByte: 1, mergeByte: 100, handshake: 2 * time.Millisecond}

const (
	simManagers = 3
	startSpread = 5 * time.Second // between the first and the last start
	// A report is false if its subject has been running for this long.
	falseReportAfter = 3 * time.Second
)

// When all daemons start at once, none reports a running one as down, although all are busy. memberlist
// runs with the daemon's settings. The nodes have saved each other's node records, but no endpoint
// records, which is the worse case.
func TestRestartOfAllNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, *restarted)
		defer w.stop()
		w.lan.cost = busyHostCosts
		begun := time.Now()
		started, owners := w.restartAll()

		falseReports := map[[2]overlay.NodeID]bool{}
		var fetched, joined time.Duration
		// memberlist may take a suspicion's whole timeout to declare a node dead.
		for joined == 0 || fetched == 0 || time.Since(begun) < max(joined, fetched)+30*time.Second {
			time.Sleep(100 * time.Millisecond)
			for _, p := range w.peers {
				for id, since := range p.Suspended() {
					pair := [2]overlay.NodeID{p.Self, id}
					if time.Since(started[id]) > falseReportAfter && !falseReports[pair] {
						falseReports[pair] = true
						t.Logf("%s has suspended %s since %s; that node started at %s",
							p.Self, id, since.Sub(begun), started[id].Sub(begun))
					}
				}
			}

			if fetched == 0 && w.converged(owners...) {
				fetched = time.Since(begun)
			}
			if joined == 0 && !slices.ContainsFunc(w.peers, (*peer).missesMembers) {
				joined = time.Since(begun)
			}
			if time.Since(begun) > 5*time.Minute {
				t.Errorf("the cluster has not settled after %s", time.Since(begun))
				break
			}
		}

		t.Logf("%d nodes: all records after %s, all members after %s, %d exchanges per node, %d false reports",
			len(w.peers), fetched, joined, int(w.lan.dials.Load())/len(w.peers), len(falseReports))
		if len(falseReports) > 0 {
			t.Errorf("%d times, a node reported a running one as down", len(falseReports))
		}
	})
}

func (p *peer) missesMembers() bool {
	p.liveness.mu.Lock()
	defer p.liveness.mu.Unlock()
	return len(p.liveness.members) < len(p.sim.all)-1
}

// restartAll prepares stopped nodes, of which every tenth has an endpoint. It returns when each of them
// will start, and those with endpoints.
func (w *sim) restartAll() (started map[overlay.NodeID]time.Time, owners []*peer) {
	for i, id := range w.all[:simManagers] {
		w.trust.Nodes[id] = overlay.Node{ID: id, Gossip: gossipAddrOf(i), Role: overlay.Manager}
	}

	saved := map[overlay.NodeID]nodeEntry{}
	for i, id := range w.all {
		w.make(i)
		signed := w.nodeRecord(i)
		record, _, err := w.trust.CheckNode(signed)
		if err != nil {
			w.t.Fatal(err)
		}
		saved[id] = nodeEntry{signed, record}
	}
	clear(w.lan.hosts) // their ports are closed

	started = map[overlay.NodeID]time.Time{}
	for i, p := range w.peers {
		maps.Copy(p.directory.nodes, saved) // without verifying each record once for every node
		for id, entry := range saved {
			p.addresses.changeAddress(id, netip.Addr{}, entry.record.DataPath())
		}
		p.SetParticipants(map[overlay.NetworkID][]overlay.NodeID{blue: w.all}, w.all[:simManagers])
		if i%10 == 0 {
			p.store(0)
			owners = append(owners, p)
		}

		delay := rand.N(startSpread)
		started[p.Self] = time.Now().Add(delay)
		ctx, cancel := context.WithCancel(context.Background())
		var running sync.WaitGroup
		running.Go(func() {
			time.Sleep(delay)
			p.runLikeDaemon(ctx)
		})
		p.stop = func() { cancel(); running.Wait() }
	}
	return started, owners
}

// runLikeDaemon opens the node's port, and runs the daemon's tasks that concern gossip.
func (p *peer) runLikeDaemon(ctx context.Context) {
	p.host.lan.mu.Lock()
	p.host.lan.hosts[hostPort(p.host.at)] = p.host
	p.host.lan.mu.Unlock()
	if err := p.start(p.memberlistConfig()); err != nil {
		p.sim.t.Error(err)
		return
	}
	p.membership.update()

	var tasks sync.WaitGroup
	tasks.Go(func() { _ = p.Run(ctx) })
	tasks.Go(func() { p.plan(ctx) })
	tasks.Go(func() { p.fetch(ctx) })
	tasks.Go(func() { p.seek(ctx) })
	tasks.Wait()
}

// plan applies changes, and charges the node's core for that.
func (p *peer) plan(ctx context.Context) {
	for cost := firstPlanCost; ; cost = planCost {
		revision := p.Revision()
		for range cost / timeSlice {
			time.Sleep(p.host.work(timeSlice, 0, 0))
			p.host.yield()
		}
		p.Applied(revision)

		select {
		case <-ctx.Done():
			return
		case <-p.Changed():
		}
	}
}

// yield leaves the core to other work until there is none, or for a time slice. Like a real goroutine, one
// that has waited for the core then handles its whole queue, and not only one packet.
func (h *host) yield() {
	for end := time.Now().Add(timeSlice); time.Now().Before(end); {
		time.Sleep(time.Microsecond)
		h.mu.Lock()
		busy := time.Until(h.busyUntil)
		h.mu.Unlock()
		if busy <= 0 {
			return
		}
		time.Sleep(busy)
	}
}

// fetch repeats Sync until it succeeds, as the agent does.
func (p *peer) fetch(ctx context.Context) {
	for {
		attempt, cancel := context.WithTimeout(ctx, 2*time.Second)
		err := p.Sync(attempt, blue, p.lease)
		cancel()
		if err == nil || !sleep(ctx, time.Second) {
			return
		}
	}
}

// seek contacts missing members, as the daemon's peerKeeper does.
func (p *peer) seek(ctx context.Context) {
	all := p.sim.all
	isManager := slices.Contains(all[:simManagers], p.Self)
	interval := min(time.Duration(len(all))*50*time.Millisecond, 10*time.Second)
	for {
		missing := slices.DeleteFunc(slices.Clone(all), func(id overlay.NodeID) bool { return id == p.Self || p.IsMember(id) })
		isIsolated := len(missing) == len(all)-1
		rand.Shuffle(len(missing), func(i, j int) { missing[i], missing[j] = missing[j], missing[i] })
		if isIsolated {
			nodes := p.Trust().Nodes
			slices.SortStableFunc(missing, func(a, b overlay.NodeID) int { return cmp.Compare(nodes[a].Role, nodes[b].Role) }) // managers first
		}

		for _, id := range missing {
			if p.JoinNode(ctx, id, []netip.AddrPort{p.gossipAddress(id)}) == nil || !isIsolated {
				break
			}
		}

		pause := time.Second
		if !isIsolated && !isManager {
			pause = max(pause, interval/2+rand.N(interval))
		}
		if !sleep(ctx, pause) {
			return
		}
	}
}
