//go:build linux

package tunnel

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/paths/relay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Gossip and the API travel inside WireGuard between nodes that have a direct path for it, but cannot
// connect to each other otherwise. They then need no relay for as long as their workloads need none.
//
// The sockets are in the namespace of the WireGuard devices, which only peers can reach. WireGuard ties
// each source address to a peer's key.

// inbandPorts do not follow the node's configuration, because the namespace has no other users.
var inbandPorts = map[relay.Service]uint16{relay.Control: 5377, relay.Gossip: 5378}

// The first byte of each datagram.
const (
	kindPacket byte = iota
	kindPing
	kindPong
)

const silenceLimit = 3*pair.InbandInterval + pair.InbandInterval/2

var errClosed = errors.New("there is no WireGuard tunnel to the node")

// followNamespace opens the sockets, and again if the namespace was replaced.
func (t *Tunnels) followNamespace(self netip.Addr) error {
	ns, err := t.cfg.Kernel.OpenNamespace(plan.TunnelsNS())
	if err != nil {
		return err
	}
	defer ns.Close()
	inode, err := netns.InodeOf(ns)
	if err != nil {
		return err
	}
	if s := t.inband.Load(); s != nil && s.inode == inode {
		return nil
	}

	s, err := listen(ns, inode, self)
	if err != nil {
		return err
	}
	t.setInband(s)
	s.serve(t.receiveInband, t.cfg.Accept)
	return nil
}

func (t *Tunnels) setInband(next *inbandSockets) {
	if old := t.inband.Swap(next); old != nil {
		old.close()
	}
}

func (t *Tunnels) receiveInband(from netip.Addr, datagram []byte) {
	t.mu.Lock()
	sender := t.targets[from].probed
	t.mu.Unlock()
	if sender == nil || len(datagram) == 0 {
		return
	}

	sender.heard.Store(new(time.Now()))
	switch datagram[0] {
	case kindPing:
		t.sendInband(sender.id, kindPong, nil)
	case kindPacket:
		t.cfg.Receive(sender.id, datagram[1:])
	}
}

// HasHeard reports whether a datagram from a peer has just arrived inside its tunnel.
func (t *Tunnels) HasHeard(id overlay.NodeID) bool {
	remote := t.peer(id)
	if remote == nil || t.inband.Load() == nil {
		return false
	}
	heard := remote.heard.Load()
	return heard != nil && time.Since(*heard) < silenceLimit
}

// Ping makes both ends of a working tunnel hear each other.
func (t *Tunnels) Ping(to overlay.NodeID) { t.sendInband(to, kindPing, nil) }

// Send sends a gossip packet inside a tunnel. A failure is a lost packet.
func (t *Tunnels) Send(to overlay.NodeID, packet []byte) { t.sendInband(to, kindPacket, packet) }

func (t *Tunnels) sendInband(to overlay.NodeID, kind byte, payload []byte) {
	if s, remote := t.inband.Load(), t.peer(to); s != nil && remote != nil {
		s.send(remote.innerAddr, append([]byte{kind}, payload...))
	}
}

// Dial connects to a peer's gossip or control port. The connection is closed when the tunnel is.
func (t *Tunnels) Dial(ctx context.Context, to overlay.NodeID, service relay.Service) (conn net.Conn, err error) {
	s, remote := t.inband.Load(), t.peer(to)
	if s == nil || remote == nil {
		return nil, errClosed
	}
	ns, err := t.cfg.Kernel.OpenNamespace(plan.TunnelsNS())
	if err != nil {
		return nil, err
	}
	defer ns.Close()

	dialer := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(s.addr, 0))}
	err = netns.Do(ns, func() (err error) {
		conn, err = dialer.DialContext(ctx, "tcp6", netip.AddrPortFrom(remote.innerAddr, inbandPorts[service]).String())
		return err
	})
	if err != nil {
		return nil, err
	}
	return tcpconn.CloseWith(remote.lifetime, s.adopt(conn)), nil
}
