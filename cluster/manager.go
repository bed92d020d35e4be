// Package cluster implements a manager. It serves the manager API by turning requests into Raft
// commands, and runs the leader's background tasks.
package cluster

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/control"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/raftnode"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/internal/disk/autolock"
	"github.com/heddle-net/heddle/overlay"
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

// Config configures a Manager. All fields except Lock and Relay are required.
type Config struct {
	Self        overlay.NodeID
	Dir         string         // for the Raft log and snapshots
	Lock        *autolock.Lock // encrypts them, if not nil
	Credentials *pki.Credentials
	Port        *control.Port
	Client      *rpc.Client // this node's client, for requests to the leader
	Relay       rpc.RelayDialer
	Observer    Observer
	LocalNode   rpc.NodeBackend // this node
	Hello       overlay.Hello
	Now         func() time.Time
	Log         *slog.Logger
}

// Manager is a cluster manager. It implements rpc.Backend, and is the rpc.Source of cluster state
// for its own node.
type Manager struct {
	*consensus
	*voters
	*nodes
	*tokens
	*networks
	*leases
	*services
	*keys
	*locks
	*floatingIPs
	*egressIPs
	*policies
	levels     *levels
	fences     *fences
	clock      *clockMonitor
	nodeClient *rpc.NodeClient
	*histories
}

var _ rpc.Backend = (*Manager)(nil)

// Open opens the manager's Raft log without starting anything. Call either Run or Close.
func Open(c Config) (*Manager, error) {
	return open(c, func(s *state.State) raftnode.State { return machine{s} })
}

