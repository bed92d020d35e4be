package hostinfo

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/arp"
)

// resendInterval is how long a test packet may go unanswered before it is sent again.
const resendInterval = 200 * time.Millisecond

// ProbeMTU returns those packet sizes, in bytes including the IP header, that reach an address
// unfragmented. It sends echo requests with fragmentation disabled until all are answered or ctx is
// done.
func (h *Host) ProbeMTU(ctx context.Context, to netip.Addr, sizes []int) (passed []int, err error) {
	var c *net.IPConn
	err = h.resolver.Do(datapath.NS{}, func() (err error) {
		c, err = dialEcho(netip.Addr{}, to)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("failed to open a socket for echo requests to %s: %w", to, err)
	}
	defer c.Close()

	if err := disableFragmentation(c, to); err != nil {
		return nil, err
	}
	return sendEchoes(ctx, c, to, randomID(), sizes), nil
}

// dialEcho opens a socket for echo requests in the calling thread's namespace.
func dialEcho(from, to netip.Addr) (*net.IPConn, error) {
	network := "ip4:icmp"
	if to.Is6() {
		network = "ip6:ipv6-icmp"
	}
	return dialIP(network, from, to)
}

func dialIP(network string, from, to netip.Addr) (*net.IPConn, error) {
	var local *net.IPAddr
	if from.IsValid() {
		local = &net.IPAddr{IP: from.AsSlice()}
	}
	return net.DialIP(network, local, &net.IPAddr{IP: to.AsSlice(), Zone: to.Zone()})
}

func randomID() uint16 { return uint16(rand.N(1 << 16)) }

// getsEchoReply sends echo requests until one is answered or ctx is done.
func getsEchoReply(ctx context.Context, c *net.IPConn, to netip.Addr, id uint16) bool {
	return len(sendEchoes(ctx, c, to, id, []int{pingSize})) > 0
}

const pingSize = 84 // as in ping(8)

// checksummedEcho returns the echo request for an IP packet of the given size.
func checksummedEcho(to netip.Addr, id, sequence uint16, size int) []byte {
	family := familyOf(to)
	request := family.echoMessage(id, sequence, size-family.headerSize)
	if to.Is4() { // the kernel computes ICMPv6 checksums
		padded := append(slices.Clip(request), make([]byte, len(request)%2)...)
		binary.BigEndian.PutUint16(request[icmpChecksumAt:], arp.Checksum(padded))
	}
	return request
}

// sendEchoes sends echo requests of each size until all are answered or ctx is done. It returns the
// answered sizes in order. A request's sequence number is the index of its size.
func sendEchoes(
	ctx context.Context, c *net.IPConn, to netip.Addr, id uint16, sizes []int,
) (passed []int) {
	family := familyOf(to)

	send := func() {
		for i, size := range sizes {
			if slices.Contains(passed, size) {
				continue
			}
			request := checksummedEcho(to, id, uint16(i), size)
			_, _ = c.Write(request) // a packet above the link's MTU counts as unanswered
		}
	}
	receive := func(reply []byte) (done bool) {
		if len(reply) >= icmpSize && reply[0] == family.echoReply && echoID(reply) == id {
			i := int(binary.BigEndian.Uint16(reply[echoSequenceAt:]))
			if i < len(sizes) && !slices.Contains(passed, sizes[i]) {
				passed = append(passed, sizes[i])
			}
		}
		return len(passed) == len(sizes)
	}

	exchange(ctx, c, send, receive)
	slices.Sort(passed)
	return passed
}

// exchange calls send periodically and passes each reply, without its IPv4 header, to receive, until
// that reports true or ctx is done. After a read error other than a timeout it passes an empty
// reply. It returns the last such error.
func exchange(
	ctx context.Context, c net.Conn, send func(), receive func(reply []byte) (done bool),
) (lastErr error) {
	stop := context.AfterFunc(ctx, func() { _ = c.SetReadDeadline(longAgo) })
	defer stop()

	buf := make([]byte, 1<<16)
	for ctx.Err() == nil {
		send()
		_ = c.SetReadDeadline(time.Now().Add(resendInterval))

		for ctx.Err() == nil {
			n, err := c.Read(buf)
			if netErr, ok := err.(net.Error); ok && netErr.Timeout() {
				break
			}
			if err != nil {
				lastErr = err // an ICMP error for an earlier packet
			}
			if receive(withoutIPv4Header(c, buf[:n])) {
				return lastErr
			}
		}
	}
	return lastErr
}

// longAgo is a deadline that interrupts a read at once.
var longAgo = time.Unix(1, 0)

// withoutIPv4Header removes the header that a raw IPv4 socket includes in what it reads.
func withoutIPv4Header(c net.Conn, packet []byte) []byte {
	_, isRaw := c.(*net.IPConn)
	if !isRaw || len(packet) == 0 || packet[0]>>4 != 4 || c.RemoteAddr().(*net.IPAddr).IP.To4() == nil {
		return packet
	}
	headerSize := int(packet[0]&0xf) * 4
	return packet[min(len(packet), headerSize):]
}

// disableFragmentation makes a socket send unfragmented packets regardless of the cached path MTU.
func disableFragmentation(c *net.IPConn, to netip.Addr) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}

	var optionErr error
	err = raw.Control(func(fd uintptr) {
		if to.Is4() {
			optionErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE)
		} else {
			optionErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER,
				unix.IPV6_PMTUDISC_PROBE)
		}
	})
	if err != nil {
		return err
	}
	if optionErr != nil {
		return fmt.Errorf("failed to disable fragmentation of echo requests: %w", optionErr)
	}
	return nil
}
