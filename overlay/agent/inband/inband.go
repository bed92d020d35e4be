//go:build linux

// Package inband carries gossip and API traffic inside WireGuard, between nodes that have a direct path
// for it but cannot connect to each other otherwise. They then need no relay for as long as their
// workloads need none.
//
// Its sockets are in the namespace of the WireGuard devices, which only peers can reach. WireGuard
// ties each source address to a peer's key.
package inband

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
)

// Port is a port inside the tunnel. These do not follow the node's configuration, because the namespace
// has no other users.
type Port uint16

const (
	Control Port = 5377 // TCP
	Gossip  Port = 5378 // TCP and UDP
)

// The first byte of each datagram.
const (
	kindPacket byte = iota
	kindPing
	kindPong
)

const (
	pingInterval = time.Second
	silenceLimit = 3*pingInterval + pingInterval/2
)

var errClosed = errors.New("there is no WireGuard tunnel to the node")

// Config holds the dependencies of a Carrier. All fields are required.
type Config struct {
	Self overlay.NodeID
	// Namespace opens the namespace of the WireGuard devices.
	Namespace func() (*os.File, error)
	// Receive must neither block nor keep the packet. Accept takes ownership of the connection.
	Receive func(from overlay.NodeID, packet []byte)
	Accept  func(Port, net.Conn)
	Log     *slog.Logger
}

// Tunnels reports the state of WireGuard.
type Tunnels interface {
	// Inner returns the addresses inside the tunnel of this node and of the peers that may use it.
	Inner() (self netip.Addr, peers map[overlay.NodeID]netip.Addr)
	// IsDirect reports whether a peer's path is direct and responds.
	IsDirect(overlay.NodeID) bool
}

// Carrier is safe for concurrent use. It has sockets only while Run runs.
type Carrier struct {
	cfg     Config
	running sync.Mutex // held by Run

	mu      sync.Mutex
	tunnels Tunnels
	sockets *sockets // nil while closed
	peers   map[overlay.NodeID]*peer
	byAddr  map[netip.Addr]overlay.NodeID
}

// peer is the other end of a tunnel.
type peer struct {
	addr      netip.Addr
	wasDirect bool      // at the previous tick
	heard     time.Time // when its last datagram arrived

	lifetime context.Context // of the connections to it
	end      context.CancelFunc
}

// New returns a Carrier that reaches no peer until Run.
func New(c Config) *Carrier {
	return &Carrier{cfg: c, peers: map[overlay.NodeID]*peer{}, byAddr: map[netip.Addr]overlay.NodeID{}}
}

// Run keeps the sockets open and the tunnels tested until ctx is done.
func (c *Carrier) Run(ctx context.Context, tunnels Tunnels) {
	c.running.Lock()
	defer c.running.Unlock()
	defer c.setSockets(nil)
	defer c.setPeers(nil, nil)

	ticker := time.NewTicker(pingInterval)
	defer ticker.Stop()
	for ctx.Err() == nil {
		self, peers := tunnels.Inner()
		c.setPeers(tunnels, peers)
		if err := c.followNamespace(self); err != nil { // the reconciler may not have created it yet
			c.setSockets(nil)
			c.cfg.Log.Debug("failed to listen inside WireGuard; retrying", "err", err)
		}
		for id := range peers {
			c.ping(id, tunnels.IsDirect(id))
		}

		select {
		case <-ctx.Done():
		case <-ticker.C:
		}
	}
}

func (c *Carrier) setPeers(tunnels Tunnels, addrs map[overlay.NodeID]netip.Addr) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tunnels = tunnels

	maps.DeleteFunc(c.peers, func(id overlay.NodeID, p *peer) bool {
		_, stays := addrs[id]
		if !stays {
			p.end()
			delete(c.byAddr, p.addr)
		}
		return !stays
	})
	for id, addr := range addrs {
		if c.peers[id] == nil {
			p := &peer{addr: addr}
			p.lifetime, p.end = context.WithCancel(context.Background())
			c.peers[id], c.byAddr[addr] = p, id
		}
	}
}

