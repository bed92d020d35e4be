//go:build linux

// Package natpath carries WireGuard traffic between two nodes if either is NATed, or their route is
// indirect. The rules are in overlay/plan/punch; this package owns the sockets. It is also the only
// writer of the endpoints of existing peers, including those that need no path.
//
// WireGuard itself is unchanged, so the kernel and wireguard-go work alike. A relayed peer's endpoint
// is a loopback socket that passes packets to and from the relay. A raw socket sends probes from the
// devices' own ports, and when one succeeds, the endpoint is set to the peer's address.
package natpath

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/binary"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/handshakes"
	"github.com/heddle-net/heddle/overlay/agent/inband"
	"github.com/heddle-net/heddle/overlay/immutable"
	"github.com/heddle-net/heddle/overlay/plan/punch"
	"github.com/heddle-net/heddle/overlay/plan/tunnel"
	"github.com/heddle-net/heddle/overlay/route"
)

// Config holds the dependencies of Paths. All fields but Inband are required.
type Config struct {
	Self  overlay.NodeID
	Key   ed25519.PrivateKey
	Ports [2]uint16 // UDP ports of the two devices
	Log   *slog.Logger

	State func() *overlay.ClusterState
	// LocalAddrs returns the host's addresses at which a peer may be able to reach it.
	LocalAddrs func() []netip.Addr
	// SetEndpoints sets the endpoints of a device's peers to the results of choose that are not zero.
	SetEndpoints func(device int, choose func(datapath.WGSession) datapath.WGMove) error
	Handshakes   *handshakes.Watcher

	// RelayPacket and RelayMessage send through the relay. They must neither block nor keep b.
	RelayPacket  func(to overlay.NodeID, device int, b []byte)
	RelayMessage func(to overlay.NodeID, b []byte)

	// Inband is run for as long as there are peers.
	Inband func(context.Context, inband.Tunnels)
}

// Paths owns this node's paths to its WireGuard peers. It is safe for concurrent use. It has no
// goroutines or sockets until it has a peer or is a reflector.
type Paths struct {
	cfg         Config
	tasks       sync.WaitGroup
	recheck     wake.Signal // makes the writer compare the devices with the paths
	startWriter sync.Once
	done        chan struct{} // closed by Close

	// These are read for each packet, without mu. The map is replaced, never modified.
	peers atomic.Pointer[map[overlay.NodeID]*peer]
	raw   atomic.Pointer[rawSockets] // nil while closed

	mu          sync.Mutex
	ids         []overlay.NodeID      // all WireGuard peers
	targets     map[netip.Addr]target // by inner address; replaced, never modified
	nodes       map[overlay.NodeID]overlay.NodeRecord
	routes      map[overlay.NodeID]route.Use
	keys        map[overlay.NodeID]punch.Key
	localAddrs  []netip.Addr
	discovery   [2]*punch.Discovery // nil unless this node is NATed and has peers
	relays      []overlay.NodeID    // the reflectors
	pathChanged bool                // since the writer last checked
	stopLoops   context.CancelFunc  // nil while there are no peers
	rawErr      error
	closed      bool
}

// peer is a WireGuard peer that needs a path, with a link for each device.
type peer struct {
	id        overlay.NodeID
	innerAddr netip.Addr
	links     [2]*link
	isDirect  atomic.Bool // the path in use is direct and responds
}

// New returns Paths without peers. The caller must call Close.
func New(c Config) *Paths {
	p := &Paths{cfg: c, recheck: wake.New(), done: make(chan struct{}), keys: map[overlay.NodeID]punch.Key{}}
	p.peers.Store(&map[overlay.NodeID]*peer{})
	return p
}

// SetPeers sets the WireGuard peers, and returns the loopback endpoints of those that need a path. It
// keeps its arguments. nodes must include this node's record.
func (p *Paths) SetPeers(
	ids []overlay.NodeID, nodes map[overlay.NodeID]overlay.NodeRecord, routes map[overlay.NodeID]route.Use,
) map[overlay.NodeID][2]netip.AddrPort {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.closed || len(ids)+len(p.ids) == 0 {
		return nil
	}

	unchanged := slices.Equal(ids, p.ids) && immutable.SameMap(nodes, p.nodes) && immutable.SameMap(routes, p.routes)
	if !unchanged || len(p.targets) < len(ids) { // or a socket could not be opened
		p.ids, p.nodes, p.routes = ids, nodes, routes
		p.updateTargets()
	}

	loopback := map[overlay.NodeID][2]netip.AddrPort{}
	for id, remote := range *p.peers.Load() {
		loopback[id] = [2]netip.AddrPort{remote.links[0].addr, remote.links[1].addr}
	}
	return loopback
}

