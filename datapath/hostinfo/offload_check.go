package hostinfo

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"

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

// CheckOffload sends each kind of packet from one workload's address to another's, until all are
// answered or ctx is done.
func (h *Host) CheckOffload(
	ctx context.Context, ns datapath.NS, from, to netip.Addr,
) (f OffloadResult, err error) {
	family := map[bool]string{true: "4", false: "6"}[to.Is4()]
	var echo, rawUDP, rawTCP *net.IPConn
	var udp *net.UDPConn
	err = h.resolver.Do(ns, func() (err error) {
		open := func(c **net.IPConn, network string) {
			if err == nil {
				*c, err = dialIP(network, from, to)
			}
		}
		open(&rawUDP, "ip"+family+":udp")
		open(&rawTCP, "ip"+family+":tcp")
		if err == nil {
			echo, err = dialEcho(from, to)
		}
		if err == nil {
			udp, err = net.DialUDP("udp"+family,
				net.UDPAddrFromAddrPort(netip.AddrPortFrom(from, 0)),
				net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, discardPort)))
		}
		return err
	})
	for _, c := range []*net.IPConn{echo, rawUDP, rawTCP} {
		if c != nil {
			defer c.Close()
		}
	}
	if err != nil {
		return f, fmt.Errorf("failed to open sockets for test packets from %s to %s: %w", from, to, err)
	}
	defer udp.Close()
	var wg sync.WaitGroup
	wg.Go(func() { f.Echo = len(sendEchoes(ctx, echo, to, randomID(), []int{84})) > 0 })
	wg.Go(func() { f.UDP = getsDatagramReply(ctx, udp, []byte("heddle doctor")) })
	wg.Go(func() { f.SummedUDP = getsDatagramReply(ctx, rawUDP, checksummedUDP(from, to)) })
	wg.Go(func() { f.SummedTCP = getsSYNReply(ctx, rawTCP, from, to) })
	wg.Go(func() { f.TCP = h.connects(ctx, ns, from, to) })
	wg.Wait()
	return f, nil
}

// connects reports whether a TCP connection attempt is accepted or refused.
func (h *Host) connects(ctx context.Context, ns datapath.NS, from, to netip.Addr) (yes bool) {
	d := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0))}
	_ = h.resolver.Do(ns, func() error {
		c, err := d.DialContext(ctx, "tcp", netip.AddrPortFrom(to, discardPort).String())
		if err == nil {
			c.Close()
		}
		yes = err == nil || errors.Is(err, syscall.ECONNREFUSED)
		return nil
	})
	return yes
}

// getsDatagramReply reports whether a datagram gets a reply, including "port unreachable".
func getsDatagramReply(ctx context.Context, c net.Conn, b []byte) (yes bool) {
	err := exchange(ctx, c, func() { _, _ = c.Write(b) }, func(got []byte) bool {
		yes = len(got) > 0
		return true
	})
	return yes || errors.Is(err, syscall.ECONNREFUSED)
}

// getsSYNReply reports whether the peer's kernel answers a raw TCP SYN. The local kernel has no
// socket for the connection, so it resets it.
func getsSYNReply(ctx context.Context, c *net.IPConn, from, to netip.Addr) (yes bool) {
	b := checksummedSYN(from, to)
	exchange(ctx, c, func() { _, _ = c.Write(b) }, func(got []byte) bool {
		yes = len(got) >= 4 && slices.Equal(got[:2], b[2:4]) && slices.Equal(got[2:4], b[:2])
		return yes
	})
	return yes
}

// checksummedUDP returns a UDP datagram (RFC 768) to the discard port, with its checksum.
func checksummedUDP(from, to netip.Addr) []byte {
	b := append(make([]byte, 8), "heddle doctor."...)
	binary.BigEndian.PutUint16(b, randomPort())
	binary.BigEndian.PutUint16(b[2:], discardPort)
	binary.BigEndian.PutUint16(b[4:], uint16(len(b)))
	binary.BigEndian.PutUint16(b[6:], arp.TransportChecksum(from, to, unix.IPPROTO_UDP, b))
	return b
}

// checksummedSYN returns a TCP SYN (RFC 9293) to the discard port, with its checksum.
func checksummedSYN(from, to netip.Addr) []byte {
	b := make([]byte, 20)
	binary.BigEndian.PutUint16(b, randomPort())
	binary.BigEndian.PutUint16(b[2:], discardPort)
	binary.BigEndian.PutUint32(b[4:], rand.Uint32())
	b[12], b[13] = 5<<4, 0x02 // data offset in words; SYN flag
	binary.BigEndian.PutUint16(b[14:], 1024)
	binary.BigEndian.PutUint16(b[16:], arp.TransportChecksum(from, to, unix.IPPROTO_TCP, b))
	return b
}

func randomPort() uint16 { return uint16(49152 + rand.N(16384)) } // the dynamic range of RFC 6335
