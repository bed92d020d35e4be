// Package agent manages the endpoints of one node. A single event loop owns the local endpoints,
// the node's view of the cluster state and the records of other nodes. It computes the desired
// kernel state from them and passes it to the datapath.
//
// The decisions are made in subpackages, and the loop applies them:
//
//   - admission checks whether a workload may be attached.
//   - leases allocates addresses from the node's lease and selects idle ones to release.
//   - records signs and numbers the node's endpoint records.
//   - probes runs health checks and watches processes and namespaces.
//   - observer follows the interfaces and routes of workloads.
//   - ports allocates published ports.
//   - sharedip tracks which workload currently owns a shared address.
//   - conflicts resolves duplicate MAC addresses and WireGuard keys.
//
// Package store saves the node's state, and package localnet manages node-local networks.
package agent

import (
	"context"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/conflicts"
	"github.com/heddle-net/heddle/overlay/agent/observer"
	"github.com/heddle-net/heddle/overlay/agent/ports"
	"github.com/heddle-net/heddle/overlay/agent/probes"
	"github.com/heddle-net/heddle/overlay/agent/records"
	"github.com/heddle-net/heddle/overlay/agent/sharedip"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// Agent manages the endpoints of one node. Its methods are safe for concurrent use, because they
// access the loop's state only through do.
type Agent struct {
	*loop
	run      func(context.Context) // the event loop, which owns the state
	leases   leaseClient
	records  recordPublisher
	links    pluginLinks
	listener *sharedip.Listener
}

// common holds the dependencies that are used both inside and outside the loop. It is read-only
// once Run has started.
type common struct {
	Config
	runCtx       context.Context // canceled when the loop stops
	planChanged  wake.Signal     // signals a change of planner.latest
	tableChanged wake.Signal     // signals a change of planner.table
	replanned    broadcast       // resumes the polls that had nothing to check
	tableSet     broadcast       // resumes the DNS queries that are held
	newestGrant  newestGrant

	routingChanged wake.Signal // signals a new reading of an observer
	drainLeased    wake.Signal // wakes endAbandonedDrains

	resumed chan struct{} // see Agent.Resumed

	health    *probes.Health
	processes *probes.Processes
}

// state holds the node's endpoints and the networks that it participates in. Its methods run only
// in the loop and must not block.
type state struct {
	*common
	agent     *Agent // used only by spawn
	endpoints endpoints
	observed  observations
	observers map[datapath.NS]*observer.Observer
	networks  map[overlay.NetworkID]*network
	outages   map[overlay.NetworkID]*outages
	removed   bool // this node was removed from its cluster
	planner   planner
	awaited   []awaitedContainer
	unplugged []unpluggedContainer
	former    formerWorkloads
	detached  map[detachedKey]context.CancelFunc // see watchDetached

	networksFrom *overlay.ClusterState // the state that networks was last updated from
}

// New returns an agent with the state loaded from c.Store. It starts no goroutines.
func New(c Config) (*Agent, error) {
	saved, err := c.Store.Load()
	if err != nil {
		return nil, err
	}

	l := &loop{
		common:  &common{Config: c, planChanged: wake.New(), tableChanged: wake.New(), routingChanged: wake.New(), drainLeased: wake.New()},
		calls:   make(chan func(*state)),
		stopped: make(chan struct{}),
	}
	a := &Agent{
		loop:    l,
		leases:  leaseClient{loop: l},
		records: recordPublisher{loop: l},
		links:   pluginLinks{loop: l},
	}

	a.resumed = make(chan struct{})
	a.health = &probes.Health{Probe: c.Workloads.Probe, Changed: a.healthChanged, Log: c.Log}
	a.processes = &probes.Processes{Ended: c.Processes.Ended, OnExit: a.processEnded, Log: c.Log}
	a.listener = sharedip.New(sharedip.Listener{
		Points:   a.listenPoints,
		Changed:  a.replanned.next,
		Listen:   c.Datapath.Listen,
		Handle:   a.applyAnnouncements,
		Announce: c.Datapath.Announce,
		Log:      c.Log,
	})
	a.run = newState(a, saved).run
	return a, nil
}

// newState returns the loop's state as it was last saved.
func newState(a *Agent, saved Saved) *state {
	st := &state{
		common:    a.common,
		agent:     a,
		endpoints: endpoints{},
		observed:  observations{},
		observers: map[datapath.NS]*observer.Observer{},
		networks:  map[overlay.NetworkID]*network{},
		outages:   map[overlay.NetworkID]*outages{},
		detached:  map[detachedKey]context.CancelFunc{},
		planner: planner{
			listening: ports.Listening{},
			conflicts: conflicts.NewReport(a.Self, &overlay.ClusterState{}),
		},
	}

	for _, row := range saved.Endpoints {
		e := &endpoint{Row: row, state: overlay.EndpointReady}
		if row.LostAt != 0 {
			e.state = overlay.EndpointLost
		}
		if row.Lifecycle == (health.Lifecycle{}) { // the row may be from an older build
			e.CheckedHealth = health.Actual(row.Health)
		}
		st.endpoints[row.ID] = e
	}
	st.loadRecords(saved)

	for _, grant := range saved.Networks {
		n := st.updateNetwork(grant)
		n.savedRevision = grant.Revision
	}
	for id, ranges := range saved.Released {
		st.network(id).addrs.SetReleased(ranges)
	}
	st.adoptLocalNetworks()
	st.networksFrom = st.Cluster.State()
	return st
}

// loadRecords restores this node's records in each network.
func (st *state) loadRecords(saved Saved) {
	byNetwork := map[overlay.NetworkID][]records.Statement{}
	for id := range saved.Counters {
		byNetwork[id] = nil // a network can have a counter but no records
	}
	for _, s := range saved.Records {
		byNetwork[s.Network] = append(byNetwork[s.Network], s)
	}

	for id, statements := range byNetwork {
		n := st.network(id)
		n.records = records.Load(id, saved.Counters[id], statements)
		for _, s := range n.records.All() {
			n.addrs.MarkReleased(s.Released)
			st.former.add(s.Workload)
		}
	}
}

// Run runs the event loop until ctx is done. It leaves the kernel's configuration in place.
func (a *Agent) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer a.tasks.Wait()
	defer a.health.Wait()
	defer a.processes.Wait()
	defer close(a.stopped)
	a.runCtx = ctx
	stopResets := a.resetSevered(ctx)
	defer func() {
		cancel()
		stopResets()
	}()

	tasks := []func(context.Context){
		a.confirmApplied,
		a.maintainLeases,
		a.watchNamespaces,
		a.syncResolver,
		a.links.repair,
		a.watchHostListeners,
		a.listener.Run,
		a.endAbandonedDrains,
	}
	for _, task := range tasks {
		a.background(func() { task(ctx) })
	}

	a.run(ctx)
	return nil
}