// followNamespace opens the sockets, and again if the namespace was replaced.
func (c *Carrier) followNamespace(self netip.Addr) error {
	ns, err := c.cfg.Namespace()
	if err != nil {
		return err
	}
	defer ns.Close()
	inode, err := netns.InodeOf(ns)
	if err != nil {
		return err
	}

	c.mu.Lock()
	isCurrent := c.sockets != nil && c.sockets.inode == inode
	c.mu.Unlock()
	if isCurrent {
		return nil
	}

	s, err := listen(ns, inode, self)
	if err != nil {
		return err
	}
	c.setSockets(s)
	s.serve(c.receive, c.cfg.Accept)
	return nil
}

func (c *Carrier) setSockets(next *sockets) {
	c.mu.Lock()
	old := c.sockets
	c.sockets = next
	c.mu.Unlock()
	if old != nil {
		old.close()
	}
}

// ping tests a direct tunnel end to end, since the peer may not have this node's key yet. Handshakes
// that cross each other stall WireGuard for 5 s, so only one end pings, and it leaves the first second
// to the workloads.
func (c *Carrier) ping(id overlay.NodeID, isDirect bool) {
	c.mu.Lock()
	p := c.peers[id]
	isDue := isDirect && p.wasDirect && c.cfg.Self < id
	p.wasDirect = isDirect
	c.mu.Unlock()

	if isDue {
		c.send(id, kindPing, nil)
	}
}

func (c *Carrier) receive(from netip.Addr, datagram []byte) {
	c.mu.Lock()
	id, known := c.byAddr[from]
	if known {
		c.peers[id].heard = time.Now()
	}
	c.mu.Unlock()
	if !known || len(datagram) == 0 {
		return
	}

	switch datagram[0] {
	case kindPing:
		c.send(id, kindPong, nil)
	case kindPacket:
		c.cfg.Receive(id, datagram[1:])
	}
}

// Reaches reports whether the tunnel to a peer is direct, and has just carried traffic.
func (c *Carrier) Reaches(id overlay.NodeID) bool {
	c.mu.Lock()
	p, tunnels := c.peers[id], c.tunnels
	responds := p != nil && c.sockets != nil && time.Since(p.heard) < silenceLimit
	c.mu.Unlock()
	return responds && tunnels.IsDirect(id)
}

// Send sends a gossip packet. A failure is a lost packet.
func (c *Carrier) Send(to overlay.NodeID, packet []byte) { c.send(to, kindPacket, packet) }

func (c *Carrier) send(to overlay.NodeID, kind byte, payload []byte) {
	if s, p, err := c.tunnelTo(to); err == nil {
		s.send(p.addr, append([]byte{kind}, payload...))
	}
}

func (c *Carrier) tunnelTo(id overlay.NodeID) (*sockets, *peer, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sockets == nil || c.peers[id] == nil {
		return nil, nil, errClosed
	}
	return c.sockets, c.peers[id], nil
}

// Dial connects to a peer's port. The connection is closed when the tunnel is removed.
func (c *Carrier) Dial(ctx context.Context, to overlay.NodeID, port Port) (conn net.Conn, err error) {
	s, p, err := c.tunnelTo(to)
	if err != nil {
		return nil, err
	}
	ns, err := c.cfg.Namespace()
	if err != nil {
		return nil, err
	}
	defer ns.Close()

	dialer := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(s.addr, 0))}
	err = netns.Do(ns, func() (err error) {
		conn, err = dialer.DialContext(ctx, "tcp6", netip.AddrPortFrom(p.addr, uint16(port)).String())
		return err
	})
	if err != nil {
		return nil, err
	}
	return tcpconn.CloseWith(p.lifetime, s.adopt(conn)), nil
}
