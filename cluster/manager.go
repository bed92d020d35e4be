// Package cluster implements a manager. It serves the manager API by turning requests into Raft
// commands, and runs the leader's background tasks.
package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/control"
	"github.com/heddle-net/heddle/cluster/hookrunner"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/raftnode"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk/autolock"
)

// Observer is this node's view of the other nodes, from gossip.
type Observer interface {
	// Peer returns a node's status ("ready", "down" or "unknown") and version.
	Peer(overlay.NodeID) (status, version string)
	// Record returns a node's own description of itself.
	Record(overlay.NodeID) (r overlay.NodeRecord, ok bool)
	// Claims returns all endpoint records of a network, including this node's.
	Claims(overlay.NetworkID) []*overlay.Claim
	// Suspended returns the nodes that are considered down, and since when.
	Suspended() map[overlay.NodeID]time.Time
	// Refresh brings Claims up to date for the given nodes. Its error names those that are
	// unreachable.
	Refresh(ctx context.Context, nodes []overlay.NodeID) error
}

// Config configures a Manager. All fields except Lock, Dial, DialRaft and Latency are required.
type Config struct {
	Self        overlay.NodeID
	Dir         string         // for the Raft log and snapshots
	Lock        *autolock.Lock // encrypts them, if not nil
	Credentials *pki.Credentials
	Port        *control.Port
	Client      *rpc.Client // this node's client, for requests to the leader
	Dial        rpc.Dialer
	DialRaft    rpc.Dialer // like Dial, but never through a relay
	Latency     rpc.Latency
	Observer    Observer
	LocalNode   rpc.NodeBackend // this node
	Hello       overlay.Hello
	Host        string // the DNS name that this node advertises, if any
	Now         func() time.Time
	Log         *slog.Logger

	HookFiles        hookrunner.Files
	HookFilesChanged func() // must not block
}

// Manager is a cluster manager. It implements rpc.Backend, and is the rpc.Source of cluster state
// for its own node.
type Manager struct {
	*consensus

	// The components that implement the API, one for each kind of object.
	*voters
	*nodes
	*tokens
	*networks
	*leases
	*services
	*keys
	*unlockKeys
	*floatingIPs
	*egressIPs
	*policies
	*histories

	// The components that only run leader tasks.
	levels *levels
	fences *fences
	clock  *clockMonitor

	nodeClient *rpc.NodeClient
}

var _ rpc.Backend = (*Manager)(nil)

// Open opens the manager's Raft log without starting anything. Call either Run or Close.
func Open(c Config) (*Manager, error) {
	return open(c, func(s *state.State) raftnode.State { return stateMachine{s} })
}

// open is like Open. adapt returns the state machine that Raft applies the log to.
func open(c Config, adapt func(*state.State) raftnode.State) (*Manager, error) {
	shared := &consensus{Config: c, state: state.New()}
	shared.recordChanges()

	raft, err := raftnode.Open(raftnode.Config{
		Self:        c.Self,
		Dir:         c.Dir,
		Lock:        c.Lock,
		State:       adapt(shared.state),
		Credentials: c.Credentials,
		Listen:      func() net.Listener { return c.Port.Listener(pki.ALPNRaft) },
		Address:     shared.address,
		Dial:        c.DialRaft,
		Log:         c.Log,
	})
	if err != nil {
		return nil, err
	}
	shared.commit = raft.Propose
	return newManager(shared, raft), nil
}

// newManager creates the manager's components and connects them.
func newManager(c *consensus, raft *raftnode.Node) *Manager {
	nodeClient := rpc.NewNodeClient(c.Credentials, c.LocalNode, c.address)
	nodeClient.Dial = c.Dial
	nodeClient.Latency = c.Latency

	m := &Manager{
		consensus:   c,
		voters:      &voters{consensus: c, raft: raft},
		tokens:      &tokens{consensus: c, isLeader: raft.IsLeader},
		leases:      &leases{consensus: c, nodeClient: nodeClient},
		services:    &services{consensus: c, nodeClient: nodeClient},
		keys:        &keys{consensus: c, nodeClient: nodeClient},
		floatingIPs: &floatingIPs{consensus: c},
		policies:    &policies{consensus: c},
		levels:      &levels{consensus: c},
		fences:      &fences{consensus: c, nodeClient: nodeClient},
		nodeClient:  nodeClient,
	}

	// These use other components.
	m.nodes = &nodes{
		consensus: c, voters: m.voters, tokens: m.tokens, levels: m.levels, policies: m.policies,
		surveyor:  surveyor{consensus: c, nodeClient: nodeClient},
		ephemeral: &ephemeralNodes{consensus: c, raft: raft, nodeClient: nodeClient},
		hooks:     &hookrunner.Runner{Cluster: hookCluster{m.voters}, Files: c.HookFiles, FilesChanged: c.HookFilesChanged, Log: c.Log},
	}
	m.networks = &networks{consensus: c, leases: m.leases}
	m.egressIPs = &egressIPs{consensus: c, floating: m.floatingIPs, nodeClient: nodeClient}
	m.unlockKeys = &unlockKeys{voters: m.voters, nodeClient: nodeClient}
	m.histories = &histories{voters: m.voters, nodeClient: nodeClient}
	m.clock = &clockMonitor{voters: m.voters}
	return m
}

