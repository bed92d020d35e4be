// Package paths owns this node's path to each peer. One loop steps a pair.State for each peer that
// needs one, performs its actions, and publishes a snapshot. Gossip, Raft, the API and WireGuard follow
// that snapshot, so their traffic never waits for the loop. The planner and the diagnostics read it
// too. See DESIGN.md.
package paths

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/paths/relay"
	"github.com/heddle-net/heddle/overlay/paths/tunnel"
)

// Config holds the dependencies of Paths.
type Config struct {
	Self overlay.NodeID
	// Nodes returns the nodes in the cluster state. It is not called before Attach.
	Nodes func() map[overlay.NodeID]overlay.Node
	Log   *slog.Logger

	// The remaining fields are optional.

	Control  ControlPort // without it, there are no relays
	Host     tunnel.Host
	Confined bool // see pair.Pair
	// Save stores what Restore needs.
	Save func(pair.Saved) error
	// Resolve looks up the addresses of a name. The default asks the host's name servers.
	Resolve func(ctx context.Context, host string) ([]netip.Addr, error)

	// SetNetworks needs these. The loop reports each change of a verdict, which must not block. A path
	// that is not probed has an empty state.
	OpenProbeSocket func(datapath.ProbePoint) (datapath.ProbeSocket, error)
	ReportDataPath  func(id overlay.NodeID, before, after overlay.DataPath)
}

// ControlPort is this node's control port, and its client for those of other nodes.
type ControlPort interface {
	// Listener returns the connections of an ALPN protocol, after their TLS handshake.
	Listener(alpn string) net.Listener
	// Peer returns the authenticated node of such a connection.
	Peer(tls.ConnectionState) (overlay.NodeID, error)
	// Serve takes ownership of a stream that has taken a detour.
	Serve(net.Conn)

	// Connect opens a TCP connection, and Secure runs its TLS handshake with a node.
	Connect(ctx context.Context, at netip.AddrPort) (net.Conn, error)
	Secure(ctx context.Context, conn net.Conn, id overlay.NodeID, alpn string) (net.Conn, error)
	// Authenticate returns nil if a node proves its identity at an address.
	Authenticate(ctx context.Context, id overlay.NodeID, at netip.AddrPort) error
}

// Gossip knows the nodes' records and liveness, and carries the route probes. Only AcceptDetoured and
// the methods with a context may block.
type Gossip interface {
	// Published returns a node's record, or else its addresses in the cluster state.
	Published(overlay.NodeID) (r overlay.NodeRecord, hasRecord bool)
	// Others returns the other nodes that have a record, in a new map.
	Others() map[overlay.NodeID]bool
	IsMember(overlay.NodeID) bool
	IsSuspended(overlay.NodeID) bool
	Removed(overlay.NodeID) bool

	// Ask reports whether a peer acknowledges a route probe in time.
	Ask(ctx context.Context, id overlay.NodeID, way pair.Way, through overlay.NodeID) bool
	// Authenticate returns nil if a node proves its identity on its gossip port at an address.
	Authenticate(ctx context.Context, id overlay.NodeID, at netip.AddrPort) error
	FetchRecords(ctx context.Context, from overlay.NodeID)

	// Rejoin contacts a node that has dropped out of the membership.
	Rejoin(id overlay.NodeID, at netip.AddrPort)
	// Suspend suspends a member to which there is no path, unless this node may be at fault.
	Suspend(id overlay.NodeID, silentSince time.Time)
	// RoutesChanged follows each change to the results of Routes and InUse.
	RoutesChanged()

	ReceiveDetoured(from overlay.NodeID, packet []byte)
	AcceptDetoured(net.Conn)
}

// maxInbox is the number of waiting inputs beyond which those that packets cause are dropped.
const maxInbox = 8192

// Paths is safe for concurrent use. While all routes are the assumed ones, it sends no route probes
// and has no connections.
type Paths struct {
	Trips   RoundTrips
	Relay   *relay.Node
	Tunnels *tunnel.Tunnels
	*prober

	cfg      Config
	gossip   Gossip
	attached atomic.Bool // gossip is set
	current  atomic.Pointer[snapshot]

	life  context.Context
	stop  context.CancelFunc
	tasks sync.WaitGroup

	woken   wake.Signal        // by a new input
	unsaved wake.Signal        // by a new snapshot
	saveNow chan chan struct{} // requests a save, after which the inner channel is closed

	mu     sync.Mutex // nothing else is called while it is held
	inbox  []func(*loop)
	epochs map[overlay.NodeID]epoch
}

