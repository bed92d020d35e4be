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

const (
	echoHead     = 8 // size of the ICMP echo header (RFC 792, RFC 4443)
	echoInterval = 200 * time.Millisecond
)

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

// sendEchoes sends echo requests of each size until all are answered or ctx is done. It returns the
// answered sizes in order.
func sendEchoes(
	ctx context.Context, c *net.IPConn, to netip.Addr, id uint16, sizes []int,
) (passed []int) {
	request, reply, head := byte(8), byte(0), 20
	if to.Is6() {
		request, reply, head = 128, 129, 40
	}
	send := func() {
		for i, size := range sizes {
			if slices.Contains(passed, size) {
				continue
			}
			m := make([]byte, max(size-head, echoHead))
			m[0] = request
			binary.BigEndian.PutUint16(m[4:], id)
			binary.BigEndian.PutUint16(m[6:], uint16(i))
			if to.Is4() { // the kernel computes ICMPv6 checksums
				binary.BigEndian.PutUint16(m[2:],
					arp.Checksum(append(slices.Clip(m), make([]byte, len(m)%2)...)))
			}
			_, _ = c.Write(m) // a packet above the link's MTU counts as unanswered
		}
	}
	exchange(ctx, c, send, func(b []byte) bool {
		if len(b) >= echoHead && b[0] == reply && binary.BigEndian.Uint16(b[4:]) == id {
			if i := int(binary.BigEndian.Uint16(b[6:])); i < len(sizes) &&
				!slices.Contains(passed, sizes[i]) {
				passed = append(passed, sizes[i])
			}
		}
		return len(passed) == len(sizes)
	})
	slices.Sort(passed)
	return passed
}

// exchange calls send periodically and passes each reply, without its IPv4 header, to enough, until
// that reports true or ctx is done. After a read error other than a timeout it passes an empty
// reply. It returns the last such error.
func exchange(
	ctx context.Context, c net.Conn, send func(), enough func(b []byte) bool,
) (last error) {
	stop := context.AfterFunc(ctx, func() { _ = c.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	_, raw := c.(*net.IPConn)
	buf := make([]byte, 1<<16)
	for ctx.Err() == nil {
		send()
		_ = c.SetReadDeadline(time.Now().Add(echoInterval))
		for ctx.Err() == nil {
			n, err := c.Read(buf)
			if t, ok := err.(net.Error); ok && t.Timeout() {
				break
			}
			if err != nil {
				last = err // an ICMP error for an earlier packet
			}
			b := buf[:n]
			if raw && n > 0 && b[0]>>4 == 4 && c.RemoteAddr().(*net.IPAddr).IP.To4() != nil {
				b = b[min(n, int(b[0]&0xf)*4):]
			}
			if enough(b) {
				return last
			}
		}
	}
	return last
}

// disableFragmentation makes a socket send unfragmented packets regardless of the cached path MTU.
func disableFragmentation(c *net.IPConn, to netip.Addr) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	var opt error
	err = raw.Control(func(fd uintptr) {
		if to.Is4() {
			opt = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MTU_DISCOVER,
				unix.IP_PMTUDISC_PROBE)
		} else {
			opt = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER,
				unix.IPV6_PMTUDISC_PROBE)
		}
	})
	if err == nil && opt != nil {
		err = fmt.Errorf("failed to disable fragmentation of echo requests: %w", opt)
	}
	return err
}