// Close closes a manager on which Run was not called.
func (m *Manager) Close() error { return m.raft.Close() }

// Forget deletes the Raft log and snapshots of a node that has left its cluster.
func Forget(dir string) error {
	if err := raftnode.Forget(dir); err != nil {
		return fmt.Errorf("failed to remove Raft log: %w", err)
	}
	return nil
}

// Run serves the API, joins and Raft on the control port until ctx is done. It returns an error if
// the manager cannot continue; the rest of the node can keep running.
func (m *Manager) Run(ctx context.Context) error {
	// Listen before Raft starts, so that a manager that leads never refuses a connection.
	apiListener := m.Port.Listener(pki.ALPNAPI)
	joinListener := m.Port.Listener(pki.ALPNJoin)

	// Raft outlives ctx, and serving ends if Raft fails.
	raftCtx, stopRaft := context.WithCancel(context.Background())
	defer stopRaft()
	serveCtx, stopServing := context.WithCancel(ctx)
	defer stopServing()
	raftDone := make(chan error, 1)
	go func() {
		raftDone <- m.raft.Run(raftCtx)
		stopServing()
	}()

	handler := rpc.NewHandler(rpc.HandlerConfig{
		Credentials: m.Credentials,
		Hello:       m.Hello,
		LocalNode:   m.LocalNode,
		Backend:     m,
		Address:     m.address,
		Dial:        m.Dial,
		Latency:     m.Latency,
	})
	defer handler.Close()
	defer m.nodeClient.Close()
	m.Client.SetOwn(handler)
	defer m.Client.SetOwn(nil)

	g, groupCtx := errgroup.WithContext(serveCtx)
	g.Go(func() error { return rpc.Serve(groupCtx, apiListener, handler, m.Log) })
	g.Go(func() error { return rpc.ServeJoin(groupCtx, joinListener, handler, m.Log) })
	g.Go(func() error { return m.announceReady(groupCtx) })
	g.Go(func() error { return m.runLeaderTasks(groupCtx) })
	g.Go(func() error { return m.ephemeral.run(groupCtx) })
	g.Go(func() error { return m.hooks.Run(groupCtx) })
	g.Go(func() error { return m.watchDivergence(groupCtx) })
	g.Go(func() error { return m.followElectionTimeout(groupCtx) })
	err := g.Wait()

	stopRaft() // last, so that leadership is transferred with no requests in flight
	return errors.Join(err, <-raftDone)
}

// ServeWorker serves a worker's API on l until ctx is done or a manager takes over the listener.
func ServeWorker(
	ctx context.Context, l net.Listener, cred *pki.Credentials, hello overlay.Hello,
	localNode rpc.NodeBackend, latency rpc.Latency, log *slog.Logger,
) error {
	handler := rpc.NewHandler(rpc.HandlerConfig{Credentials: cred, Hello: hello, LocalNode: localNode, Latency: latency})
	defer handler.Close()
	return rpc.Serve(ctx, l, handler, log)
}

// StateFor implements rpc.Source. It returns nil before the cluster is initialized.
func (m *Manager) StateFor(node overlay.NodeID) *overlay.ClusterState {
	if !m.state.View().Ready() {
		return nil
	}
	return m.state.StateFor(node)
}

// Since implements rpc.Source.
func (m *Manager) Since(rev uint64, node overlay.NodeID) (overlay.Delta, bool) {
	return m.state.Since(rev, node)
}

// Changed implements rpc.Source.
func (m *Manager) Changed(rev uint64) <-chan struct{} { return m.state.Changed(rev) }

// Revision implements rpc.Backend.
func (m *Manager) Revision() uint64 { return m.state.Revision() }