// updateTargets gives each peer either its direct endpoints or a path. The caller must hold mu.
func (p *Paths) updateTargets() {
	peers := map[overlay.NodeID]*peer{}
	targets := make(map[netip.Addr]target, len(p.ids))
	for _, id := range p.ids {
		record, use := p.nodes[id], p.routes[id]
		inner := overlay.InnerAddr(record.Cluster, id)
		if !tunnel.NeedsPath(p.nodes[p.cfg.Self], record, use) {
			targets[inner] = target{direct: [2]netip.AddrPort{tunnel.DirectEndpoint(record, use, 0), tunnel.DirectEndpoint(record, use, 1)}}
			continue
		}

		remote := (*p.peers.Load())[id]
		if remote == nil {
			var err error
			if remote, err = p.openPeer(id, inner); err != nil {
				p.cfg.Log.Error("failed to open a loopback socket for a relayed peer", "node", record.Name, "err", err)
				continue
			}
		}
		peers[id], targets[inner] = remote, target{probed: remote}
	}
	p.replacePeers(peers)

	if !maps.Equal(targets, p.targets) {
		p.targets = targets
		p.recheck.Send()
		p.startWriter.Do(func() { p.tasks.Go((&writer{paths: p}).run) })
	}
}

// replacePeers switches to peers and closes the others. It runs the timers only while there are peers.
// The caller must hold mu.
func (p *Paths) replacePeers(peers map[overlay.NodeID]*peer) {
	for id, old := range *p.peers.Swap(&peers) {
		if peers[id] == nil {
			old.close()
			p.pathChanged = true
		}
	}
	p.openOrCloseRaw()

	switch {
	case len(peers) > 0 && p.stopLoops == nil:
		ctx, cancel := context.WithCancel(context.Background())
		p.stopLoops = cancel
		p.tasks.Go(func() { p.probe(ctx) })
		if p.cfg.Inband != nil {
			p.tasks.Go(func() { p.cfg.Inband(ctx, p) })
		}
	case len(peers) == 0 && p.stopLoops != nil:
		p.stopLoops()
		p.stopLoops = nil
		p.discovery = [2]*punch.Discovery{}
	}
}

// StateChanged must be called when the cluster state changes. It makes this node a reflector, which
// tells NATed nodes their outside addresses, for as long as it is a relay.
func (p *Paths) StateChanged() {
	cluster := p.cfg.State()
	p.mu.Lock()
	defer p.mu.Unlock()

	maps.DeleteFunc(p.keys, func(id overlay.NodeID, _ punch.Key) bool { return !isMember(cluster, id) })
	p.relays = overlay.Relays(cluster.Nodes)
	p.openOrCloseRaw()
}

func isMember(cluster *overlay.ClusterState, id overlay.NodeID) bool {
	_, known := cluster.Nodes[id]
	return known && !cluster.Removed(id)
}

// Close closes all sockets and waits for the goroutines. Direct paths keep working without them.
func (p *Paths) Close() {
	p.mu.Lock()
	if !p.closed {
		close(p.done)
	}
	p.closed = true
	p.replacePeers(map[overlay.NodeID]*peer{})
	p.mu.Unlock()
	p.tasks.Wait()
}

// Describe replaces the Path of each peer that has a link with what its probes show.
func (p *Paths) Describe(peers []overlay.PeerStatus) {
	p.mu.Lock()
	defer p.mu.Unlock()

	now := time.Now()
	for i := range peers {
		remote := (*p.peers.Load())[peers[i].Node]
		if remote == nil {
			continue
		}

		status := remote.links[p.deviceInUse(remote.id)].path.Status(now)
		known := peers[i].Path
		status.EncryptedOnly = known.EncryptedOnly
		routeExplains := known.Kind == status.Kind && known.Reason != route.ReasonNAT && known.Loss < 1 &&
			(status.Kind == overlay.PathRelayed || status.Loss < 1 && status.Addr.Addr() == known.Addr.Addr())
		switch {
		case routeExplains:
			status.Reason = known.Reason
		case p.rawErr != nil && status.Kind == overlay.PathRelayed:
			status.Reason = p.rawErr.Error()
		}
		peers[i].Path = status
	}
}

// Inner implements inband.Tunnels.
func (p *Paths) Inner() (self netip.Addr, peers map[overlay.NodeID]netip.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()

	peers = map[overlay.NodeID]netip.Addr{}
	for id, remote := range *p.peers.Load() {
		if p.nodes[id].Hello.Level() >= overlay.RoutesLevel {
			peers[id] = remote.innerAddr
		}
	}
	return overlay.InnerAddr(p.cfg.State().Cluster, p.cfg.Self), peers
}

// IsDirect implements inband.Tunnels.
func (p *Paths) IsDirect(id overlay.NodeID) bool {
	remote := (*p.peers.Load())[id]
	return remote != nil && remote.isDirect.Load()
}

// deviceInUse returns the device that carries the traffic to a peer. The caller must hold mu.
func (p *Paths) deviceInUse(id overlay.NodeID) (device int) {
	for _, wg := range []*overlay.WireGuard{p.nodes[p.cfg.Self].WireGuard, p.nodes[id].WireGuard} {
		if wg != nil && wg.Tunnels[0].Leaving {
			device = 1
		}
	}
	return device
}

func randomSeed() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return binary.BigEndian.Uint64(b[:])
}
