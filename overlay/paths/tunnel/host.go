//go:build linux

package tunnel

import (
	"crypto/ed25519"
	"io"
	"net"
	"net/netip"
	"os"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/linux/rawudp"
	"github.com/heddle-net/heddle/overlay/paths/punch"
)

// Host is the machine that has the WireGuard devices.
type Host struct {
	Kernel  Kernel
	Sockets Sockets
	Key     ed25519.PrivateKey // the node's
	Ports   [2]uint16          // UDP ports of the two devices
	// Addrs returns the addresses at which a peer may be able to reach the host.
	Addrs func() []netip.Addr
}

// Kernel reads and changes the peers of the WireGuard devices.
type Kernel interface {
	// SetEndpoints sets the endpoints of a device's peers to the results of choose that are not zero.
	SetEndpoints(ns datapath.NS, link string, choose func(datapath.WGSession) datapath.WGMove) error
	// HandshakesBegun signals that peers have been written, and were sent an initiation.
	HandshakesBegun() <-chan struct{}
	Sessions(datapath.NS) ([]hostinfo.Session, error)
	RestartHandshake(datapath.WGPeerKey) error
	OpenNamespace(datapath.NS) (*os.File, error)
}

// Sockets opens the sockets beside the devices.
type Sockets interface {
	// DialDevice returns a loopback socket that is connected to a device's port.
	DialDevice(port uint16) (LoopbackConn, error)
	// ListenRaw returns a socket that shares the devices' ports, and receives only probes.
	ListenRaw(ipv6 bool, ports [2]uint16) (RawConn, error)
}

// LoopbackConn is a net.UDPConn.
type LoopbackConn interface {
	io.WriteCloser
	LocalAddr() net.Addr
	ReadMsgUDPAddrPort(b, control []byte) (n, controlLen, flags int, from netip.AddrPort, err error)
}

// RawConn is a rawudp.Conn.
type RawConn interface {
	io.Closer
	Send(device int, to netip.AddrPort, ttl int, b []byte) error
	Serve(handle func(device int, from netip.AddrPort, b []byte))
}

// LinuxSockets implements Sockets in the caller's namespace.
type LinuxSockets struct{}

// ListenRaw implements Sockets.
func (LinuxSockets) ListenRaw(ipv6 bool, ports [2]uint16) (RawConn, error) {
	return rawudp.Listen(ipv6, ports, punch.Magic)
}
