//go:build linux

package daemon

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/cluster/control"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/probe"
	"github.com/heddle-net/heddle/gossip"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
	"github.com/heddle-net/heddle/overlay/agent/store"
	"github.com/heddle-net/heddle/overlay/agent/wgkeys"
	"github.com/heddle-net/heddle/overlay/floatingip"
	"github.com/heddle-net/heddle/overlay/paths"
)

// member holds the components that run while the node is in a cluster. They are built in field
// order, each from the earlier ones, and stopped in reverse order.
type member struct {
	core       *core
	membership *membership
	log        *slog.Logger
	addrs      store.Addresses
	nated      bool // as of build; see watchNAT
	cred       *pki.Credentials
	port       *control.Port
	paths      *paths.Paths
	client     *rpc.Client
	peers      *rpc.NodeClient // client for queries to other nodes
	events     *clusterEvents
	role       *role
	watcher    atomic.Pointer[rpc.Watcher] // atomic because TLS handshakes may read it before it is set
	gossip     atomic.Pointer[gossip.Node] // atomic because the manager may read it before it is set
	tunnels    *wgkeys.Rotator
	agent      *agent.Agent
	rpcAgent   atomic.Pointer[agent.Agent] // the agent, for RPCs that may arrive before it is set

	floating *floatingip.Keeper
	record   *nodeRecord
	drained  drainClock
	tasks    tasks

	history      serviceHistory
	blockedPaths blockedPaths

	trustCache  atomic.Pointer[trustCache]
	gossipKeyMu sync.Mutex // serializes gossip key changes
	certMu      sync.Mutex // serializes certificate renewals
}

// trustCache is a Trust and the cluster state from which it was derived.
type trustCache struct {
	state *overlay.ClusterState
	trust overlay.Trust
}

// openMember creates a member and opens its control port. It does not start any tasks.
func (ms *membership) openMember(
	id pki.Identity, addrs store.Addresses, managers []rpc.Manager,
) (m *member, err error) {
	m = &member{
		core:       ms.core,
		membership: ms,
		log:        ms.core.log,
		addrs:      addrs,
		tasks:      tasks{failed: ms.core.fail},
	}
	m.role = &role{m: m}
	m.blockedPaths.changed = wake.New()
	m.loadHistory()
	m.record = newNodeRecord(m)
	if m.cred, err = pki.NewCredentials(id, m.revocationCheck(), time.Now); err != nil {
		return nil, err
	}

	m.port, err = control.Listen(netip.AddrPortFrom(addrs.Listen, ms.core.cfg.ControlPort), m.cred, ms.core.log)
	if err != nil {
		return nil, err
	}
	m.tasks.atStop(func() { _ = m.port.Close() })

	m.paths = m.newPaths()
	m.tasks.atStop(m.paths.Close)

	m.client = rpc.NewClient(id.Node, m.cred, managers)
	m.client.Latency = m.latency()
	m.client.Where = m.gossipedControlAddr
	m.client.Dial = m.paths.Dial
	m.client.IsLeader = m.role.isLeader
	m.tasks.atStop(m.client.Close)
	m.peers = m.newNodeClient()
	m.tasks.atStop(m.peers.Close)

	m.events = newClusterEvents(m)
	m.tasks.atStop(m.events.gatherer.Close)
	return m, nil
}

// revocationCheck returns a function that reports whether a certificate is revoked. Besides the
// cluster state it checks gossiped removals, because a removed manager does not relay its own
// removal.
func (m *member) revocationCheck() func(pki.Subject) bool {
	lacksRevision := func(revision uint64) bool { return m.watcher.Load().Lacks(revision) }
	revokedByState := pki.RevokedBy(m.state, lacksRevision)
	return func(s pki.Subject) bool {
		g := m.gossip.Load()
		return (g != nil && g.Removed(s.Node)) || revokedByState(s)
	}
}

