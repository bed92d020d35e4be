// Package cluster is a manager as one Run: it serves the managers' API by turning calls into
// commands, and does what the leader alone does. Each of its parts has one subject and a file of
// its own; a part's state is that part's alone.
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

// Observer is what gossip on this node sees of the others.
type Observer interface {
	// Peer is a node's status ("ready", "down" or "unknown") and the version that it runs.
	Peer(overlay.NodeID) (status, version string)
	// Record is what a node says of itself.
	Record(overlay.NodeID) (r overlay.NodeRecord, ok bool)
	// Claims are all endpoint records of a network, this node's own among them.
	Claims(overlay.NetworkID) []*overlay.Claim
	// Suspended are the nodes that are taken for dead, and since when.
	Suspended() map[overlay.NodeID]time.Time
	// Refresh makes sure that Claims has what the nodes host, or says who does not answer.
	Refresh(ctx context.Context, nodes []overlay.NodeID) error
}

// Config is what a manager works with. All fields are required.
type Config struct {
	Self        overlay.NodeID
	Dir         string         // for the Raft log and snapshots
	Lock        *autolock.Lock // with which they are encrypted, or nil
	Credentials *pki.Credentials
	Port        *control.Port
	Client      *rpc.Client // of this node, to tell the leader that it is ready
	Observer    Observer
	Holder      rpc.Holder // of this node
	Hello       overlay.Hello
	Now         func() time.Time
	Log         *slog.Logger
}

// Manager is one manager, put together of its parts. It is an api.Backend, and an api.Source of
// facts for its own node.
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
	*addresses
	levels  *levels
	fences  *fences
	clock   *clock
	holders *rpc.Holders
	*histories
}

var _ rpc.Backend = (*Manager)(nil)

// Open opens the manager's log. It starts nothing; Close a manager that is not run.
func Open(c Config) (*Manager, error) {
	return open(c, func(s *state.State) raftnode.State { return machine{s} })
}

func open(c Config, applied func(*state.State) raftnode.State) (*Manager, error) {
	all := &consensus{Config: c, state: state.New()}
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
		consensus: all,
		voters:    &voters{consensus: all, raft: raft},
		tokens:    &tokens{consensus: all},
		levels:    &levels{consensus: all},
		holders:   rpc.NewHolders(c.Credentials, c.Holder, all.address),
	}
	m.nodes = &nodes{all, m.voters, m.tokens, m.levels}
	m.leases = &leases{all, m.holders}
	m.networks = &networks{all, m.leases}
	m.services = &services{all, m.holders}
	m.fences = &fences{consensus: all, holders: m.holders}
	m.clock = &clock{voters: m.voters}
	m.addresses = &addresses{consensus: all}
	m.locks = &locks{m.voters}
	m.keys = &keys{consensus: all, holders: m.holders}
	m.histories = &histories{voters: m.voters, holders: m.holders}
	return m, nil
}

// Close closes a manager that is not run.
func (m *Manager) Close() error { return m.raft.Close() }

// Forget removes a manager's log and snapshots, of a node that is in no cluster any more.
func Forget(dir string) error {
	if err := raftnode.Forget(dir); err != nil {
		return fmt.Errorf("remove the managers' log: %w", err)
	}
	return nil
}

// Founding is what makes a cluster of one node.
type Founding struct {
	Name    string
	Control netip.AddrPort
	Gossip  netip.AddrPort
	Params  overlay.Params
}

// Founded is a cluster that was drawn up but has no manager yet. It holds the cluster's secrets.
type Founded struct {
	Identity pki.Identity // of the first manager, a member; save it after Init
	init     state.Init
}

// Found draws up a cluster: its CA, signing key and gossip key, and the first manager's
// certificate.
func Found(id pki.Identity, f Founding, now time.Time) (*Founded, error) {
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
	return &Founded{id, state.Init{
		Place: place, Level: state.Level, Params: f.Params, CA: ca.Cert.Raw, CAKey: ca.Key,
		SigningKeys: [][]byte{signing}, GossipKeys: [][]byte{gossip},
		Node: state.NewNode{
			ID: id.Node, Key: id.Public(), Name: f.Name, Control: f.Control, Gossip: f.Gossip,
		},
	}}, nil
}

// Bootstrap makes this manager the first of a fresh cluster. It is called between Open and Run;
// Init completes it.
func (m *Manager) Bootstrap(f *Founded) error { return m.raft.Bootstrap(f.init.Node.Control) }

// Init makes the cluster, while Run is under way, and its first worker token. It waits until
// this manager leads.
func (m *Manager) Init(ctx context.Context, f *Founded) (overlay.TokenReply, error) {
	if err := m.Led(ctx); err != nil {
		return overlay.TokenReply{}, err
	}
	if _, err := propose[state.NodeResult](ctx, m.consensus, "init", f.init); err != nil {
		return overlay.TokenReply{}, err
	}
	return m.CreateToken(ctx, overlay.TokenRequest{Role: overlay.Worker})
}

// Run is the manager until ctx ends: it serves the API, joins and Raft on the control port. It
// ends with an error when the manager can't go on; the node's other parts can.
func (m *Manager) Run(ctx context.Context) error {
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
		Credentials: m.Credentials, Hello: m.Hello, Holder: m.Holder, Backend: m,
		Address: m.address,
	})
	defer h.Close()
	defer m.holders.Close()
	m.Client.SetOwn(h)
	defer m.Client.SetOwn(nil)
	g, gctx := errgroup.WithContext(serveCtx)
	g.Go(func() error { return rpc.Serve(gctx, m.Port.Listener(pki.ALPNAPI), h, m.Log) })
	g.Go(func() error { return rpc.ServeJoin(gctx, m.Port.Listener(pki.ALPNJoin), h, m.Log) })
	g.Go(func() error { return m.announce(gctx) })
	g.Go(func() error { return m.duties(gctx) })
	g.Go(func() error { return m.compare(gctx) })
	err := g.Wait()
	stopRaft() // last, so that leadership is handed over when no request is under way
	return errors.Join(err, <-raftDone)
}

// ServeWorker answers on l, the API's part of the control port, as a node does that is no manager,
// until ctx ends or a manager takes over.
func ServeWorker(
	ctx context.Context, l net.Listener, cred *pki.Credentials, hello overlay.Hello,
	holder rpc.Holder, log *slog.Logger,
) error {
	h := rpc.NewHandler(rpc.HandlerConfig{Credentials: cred, Hello: hello, Holder: holder})
	defer h.Close()
	return rpc.Serve(ctx, l, h, log)
}

// FactsFor is api.Source's; nil before the cluster is made.
func (m *Manager) FactsFor(n overlay.NodeID) *overlay.Facts {
	if !m.state.View().Ready() {
		return nil
	}
	return m.state.FactsFor(n)
}

func (m *Manager) Since(rev uint64, n overlay.NodeID) (overlay.Delta, bool) {
	return m.state.Since(rev, n)
}
func (m *Manager) Changed(rev uint64) <-chan struct{} { return m.state.Changed(rev) }
