//go:build linux

package tunnel

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/relay"
)

// receiveBuffer is large enough for the bursts of WireGuard, which has no flow control.
const receiveBuffer = 4 << 20

// link connects one WireGuard device with the same device of a peer.
type link struct {
	// conn is the peer's endpoint while it is relayed. It is connected to the device's port, so the
	// kernel discards what other local processes send to it.
	conn   LoopbackConn
	addr   netip.AddrPort
	direct atomic.Pointer[netip.AddrPort] // nil while relayed
	seen   bool                           // the writer has read the device's endpoint since the link was opened
}

// openPeer opens a link for each device, and starts forwarding what the device sends to it.
func (t *Tunnels) openPeer(id overlay.NodeID, inner netip.Addr) (*peer, error) {
	remote := &peer{id: id, innerAddr: inner}
	remote.lifetime, remote.end = context.WithCancel(context.Background())
	for device, port := range t.cfg.Ports {
		conn, err := t.cfg.Sockets.DialDevice(port)
		if err != nil {
			remote.close()
			return nil, err
		}

		local := conn.LocalAddr().(*net.UDPAddr).AddrPort()
		l := &link{
			conn: conn,
			addr: netip.AddrPortFrom(local.Addr().Unmap(), local.Port()),
		}
		remote.links[device] = l
		t.tasks.Go(func() { t.forward(l, id, device) })
	}
	return remote, nil
}

func (p *peer) close() {
	p.end()
	for _, l := range p.links {
		if l != nil {
			l.conn.Close()
		}
	}
}

// DialDevice implements Sockets.
func (LinuxSockets) DialDevice(port uint16) (LoopbackConn, error) {
	conn, err := net.DialUDP("udp4", nil, &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(port)})
	if err != nil {
		return nil, err
	}

	// Best effort: both options only improve throughput.
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, receiveBuffer)
			_ = unix.SetsockoptInt(int(fd), unix.SOL_UDP, unix.UDP_GRO, 1)
		})
	}
	return conn, nil
}

// forward passes on the packets that a device sends to a link, until the link is closed.
func (t *Tunnels) forward(l *link, to overlay.NodeID, device int) {
	buf := make([]byte, 1<<16)
	control := make([]byte, unix.CmsgSpace(4))
	for {
		n, controlLen, _, _, err := l.conn.ReadMsgUDPAddrPort(buf, control)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil || n == 0 { // ECONNREFUSED if the device did not exist when it was sent a packet
			continue
		}

		direct := l.direct.Load()
		for packet := range slices.Chunk(buf[:n], segmentSize(control[:controlLen], n)) {
			if direct == nil {
				t.cfg.Relay(to, relay.WireGuard0+relay.Service(device), packet)
			} else {
				// A late packet from the relay has made WireGuard roam back to this link. Relaying the
				// reply would do the same to the peer, and both would stay relayed.
				t.raw.Load().send(device, *direct, 0, packet)
			}
		}
		if direct != nil {
			t.recheck.Send()
		}
	}
}

// segmentSize returns the size of the datagrams that UDP_GRO has joined into total bytes.
func segmentSize(control []byte, total int) int {
	if len(control) >= unix.CmsgLen(4) { // no other control message is enabled
		if size := int(binary.NativeEndian.Uint32(control[unix.CmsgLen(0):])); size > 0 {
			return size
		}
	}
	return total
}

// ReceiveRelayed handles a probe, an offer or a WireGuard packet that has arrived through a relay.
func (t *Tunnels) ReceiveRelayed(from overlay.NodeID, service relay.Service, b []byte) {
	if service == relay.Paths {
		t.receive(0, netip.AddrPort{}, b)
	} else if sender := t.peer(from); sender != nil {
		_, _ = sender.links[service-relay.WireGuard0].conn.Write(b) // a failure is a lost packet
	}
}
