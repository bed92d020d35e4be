package hostinfo

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/arp"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

// A probe's payload is a cookie and a token.
const (
	probeCookieAt = icmpSize
	probeTokenAt  = probeCookieAt + 4
	probeSize     = probeTokenAt + 8

	probeSnapSize = 60 + probeSize // with the longest IPv4 header

	// Requests that wait for ARP or a handshake with a dead host are charged to the socket.
	probeSendBuffer = 4 << 20
)

// probeSocket implements datapath.ProbeSocket.
type probeSocket struct {
	at     datapath.ProbePoint
	cookie uint32 // keeps workloads from filling the socket's queue
	echoes *net.IPConn
	taps   []*destinationTap
}

// OpenProbeSocket opens the sockets at a point. The caller must call Serve, which closes them.
func (h *Host) OpenProbeSocket(at datapath.ProbePoint) (datapath.ProbeSocket, error) {
	s := &probeSocket{at: at, cookie: rand.Uint32()}
	err := h.resolver.Visit(at.NS, func() error {
		if err := s.listen(); err != nil {
			return err
		}
		return s.addTap(at.Device, encapsulation{})
	})
	if err == nil && at.Uplink.Name != "" {
		packets := forWireGuard
		if at.Uplink.NS == (datapath.NS{}) {
			packets = forUnderlay
		}
		err = h.resolver.Visit(at.Uplink.NS, func() error { return s.addTap(at.Uplink.Name, packets) })
	}

	if err != nil {
		s.close()
		return nil, fmt.Errorf("failed to open the probe sockets of namespace %s: %w", at.NS, err)
	}
	return s, nil
}

func (s *probeSocket) listen() (err error) {
	network, kind, cookie := "ip6:58", sockfilter.Uint8(0), sockfilter.Uint32(probeCookieAt)
	if s.at.Source.Is4() {
		network, kind, cookie = "ip4:1", kind.AfterIPv4Header(), cookie.AfterIPv4Header()
	}
	if s.echoes, err = net.ListenIP(network, &net.IPAddr{IP: s.at.Source.AsSlice()}); err != nil {
		return err
	}

	isReply := sockfilter.All{kind.Is(uint32(familyOf(s.at.Source).echoReply)), cookie.Is(s.cookie)}
	return withDescriptor(s.echoes, func(fd int) error {
		if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, probeSendBuffer) != nil {
			_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, probeSendBuffer) // in a user namespace
		}
		return sockfilter.Accept(probeSnapSize, isReply).Attach(fd)
	})
}

func (s *probeSocket) addTap(link string, e encapsulation) error {
	tap, err := openDestinationTap(link, e)
	if err == nil {
		s.taps = append(s.taps, tap)
	}
	return err
}

func (s *probeSocket) close() {
	if s.echoes != nil {
		_ = s.echoes.Close()
	}
	for _, tap := range s.taps {
		_ = tap.file.Close()
	}
}

func (s *probeSocket) Send(to netip.Addr, token uint64) error {
	request := familyOf(to).echoMessage(uint16(s.cookie), uint16(token), probeSize)
	binary.BigEndian.PutUint32(request[probeCookieAt:], s.cookie)
	binary.BigEndian.PutUint64(request[probeTokenAt:], token)

	return withDescriptor(s.echoes, func(fd int) error {
		// A request must not take the default route, and the bridge may have been replaced since the last.
		if err := unix.BindToDevice(fd, s.at.Bridge); err != nil {
			return err
		}
		if to.Is4() {
			binary.BigEndian.PutUint16(request[icmpChecksumAt:], arp.Checksum(request))
			return unix.Sendto(fd, request, 0, &unix.SockaddrInet4{Addr: to.As4()})
		}
		return unix.Sendto(fd, request, 0, &unix.SockaddrInet6{Addr: to.As16()})
	})
}

func (s *probeSocket) Serve(ctx context.Context, reply func(uint64), traffic func([]datapath.MAC) bool) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	var readers sync.WaitGroup
	readers.Go(func() { fail(s.readReplies(reply)) })
	for _, tap := range s.taps {
		readers.Go(func() { fail(tap.serve(traffic)) })
	}

	<-ctx.Done()
	s.close()
	readers.Wait()
	return context.Cause(ctx)
}

func (s *probeSocket) readReplies(reply func(uint64)) error {
	buf := make([]byte, probeSnapSize)
	for {
		n, _, err := s.echoes.ReadFromIP(buf) // without the IPv4 header
		if err != nil {
			return err
		}
		if n == probeSize {
			reply(binary.BigEndian.Uint64(buf[probeTokenAt:]))
		}
	}
}

// withDescriptor calls f with a socket's file descriptor, unless the socket is closed.
func withDescriptor(c syscall.Conn, f func(fd int) error) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}

	var result error
	err = raw.Control(func(fd uintptr) { result = f(int(fd)) })
	return errors.Join(err, result)
}

// AwaitEchoRequest reports whether an echo request from a peer reaches a local address before ctx is
// done. It sends nothing.
func (h *Host) AwaitEchoRequest(ctx context.Context, ns datapath.NS, local, peer netip.Addr) (arrived bool, err error) {
	var c *net.IPConn
	err = h.resolver.Visit(ns, func() (err error) {
		c, err = dialEcho(local, peer)
		return err
	})
	if err != nil {
		return false, fmt.Errorf("failed to listen for probes from %s in namespace %s: %w", peer, ns, err)
	}
	defer c.Close()

	_ = exchange(ctx, c, func() {}, func(message []byte) bool { // its errors are about this node's own probes
		arrived = len(message) > 0 && message[0] == familyOf(peer).echoRequest
		return arrived
	})
	return arrived, nil
}
