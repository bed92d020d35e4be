// Package agent owns one node's view: its own endpoints, the facts that the managers have agreed on
// and the records of other nodes. It is one thing because one loop keeps all of that, plans from it
// and hands the plan to the datapath.
//
// Each part decides by itself, and holds what it needs for that; the loop applies it:
//
//   - admission: the rules by which a workload may be attached
//   - leases: the addresses that this node holds, which one a workload gets, what goes back
//   - records: what this node says of its endpoints, and under which number
//   - probes: whether workloads are healthy, and what they live by is there
//   - ports: at which ports of the host workloads are published
//   - allowed: who has an address that several workloads are allowed
//   - disputes: who had a MAC or a WireGuard key first
package agent

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/conflicts"
	"github.com/heddle-net/heddle/overlay/agent/ports"
	"github.com/heddle-net/heddle/overlay/agent/probes"
	"github.com/heddle-net/heddle/overlay/agent/records"
	"github.com/heddle-net/heddle/overlay/agent/sharedip"
)

// Agent is one node's agent. Its methods may be called from any goroutine: what the node knows, the
// state, they see by do alone.
type Agent struct {
	*loop
	run      func(context.Context) // the loop, which owns the state
	leases   leaseClient
	records  recordPublisher
	links    pluginLinks
	listener *sharedip.Listener
}

// loop runs what others want to see or change of the state.
type loop struct {
	*common
	calls   chan func(*state)
	stopped chan struct{}
	tasks   sync.WaitGroup // what Run must see end before it returns
}

// common is what both the loop and others use. Nothing of it changes once Run has begun.
type common struct {
	Config
	life    context.Context // of the loop, for what is started in it
	plans   wake.Signal     // planned has changed
	renamed wake.Signal     // table has changed

	health    *probes.Health
	processes *probes.Processes
}

// state is what the node knows: its own endpoints, and the networks in which it takes part. Its
// methods run in the loop, one at a time, and wait for nobody.
type state struct {
	*common
	agent     *Agent // for later alone
	endpoints endpoints
	networks  map[overlay.NetworkID]*network
	removed   bool // this node was removed from its cluster
	planner   planner
}

// New loads what the node had before. It starts nothing.
func New(c Config) (*Agent, error) {
	saved, err := c.Store.Load()
	if err != nil {
		return nil, err
	}
	l := &loop{
		common: &common{Config: c, plans: wake.New(), renamed: wake.New()},
		calls:  make(chan func(*state)), stopped: make(chan struct{}),
	}
	a := &Agent{
		loop: l, leases: leaseClient{loop: l}, records: recordPublisher{l},
		links: pluginLinks{l},
	}
	a.health = &probes.Health{Probe: c.Workloads.Probe, Changed: a.healthChanged}
	a.processes = &probes.Processes{Ended: c.Processes.Ended, Gone: a.processEnded, Log: c.Log}
	a.listener = sharedip.New(sharedip.Listener{
		Wanted: func(ctx context.Context) (at sharedip.Wanted, err error) {
			err = a.do(ctx, func(st *state) { at = st.listenAt() })
			return at, err
		},
		Listen: c.Datapath.Listen, Heard: a.takeOver, Log: c.Log,
	})
	a.run = newState(a, saved).run
	return a, nil
}

func newState(a *Agent, saved Saved) *state {
	st := &state{
		common: a.common, agent: a,
		endpoints: endpoints{}, networks: map[overlay.NetworkID]*network{},
		planner: planner{
			listening: ports.Listening{},
			disputes:  conflicts.NewReport(a.Self, &overlay.Facts{}),
		},
	}
	for _, row := range saved.Endpoints {
		e := &endpoint{Row: row, state: overlay.EndpointReady}
		if row.Lost != 0 {
			e.state = overlay.EndpointLost
		}
		st.endpoints[row.ID] = e
	}
	said := map[overlay.NetworkID][]records.Statement{}
	for id := range saved.Counters {
		said[id] = nil // no record may be left
	}
	for _, s := range saved.Records {
		said[s.Network] = append(said[s.Network], s)
	}
	for id, all := range said {
		n := st.network(id)
		n.records = records.Load(id, saved.Counters[id], all)
		for _, s := range n.records.All() {
			n.held.MarkReleased(s.Released)
		}
	}
	for _, g := range saved.Networks {
		st.updateNetwork(g).saved = g.Revision
	}
	for id, runs := range saved.Released {
		st.network(id).held.SetReleased(runs)
	}
	st.adoptOwnNetworks()
	return st
}

// Run owns the view until ctx ends. It leaves the kernel as it is.
func (a *Agent) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer a.tasks.Wait()
	defer a.health.Wait()
	defer a.processes.Wait()
	defer close(a.stopped)
	defer cancel()
	a.life = ctx
	for _, task := range []func(context.Context){
		a.confirmApplied, a.tidyLeases, a.watchNamespaces, a.followResolver, a.links.repair,
		a.watchListening, a.listener.Run,
	} {
		a.background(func() { task(ctx) })
	}
	a.run(ctx)
	return nil
}

// run is the loop.
func (st *state) run(ctx context.Context) {
	st.restateRecords()
	st.markLostAfterReboot()
	st.resumeLeaving()
	st.applyFacts()
	st.updateAllHealthChecks()
	if bound, err := st.Datapath.Bound(); err == nil {
		st.planner.listening.Look(time.Now(), bound, true)
	}
	st.replan()
	for {
		select {
		case <-ctx.Done():
			return
		case <-st.Facts.Changed():
			st.applyFacts()
			st.updateAllHealthChecks()
			st.replan()
		case <-st.Peers.Changed():
			st.startNewIncarnations()
			st.replan()
		case <-st.Tunnels.Changed():
			st.replan()
		case call := <-st.agent.calls:
			call(st)
		}
	}
}

// do runs f in the loop and waits for it. f must not keep the state.
func (l *loop) do(ctx context.Context, f func(*state)) error {
	done := make(chan struct{})
	select {
	case l.calls <- func(st *state) { defer close(done); f(st) }:
		<-done
		return nil
	case <-l.stopped:
		return overlay.Errorf(overlay.Unavailable,
			"the daemon is stopping; try again when it is up")
	case <-ctx.Done():
		return overlay.Errorf(overlay.Unavailable, "gave up: %w", ctx.Err())
	}
}

// background runs f beside the loop; Run waits for its end.
func (l *loop) background(f func()) {
	l.tasks.Go(f)
}

// save makes a change durable. Not in the loop.
func (l *loop) save(c Change) error {
	if err := l.Store.Save(c); err != nil || len(c.Delete) == 0 {
		return err
	}
	return l.do(context.Background(), func(st *state) {
		if n := st.networks[c.Network]; n != nil {
			n.undeleted = slices.DeleteFunc(n.undeleted, func(id overlay.EndpointID) bool {
				return slices.Contains(c.Delete, id)
			})
		}
	})
}

// every runs f again and again until ctx ends.
func every(ctx context.Context, d time.Duration, f func()) {
	tick := time.NewTicker(d)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			f()
		}
	}
}

// pause returns after a while, or when ctx ends.
func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// later runs f beside the loop, for what takes time.
func (st *state) later(f func(*Agent)) {
	st.agent.background(func() { f(st.agent) })
}
