//go:build linux

// Package rawudp sends and receives UDP datagrams on ports that another socket owns, such as those
// of a kernel WireGuard device. The owner still receives every datagram.
package rawudp

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

// The layout of a UDP header.
const (
	sourcePortAt      = 0
	destinationPortAt = 2
	lengthAt          = 4
	checksumAt        = 6
	headerSize        = 8
)

const (
	maxPacket = 2048 // longer datagrams are not received
	// bufferSize leaves room for datagrams that wait for the ARP reply of a host that does not exist.
	bufferSize = 4 << 20
)

// Conn is a raw socket for one address family. While it is open, the kernel runs its filter on each
// UDP packet of that family that is delivered to the host.
type Conn struct {
	conn  *net.IPConn
	raw   syscall.RawConn
	ports [2]uint16
}

// Listen opens a socket that receives the datagrams for two ports whose payload starts with prefix.
func Listen(ipv6 bool, ports [2]uint16, prefix uint32) (*Conn, error) {
	network := "ip4:17"
	if ipv6 {
		network = "ip6:17"
	}
	conn, err := net.ListenIP(network, nil)
	if err != nil {
		return nil, fmt.Errorf("failed to open a raw socket: %w", err)
	}

	c := &Conn{conn: conn, ports: ports}
	if c.raw, err = conn.SyscallConn(); err == nil {
		err = c.control(func(fd int) error { return configure(fd, ipv6, filter(ipv6, ports, prefix)) })
	}
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("failed to configure a raw socket: %w", err)
	}
	return c, nil
}

func (c *Conn) control(f func(fd int) error) (err error) {
	if closed := c.raw.Control(func(fd uintptr) { err = f(int(fd)) }); closed != nil {
		return closed
	}
	return err
}

func configure(fd int, ipv6 bool, program sockfilter.Program) error {
	// Best effort: the socket also works with a smaller buffer.
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, bufferSize)

	err := errors.Join(program.Attach(fd), unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_BROADCAST, 0))
	if err == nil && ipv6 {
		err = unix.SetsockoptInt(fd, unix.SOL_IPV6, unix.IPV6_CHECKSUM, checksumAt)
	}
	return err
}

// filter accepts the datagrams for two ports whose payload starts with prefix. It sees the IP header
// only for IPv4.
func filter(ipv6 bool, ports [2]uint16, prefix uint32) sockfilter.Program {
	port, payload := sockfilter.Uint16(destinationPortAt), sockfilter.Uint32(headerSize)
	if !ipv6 {
		port, payload = port.AfterIPv4Header(), payload.AfterIPv4Header()
	}
	return sockfilter.Accept(maxPacket,
		sockfilter.All{port.Is(uint32(ports[0]), uint32(ports[1])), payload.Is(prefix)})
}

// Serve calls handle with each datagram and the index of its port, until the socket is closed. The
// payload is valid only during the call, and IPv4 checksums are not verified.
func (c *Conn) Serve(handle func(port int, from netip.AddrPort, payload []byte)) {
	b := make([]byte, maxPacket)
	for {
		n, from, err := c.conn.ReadFromIP(b)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		isComplete := n >= headerSize && int(binary.BigEndian.Uint16(b[lengthAt:])) == n
		if err != nil || !isComplete {
			continue
		}

		port := slices.Index(c.ports[:], binary.BigEndian.Uint16(b[destinationPortAt:]))
		if port < 0 {
			continue // it arrived before the filter was attached
		}

		ip, _ := netip.AddrFromSlice(from.IP)
		handle(port, netip.AddrPortFrom(ip.Unmap(), binary.BigEndian.Uint16(b[sourcePortAt:])), b[headerSize:n])
	}
}

// Send sends a datagram from the port with the given index, without blocking. A ttl of 0 means the
// default.
//
// An IPv4 datagram has no checksum, which also keeps the receiver's GRO from appending it to the
// owner's datagrams, where the filter would miss it.
func (c *Conn) Send(port int, to netip.AddrPort, ttl int, payload []byte) error {
	datagram := make([]byte, headerSize, headerSize+len(payload))
	binary.BigEndian.PutUint16(datagram[sourcePortAt:], c.ports[port])
	binary.BigEndian.PutUint16(datagram[destinationPortAt:], to.Port())
	binary.BigEndian.PutUint16(datagram[lengthAt:], uint16(headerSize+len(payload)))
	datagram = append(datagram, payload...)

	var addr unix.Sockaddr = &unix.SockaddrInet6{Addr: to.Addr().As16()}
	if to.Addr().Is4() {
		addr = &unix.SockaddrInet4{Addr: to.Addr().As4()}
	}
	var oob []byte
	if ttl != 0 {
		oob = ttlMessage(to.Addr(), ttl)
	}

	return c.control(func(fd int) error { return unix.Sendmsg(fd, datagram, oob, addr, unix.MSG_DONTWAIT) })
}

// ttlMessage returns the control message that sets the TTL or hop limit of a packet to an address.
func ttlMessage(to netip.Addr, ttl int) []byte {
	const size = 4 // of a C int
	message := make([]byte, unix.CmsgSpace(size))

	header := (*unix.Cmsghdr)(unsafe.Pointer(&message[0]))
	header.Level, header.Type = unix.SOL_IPV6, unix.IPV6_HOPLIMIT
	if to.Is4() {
		header.Level, header.Type = unix.SOL_IP, unix.IP_TTL
	}
	header.SetLen(unix.CmsgLen(size))

	binary.NativeEndian.PutUint32(message[unix.CmsgLen(0):], uint32(ttl))
	return message
}

// Close closes the socket, which makes Serve return.
func (c *Conn) Close() error { return c.conn.Close() }