// build creates the components that depend on the cluster state. It uses initial, or the saved state
// if initial is nil.
func (m *member) build(initial *overlay.ClusterState) error {
	id := m.cred.Identity()
	watcher, err := rpc.NewWatcher(rpc.WatcherConfig{
		Self:   id.Node,
		Client: m.client,
		Store:  m.core.store,
		First:  initial,
		Log:    m.log,
		Granted: func() rpc.History { // the watcher runs only once there is an agent
			revision, digest := m.agent.NewestGrant()
			return rpc.History{Entry: revision, Digest: digest}
		},
	})
	if err != nil {
		return err
	}
	m.nated = watcher.ClusterState().Nodes[id.Node].NATed()
	m.watcher.Store(watcher)
	state := m.state()

	g, err := m.openGossip(state)
	if err != nil {
		return err
	}

	m.tunnels, err = wgkeys.Open(wgkeys.Config{
		Kernel:    m.core.kernel,
		Store:     m.core.store,
		Ports:     m.core.cfg.WireGuardPorts(),
		Log:       m.log,
		Nodes:     g.Nodes,
		Announce:  m.record.refresh,
		ClockLead: m.clockLead,
		IsUp:      g.IsMember,
	})
	if err != nil {
		return err
	}

	if err := m.restoreGossip(g, state); err != nil {
		return err
	}
	if err := m.record.refresh(); err != nil {
		return err
	}

	if standalone := m.membership.currentStandalone(); standalone != nil {
		standalone.stop() // the new agent loads its state from the store
	}
	return m.buildAgent(id, state.Nodes[id.Node].Name, g)
}

// openGossip creates the member's gossip node.
func (m *member) openGossip(state *overlay.ClusterState) (*gossip.Node, error) {
	g, err := gossip.New(gossip.Config{
		Self:      m.nodeID(),
		Label:     state.Cluster,
		Keys:      state.GossipKeys,
		Bind:      netip.AddrPortFrom(m.addrs.Listen, m.core.cfg.GossipPort),
		Advertise: m.advertised(m.core.cfg.GossipPort),
		Server:    m.cred.PeerServer,
		Client:    m.cred.PeerClient,
		Peer:      pki.Peer,
		Trust:     m.trust,
		Paths:     m.paths,
		Admits:    m.admits,
		Journal:   m.core.journalFile(),
		Hello:     m.core.hello(),
		Log:       m.log,

		CannotProbe: func() bool { return probe.ConntrackIsFull(datapath.NS{}) },
	})
	if err != nil {
		return nil, err
	}

	m.gossip.Store(g)
	m.tasks.atStop(func() { _ = g.Close() }) // in case it is never started
	return g, nil
}

// restoreGossip loads the node records and routes that were saved before a restart.
func (m *member) restoreGossip(g *gossip.Node, state *overlay.ClusterState) error {
	stored, err := m.core.store.LoadNodes()
	if err != nil {
		return err
	}
	saved := newestNodes(stored, g.TakeJournaledNodes(), m.trust())
	own := saved[m.nodeID()].Record
	delete(saved, m.nodeID())
	g.RestoreRemovals(slices.Collect(maps.Values(state.Removals)))
	g.AddNodes(orderSavedNodes(saved, state.Nodes))
	m.record.restorePathMTU(own)
	m.record.restoreGatewayTerms(own)

	routes, err := m.core.store.LoadRoutes(m.addrs.Local())
	if err != nil {
		return err
	}
	m.paths.Restore(routes)

	m.record.resume(own)
	return nil
}

// buildAgent creates the member's agent and its floating IPs.
func (m *member) buildAgent(id pki.Identity, name string, g *gossip.Node) error {
	cfg, err := m.core.agentConfig(id, name)
	if err != nil {
		return err
	}
	if cfg.Devices, err = deviceHub(id.Key, m.core.cfg.DevicePort); err != nil {
		return err
	}
	cfg.Datapath = m.datapath()
	cfg.Underlay = m.addrs.Underlay
	cfg.Tunnels = m.tunnels
	cfg.Paths = m.paths.Tunnels
	cfg.Prober = m.paths
	cfg.Cluster = localnet.StateSource{Networks: m.core.localNets, Cluster: m.state}
	cfg.Control = localnet.Control{Networks: m.core.localNets, Cluster: managerControl{m}}
	cfg.Peers = localnet.Peers{Peers: g, Local: m.core.localNets}
	cfg.Postpone = g.Postpone

	m.floating = m.newFloating()
	m.agent, err = agent.New(cfg)
	m.rpcAgent.Store(m.agent)
	return err
}

// serveControl starts the control port and the role that serves it. manager is an already open
// manager, or nil.
func (m *member) serveControl(manager *cluster.Manager) {
	if manager == nil {
		manager = m.recoverFromRollback()
	}
	m.role.become(m.cred.Subject().Role, manager) // use the certificate's role until there is cluster state
	m.tasks.start("control port", m.port.Run)
	m.tasks.atStop(m.role.stop)
}