// Resumed returns a channel that is closed when the datapath has finished its pass for the first plan. Until then,
// Config.Cluster should keep the state that the previous daemon has saved. The agent and the datapath find
// the connections to reset by comparing one plan with the next, so they must first see what that daemon has set up.
func (a *Agent) Resumed() <-chan struct{} { return a.resumed }

// start resumes the work of the previous daemon and makes the first plan.
func (st *state) start(ctx context.Context) {
	inherited := st.networksFrom
	st.rememberPeers(inherited)
	st.republishRecords()
	st.markLostAfterReboot()
	st.resumeObservers()
	st.resumeDrains()
	st.resumeStops()

	st.applyClusterState()
	for _, n := range st.networks {
		n.fetch.inherited = inherited
	}
	st.awaitUnsavedRecords(ctx)

	st.upgradeVMRecords()
	st.upgradeHostRecords()
	st.bindStoredPorts()
	st.updateAllHealthChecks()

	gen := st.replan()
	st.spawn(func(a *Agent) {
		_ = a.Datapath.Wait(ctx, gen) // failed objects are reported to their owners
		close(a.resumed)
	})
}

// run is the event loop.
func (st *state) run(ctx context.Context) {
	st.start(ctx)
	defer st.closeObservers()

	for {
		select {
		case <-ctx.Done():
			return
		case <-st.Cluster.Changed():
			st.applyClusterState()
			st.updateAllHealthChecks()
			if st.Postpone == nil || !st.Postpone() {
				st.replan()
			}
		case <-st.Peers.Changed():
			st.startNewIncarnations()
			st.replan()
		case <-st.Tunnels.Changed():
			st.replan()
		case <-st.impairedChanged():
			st.replan()
		case <-st.routingChanged:
			st.replan()
		case call := <-st.agent.calls:
			call(st)
		}
	}
}

func (c *common) newEndpointID() overlay.EndpointID {
	return overlay.NewID[overlay.EndpointID](randomBytes[[16]byte](c.Random))
}

func (c *common) newMAC() overlay.MAC {
	return overlay.MACFrom(randomBytes[[6]byte](c.Random))
}

// randomBytes returns an array with the bytes that fill generates.
func randomBytes[T [6]byte | [16]byte](fill func([]byte)) (b T) {
	s := make([]byte, len(b))
	fill(s)
	for i := range s {
		b[i] = s[i]
	}
	return b
}