func open(c Config, applied func(*state.State) raftnode.State) (*Manager, error) {
	all := &consensus{Config: c, state: state.New()}
	all.recordChanges()
	raft, err := raftnode.Open(raftnode.Config{
		Self: c.Self, Dir: c.Dir, Lock: c.Lock, State: applied(all.state),
		Credentials: c.Credentials,
		Listen:      func() net.Listener { return c.Port.Listener(pki.ALPNRaft) },
		Address:     all.address, Log: c.Log,
	})
	if err != nil {
		return nil, err
	}
	all.commit = raft.Propose
	m := &Manager{
		consensus:  all,
		voters:     &voters{consensus: all, raft: raft},
		tokens:     &tokens{consensus: all},
		levels:     &levels{consensus: all},
		nodeClient: rpc.NewNodeClient(c.Credentials, c.LocalNode, all.address),
	}
	m.nodeClient.Relay = c.Relay
	m.policies = &policies{consensus: all}
	m.nodes = &nodes{consensus: all, voters: m.voters, tokens: m.tokens, levels: m.levels, policies: m.policies}
	m.leases = &leases{all, m.nodeClient}
	m.networks = &networks{all, m.leases}
	m.services = &services{all, m.nodeClient}
	m.fences = &fences{consensus: all, nodeClient: m.nodeClient}
	m.clock = &clockMonitor{voters: m.voters}
	m.floatingIPs = &floatingIPs{consensus: all}
	m.egressIPs = &egressIPs{all, m.floatingIPs, m.nodeClient}
	m.locks = &locks{m.voters}
	m.keys = &keys{consensus: all, nodeClient: m.nodeClient}
	m.histories = &histories{voters: m.voters, nodeClient: m.nodeClient}
	return m, nil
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

// InitConfig describes a new single-node cluster.
type InitConfig struct {
	Name    string
	Control netip.AddrPort
	Gossip  netip.AddrPort
	Params  overlay.Params
}

// PendingCluster is a new cluster whose first manager has not started yet. It holds the cluster's
// secrets.
type PendingCluster struct {
	Identity pki.Identity // the first manager's; save it after Init
	init     state.Init
}

// Prepare generates a new cluster's CA, signing key and gossip key, and the first manager's
// certificate.
func Prepare(id pki.Identity, f InitConfig, now time.Time) (*PendingCluster, error) {
	var name [16]byte
	_, _ = rand.Read(name[:]) // never fails
	place := overlay.Place{Cluster: hex.EncodeToString(name[:]), Epoch: 1}
	ca, err := pki.NewCA(place.Cluster, now)
	if err != nil {
		return nil, err
	}
	cert, err := ca.Sign(pki.Subject{Place: place, Node: id.Node, Role: overlay.Manager},
		id.Public(), now)
	if err != nil {
		return nil, err
	}
	if id, err = id.Joined(place, cert, ca.Cert.Raw); err != nil {
		return nil, err
	}
	signing, gossip := make([]byte, ed25519.SeedSize), make([]byte, 32)
	_, _ = rand.Read(signing)
	_, _ = rand.Read(gossip)
	return &PendingCluster{id, state.Init{
		Place: place, Level: state.Level, Params: f.Params, CA: ca.Cert.Raw, CAKey: ca.Key,
		SigningKeys: [][]byte{signing}, GossipKeys: [][]byte{gossip},
		Node: state.NewNode{
			ID: id.Node, Key: id.Public(), Name: f.Name, Control: f.Control, Gossip: f.Gossip,
		},
	}}, nil
}

// Bootstrap makes this the first manager of a new cluster. Call it between Open and Run, then call
// Init.
func (m *Manager) Bootstrap(f *PendingCluster) error { return m.raft.Bootstrap(f.init.Node.Control) }

// Init waits until this manager is the leader, then creates the cluster and its first worker token.
// Run must be running.
func (m *Manager) Init(ctx context.Context, f *PendingCluster) (overlay.TokenReply, error) {
	if err := m.AwaitLeadership(ctx); err != nil {
		return overlay.TokenReply{}, err
	}
	if _, err := propose[state.NodeResult](ctx, m.consensus, "init", f.init); err != nil {
		return overlay.TokenReply{}, err
	}
	return m.CreateToken(ctx, overlay.TokenRequest{Role: overlay.Worker})
}

// Run serves the API, joins and Raft on the control port until ctx is done. It returns an error if
// the manager cannot continue; the rest of the node can keep running.
func (m *Manager) Run(ctx context.Context) error {
	// Listen before Raft starts, so that a manager that leads never refuses a connection.
	api, joins := m.Port.Listener(pki.ALPNAPI), m.Port.Listener(pki.ALPNJoin)
	raftCtx, stopRaft := context.WithCancel(context.Background())
	defer stopRaft()
	raftDone := make(chan error, 1)
	serveCtx, stopServing := context.WithCancel(ctx)
	defer stopServing()
	go func() {
		raftDone <- m.raft.Run(raftCtx)
		stopServing()
	}()
	h := rpc.NewHandler(rpc.HandlerConfig{
		Credentials: m.Credentials, Hello: m.Hello, LocalNode: m.LocalNode, Backend: m,
		Address: m.address,
	})
	defer h.Close()
	defer m.nodeClient.Close()
	m.Client.SetOwn(h)
	defer m.Client.SetOwn(nil)
	g, gctx := errgroup.WithContext(serveCtx)
	g.Go(func() error { return rpc.Serve(gctx, api, h, m.Log) })
	g.Go(func() error { return rpc.ServeJoin(gctx, joins, h, m.Log) })
	g.Go(func() error { return m.announce(gctx) })
	g.Go(func() error { return m.runLeaderTasks(gctx) })
	g.Go(func() error { return m.watchDivergence(gctx) })
	err := g.Wait()
	stopRaft() // last, so that leadership is transferred with no requests in flight
	return errors.Join(err, <-raftDone)
}

// ServeWorker serves a worker's API on l until ctx is done or a manager takes over the listener.
func ServeWorker(
	ctx context.Context, l net.Listener, cred *pki.Credentials, hello overlay.Hello,
	holder rpc.NodeBackend, log *slog.Logger,
) error {
	h := rpc.NewHandler(rpc.HandlerConfig{Credentials: cred, Hello: hello, LocalNode: holder})
	defer h.Close()
	return rpc.Serve(ctx, l, h, log)
}

// StateFor implements rpc.Source. It returns nil before the cluster is initialized.
func (m *Manager) StateFor(n overlay.NodeID) *overlay.ClusterState {
	if !m.state.View().Ready() {
		return nil
	}
	return m.state.StateFor(n)
}

func (m *Manager) Since(rev uint64, n overlay.NodeID) (overlay.Delta, bool) {
	return m.state.Since(rev, n)
}
func (m *Manager) Changed(rev uint64) <-chan struct{} { return m.state.Changed(rev) }