// run starts the components that build created. If one of them fails, the daemon exits and its
// supervisor restarts it.
func (m *member) run() {
	m.tasks.start("cluster state", m.runWatcher)
	m.tasks.start("gossip", m.runGossip)
	m.tasks.start("agent", m.agent.Run)
	m.tasks.start("WireGuard keys", m.tunnels.Run)
	m.tasks.start("state changes", m.watchState)
	m.tasks.start("events", (&reporter{m: m}).run)
	m.tasks.start("peer reconnection", newPeerKeeper(m).run)
	m.tasks.start("blocked paths", m.followBlockedPaths)
	m.tasks.start("epoch", m.watchEpoch)
	m.tasks.start("certificate", m.renewLoop)
	m.tasks.start("address", m.register)
	m.tasks.start("port probes", m.seekReachability)
	m.tasks.start("reachability", m.watchNAT)
	m.tasks.start("node record", m.record.reassert)
	m.tasks.start("path MTU", m.record.followPathMTU)
	m.tasks.start("floating IP election", m.floating.Candidate.Run)
	m.tasks.start("floating IPs", m.floating.Run)
	m.tasks.start("egress gateway", m.record.followGatewayTerms)

	m.role.sync(context.Background())
}

// runWatcher follows the managers once the agent has applied the saved cluster state. What has changed while the
// daemon was stopped then takes effect like any other change.
func (m *member) runWatcher(ctx context.Context) error {
	select {
	case <-m.agent.Resumed():
	case <-ctx.Done():
	}
	return m.watcher.Load().Run(ctx)
}

// runGossip runs gossip once the agent has passed it this node's records and networks.
func (m *member) runGossip(ctx context.Context) error {
	g := m.gossip.Load()
	select {
	case <-g.Following():
	case <-ctx.Done():
	}
	return g.Run(ctx)
}

// stop stops all components and waits for them, leaving the kernel state in place.
func (m *member) stop() { m.tasks.stop() }

// state returns the latest cluster state, or nil if there is none yet.
func (m *member) state() *overlay.ClusterState {
	if w := m.watcher.Load(); w != nil {
		return w.ClusterState()
	}
	return nil
}

// nodeID returns this node's ID.
func (m *member) nodeID() overlay.NodeID { return m.cred.Identity().Node }

// clusterID returns the ID of this node's cluster.
func (m *member) clusterID() string { return m.cred.Identity().Cluster }

// admits reports whether the network's policy, if any, lets the node participate.
func (m *member) admits(network overlay.NetworkID, node overlay.NodeID) bool {
	state := m.state()
	n, _ := state.Network(network)
	return !n.Policy.RestrictsNodes() || n.Policy.AdmitsNode(state.Nodes[node])
}

// trust returns the Trust for the latest cluster state. The result is cached.
func (m *member) trust() overlay.Trust {
	state := m.state()
	cached := m.trustCache.Load()
	if cached == nil || cached.state != state {
		cached = &trustCache{state: state, trust: state.Trust()}
		m.trustCache.Store(cached)
	}
	return cached.trust
}

// self returns this node's entry in the cluster state. ok is false if the node was removed.
func (m *member) self() (row overlay.Node, ok bool) {
	state, id := m.state(), m.nodeID()
	row, ok = state.Nodes[id]
	return row, ok && !state.Removed(id)
}

// roleRetryInterval is how often a node retries a change of its role, keys or autolock.
const roleRetryInterval = time.Second

// watchState propagates cluster state changes to gossip, the paths, the role and the agent.
func (m *member) watchState(ctx context.Context) error {
	for {
		state, g := m.state(), m.gossip.Load()
		var retry <-chan time.Time
		if err := m.applyGossipKeys(); err != nil {
			lasting.Error(m.log, roleRetryInterval, "failed to apply the gossip keys", "err", err)
			retry = time.After(roleRetryInterval)
		}
		for _, removal := range state.Removals {
			_ = g.AddRemoval(removal) // gossip counts failures
		}
		m.paths.ClusterChanged()
		m.drained.observe(state.Nodes[m.nodeID()].Availability)

		if !m.role.sync(ctx) || !m.role.syncAutolock() {
			retry = time.After(roleRetryInterval)
		}

		m.core.localNets.Updates.Send()
		m.record.stateChanged.Send()
		m.record.gatewayChanged.Send()
		m.membership.onChange()

		select {
		case <-ctx.Done():
			return nil
		case <-m.watcher.Load().Changed():
		case <-retry:
		}
	}
}

// controlAddr returns a node's control address, preferring its gossiped record.
func (m *member) controlAddr(id overlay.NodeID) (netip.AddrPort, bool) {
	if addr, ok := m.gossipedControlAddr(id); ok {
		return addr, true
	}
	row, ok := m.state().Nodes[id]
	return row.Control, ok
}
