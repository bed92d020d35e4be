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
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/arp"
)

// OffloadResult records which kinds of packets from one workload were answered by another. A "port
// closed" reply counts as an answer. Summed packets have their checksum computed in software. The
// others leave it to the NIC, and some NICs get it wrong inside VXLAN.
type OffloadResult struct {
	Echo                 bool
	TCP, UDP             bool
	SummedTCP, SummedUDP bool
}

const discardPort = 9 // rarely has a listener

// ProbePort is the port of workloads to which diagnostics send their test packets.
const ProbePort = discardPort

// CheckOffload sends each kind of packet from one workload's address to another's, until all are
// answered or ctx is done.
func (h *Host) CheckOffload(
	ctx context.Context, ns datapath.NS, from, to netip.Addr,
) (result OffloadResult, err error) {
	var sockets offloadSockets
	defer sockets.close()
	if err := h.resolver.Do(ns, func() error { return sockets.open(from, to) }); err != nil {
		return result, fmt.Errorf("failed to open sockets for test packets from %s to %s: %w", from, to, err)
	}

	var wg sync.WaitGroup
	wg.Go(func() { result.Echo = getsEchoReply(ctx, sockets.echo, to, randomID()) })
	wg.Go(func() { result.UDP = getsDatagramReply(ctx, sockets.udp, []byte("heddle doctor")) })
	wg.Go(func() { result.SummedUDP = getsDatagramReply(ctx, sockets.rawUDP, checksummedUDP(from, to)) })
	wg.Go(func() { result.SummedTCP = getsSYNReply(ctx, sockets.rawTCP, from, to) })
	wg.Go(func() { result.TCP = h.connectsSoon(ctx, ns, from, to) })
	wg.Wait()
	return result, nil
}

// offloadSockets are the sockets that send the test packets.
type offloadSockets struct {
	echo, rawUDP, rawTCP *net.IPConn
	udp                  *net.UDPConn
}

// open opens the sockets in the calling thread's namespace. Call close even if it fails.
func (s *offloadSockets) open(from, to netip.Addr) (err error) {
	family := "6"
	if to.Is4() {
		family = "4"
	}

	if s.rawUDP, err = dialIP("ip"+family+":udp", from, to); err != nil {
		return err
	}
	if s.rawTCP, err = dialIP("ip"+family+":tcp", from, to); err != nil {
		return err
	}
	if s.echo, err = dialEcho(from, to); err != nil {
		return err
	}
	s.udp, err = net.DialUDP("udp"+family,
		net.UDPAddrFromAddrPort(netip.AddrPortFrom(from, 0)),
		net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, discardPort)))
	return err
}

func (s *offloadSockets) close() {
	for _, c := range []*net.IPConn{s.echo, s.rawUDP, s.rawTCP} {
		if c != nil {
			c.Close()
		}
	}
	if s.udp != nil {
		s.udp.Close()
	}
}

// connectsSoon reports whether one of repeated attempts connects. The kernel would repeat a SYN less often than
// the other test packets are, so a congested path would look like one that corrupts checksums.
func (h *Host) connectsSoon(ctx context.Context, ns datapath.NS, from, to netip.Addr) bool {
	attempts, answered := context.WithCancelCause(ctx)
	defer answered(nil)
	errAnswered := errors.New("answered")

	var wg sync.WaitGroup
	for attempts.Err() == nil {
		wg.Go(func() {
			if h.connects(attempts, ns, from, to) {
				answered(errAnswered)
			}
		})
		select {
		case <-attempts.Done():
		case <-time.After(resendInterval):
		}
	}
	wg.Wait()
	return context.Cause(attempts) == errAnswered
}

// connects reports whether a TCP connection attempt is accepted or refused.
func (h *Host) connects(ctx context.Context, ns datapath.NS, from, to netip.Addr) (answered bool) {
	dialer := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0))}
	_ = h.resolver.Do(ns, func() error {
		c, err := dialer.DialContext(ctx, "tcp", netip.AddrPortFrom(to, discardPort).String())
		if err == nil {
			c.Close()
		}
		answered = err == nil || errors.Is(err, syscall.ECONNREFUSED)
		return nil
	})
	return answered
}

// getsDatagramReply reports whether a datagram gets a reply, including "port unreachable".
func getsDatagramReply(ctx context.Context, c net.Conn, datagram []byte) (answered bool) {
	_, isRaw := c.(*net.IPConn)
	err := exchange(ctx, c, func() { _, _ = c.Write(datagram) }, func(reply []byte) bool {
		if isRaw && len(reply) > 0 && !isReplyTo(datagram, reply) { // such as the peer's own probe
			return false
		}
		answered = len(reply) > 0
		return true
	})
	return answered || errors.Is(err, syscall.ECONNREFUSED)
}

// getsSYNReply reports whether the peer's kernel answers a raw TCP SYN. The local kernel has no
// socket for the connection, so it resets it.
func getsSYNReply(ctx context.Context, c *net.IPConn, from, to netip.Addr) (answered bool) {
	syn := checksummedSYN(from, to)
	exchange(ctx, c, func() { _, _ = c.Write(syn) }, func(reply []byte) bool {
		answered = isReplyTo(syn, reply)
		return answered
	})
	return answered
}

func isReplyTo(request, reply []byte) bool {
	return len(reply) >= 4 && sourcePort(reply) == destinationPort(request) && destinationPort(reply) == sourcePort(request)
}

// checksummedUDP returns a UDP datagram (RFC 768) to the discard port, with its checksum.
func checksummedUDP(from, to netip.Addr) []byte {
	b := udpDatagram(randomPort(), discardPort, "heddle doctor.")
	binary.BigEndian.PutUint16(b[udpChecksumAt:], arp.TransportChecksum(from, to, unix.IPPROTO_UDP, b))
	return b
}

// checksummedSYN returns a TCP SYN (RFC 9293) to the discard port, with its checksum.
func checksummedSYN(from, to netip.Addr) []byte {
	b := synSegment(randomPort(), discardPort)
	binary.BigEndian.PutUint16(b[tcpChecksumAt:], arp.TransportChecksum(from, to, unix.IPPROTO_TCP, b))
	return b
}

func randomPort() uint16 { return uint16(49152 + rand.N(16384)) } // the dynamic range of RFC 6335