// New returns Paths that connect to each node at the given address until Attach. The caller must call
// Close.
func New(c Config) *Paths {
	p := &Paths{
		cfg:     c,
		woken:   wake.New(),
		unsaved: wake.New(),
		saveNow: make(chan chan struct{}),
		epochs:  map[overlay.NodeID]epoch{},
	}
	p.life, p.stop = context.WithCancel(context.Background())
	p.current.Store(&snapshot{})
	p.Trips.latest = map[overlay.NodeID]roundTrip{}
	p.prober = newProber(c, &p.Trips)
	p.openDetours()
	return p
}

// Attach starts the loop. No route is probed before Start.
func (p *Paths) Attach(g Gossip) {
	p.gossip, p.Trips.isRemoved = g, g.Removed
	p.attached.Store(true)

	l := &loop{Paths: p, states: map[overlay.NodeID]*pair.State{}, tunnels: map[overlay.NodeID]*pair.State{}}
	stopped := make(chan struct{})
	p.tasks.Go(func() {
		defer close(stopped)
		l.run()
	})
	p.tasks.Go(func() { p.keepSaved(stopped) })
}

// Start reports that gossip reads the replies to probes.
func (p *Paths) Start() { p.post(func(l *loop) { l.freeTurns = maxChecks }) }

// Stop ends the loop, which must precede the end of gossip, or else all routes would seem to fail. The
// last snapshot stays in use.
func (p *Paths) Stop() {
	p.stop()
	p.tasks.Wait()
}

// Close also closes the sockets and relay connections. Direct tunnels keep working without them.
func (p *Paths) Close() {
	p.Stop()
	p.prober.close()
	p.Tunnels.Close()
	p.Relay.Close()
}

// post has the loop run input. It does not block.
func (p *Paths) post(input func(*loop)) { p.enqueue(input, false) }

func (p *Paths) enqueue(input func(*loop), mayDrop bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !mayDrop || len(p.inbox) < maxInbox {
		p.inbox = append(p.inbox, input)
		p.woken.Send()
	}
}

// await is like post, but returns once the result is published.
func (p *Paths) await(input func(*loop)) {
	done := make(chan struct{})
	p.post(func(l *loop) {
		input(l)
		l.flush()
		close(done)
	})

	select {
	case <-done:
	case <-p.life.Done():
	}
}

// Observe reports an event about a peer. It does not block or call back.
func (p *Paths) Observe(id overlay.NodeID, e pair.Event) {
	switch e := e.(type) {
	case pair.Received:
		p.enqueue(func(l *loop) { l.receive(e) }, true)
	case pair.Asked, pair.Doubt:
		p.enqueue(func(l *loop) { l.step(id, e) }, true)
	default:
		p.post(func(l *loop) { l.step(id, e) })
	}
}

// RecordChanged is like Observe for a node's new record. old is zero for its first one.
func (p *Paths) RecordChanged(old, next overlay.NodeRecord) {
	id, moved := next.Node, pair.HasMoved(old, next)
	sameChoices := old.Host == next.Host && slices.Equal(old.Addrs, next.Addrs) &&
		old.Hello.IsKnown() == next.Hello.IsKnown()
	if !moved && sameChoices {
		return
	}

	if id == p.cfg.Self {
		p.post((*loop).reviewAll)
		return
	}
	if moved && old.Node != "" {
		p.Observe(id, pair.Moved{})
		p.mu.Lock()
		p.endEpoch(id)
		p.mu.Unlock()
	}
	p.post(func(l *loop) { l.review(id) })
}

// ClusterChanged must be called when the cluster state changes. The first call starts the relays.
func (p *Paths) ClusterChanged() {
	p.post(func(l *loop) {
		l.hasCluster, l.standingRelays = true, overlay.Relays(p.cfg.Nodes())
		l.Tunnels.ClusterChanged(slices.Contains(l.standingRelays, p.cfg.Self))
		l.updateRelays()
	})
}

// Forget drops a node that was removed from the cluster.
func (p *Paths) Forget(id overlay.NodeID) {
	p.Trips.forget(id)
	p.post(func(l *loop) {
		l.step(id, pair.NewsIfWatched)
		l.moved = append(l.moved, id)
		l.updateRelays()
	})
}

// isListed reports whether a node belongs to the cluster.
func (p *Paths) isListed(id overlay.NodeID) bool {
	_, listed := p.cfg.Nodes()[id]
	return listed && !p.gossip.Removed(id)
}
