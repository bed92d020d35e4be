package announce

import (
	"fmt"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/arp"
	"github.com/heddle-net/heddle/datapath/linux/afpacket"
)

type responder struct {
	address  netip.Addr
	mac      datapath.MAC
	frames   *os.File
	group    *os.File // holds the membership of the solicited-node multicast group
	conflict atomic.Pointer[datapath.MAC]
	reading  sync.WaitGroup
}

// Respond starts answering ARP or neighbour solicitations for a on a segment. A request is answered
// only if mayReply returns true.
func (Host) Respond(
	a netip.Addr, on datapath.Segment, mayReply func() bool,
) (datapath.Responder, error) {
	r := &responder{address: a, mac: on.MAC}
	if err := r.open(on.Index); err != nil {
		r.Close()
		return nil, fmt.Errorf("failed to listen on %s: %w", on.Link, err)
	}
	r.reading.Go(func() { r.read(mayReply) })
	return r, nil
}

func (r *responder) open(link int32) (err error) {
	c := afpacket.Config{Link: int(link), Protocol: unix.ETH_P_ARP}
	if r.address.Is6() {
		c.Protocol, c.Filter = unix.ETH_P_IPV6, arp.NeighborFilter
		if err := r.joinSolicitedNode(link); err != nil {
			return err
		}
	}
	r.frames, err = afpacket.Open(c)
	return err
}

// joinSolicitedNode joins the address's solicited-node group (RFC 4291, section 2.7.1), so that
// switches forward its solicitations.
func (r *responder) joinSolicitedNode(link int32) error {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	r.group = os.NewFile(uintptr(fd), "multicast socket")

	a := r.address.As16()
	group := [16]byte{0xff, 2, 11: 1, 0xff, a[13], a[14], a[15]} // ff02::1:ffXX:XXXX
	request := &unix.IPv6Mreq{Multiaddr: group, Interface: uint32(link)}
	return unix.SetsockoptIPv6Mreq(fd, unix.IPPROTO_IPV6, unix.IPV6_JOIN_GROUP, request)
}

// read handles frames until the socket is closed.
func (r *responder) read(mayReply func() bool) {
	raw, closed := r.frames.SyscallConn()
	b := make([]byte, 128)
	for closed == nil {
		var n int
		var from unix.Sockaddr
		closed = raw.Read(func(fd uintptr) bool {
			var err error
			n, from, err = unix.Recvfrom(int(fd), b, 0)
			return err != unix.EAGAIN
		})
		// Frames of other VLANs arrive as PACKET_OTHERHOST.
		if at, ok := from.(*unix.SockaddrLinklayer); !ok || at.Pkttype == unix.PACKET_OTHERHOST {
			continue
		}

		if a, ok := arp.Read(b[:n]); ok && a.IP == r.address && a.MAC != r.mac {
			r.conflict.Store(&a.MAC)
		}
		if reply := arp.Reply(b[:n], r.address, r.mac); reply != nil && mayReply() {
			_ = r.send(reply) // the client retries if the reply is lost
		}
	}
}

func (r *responder) send(frame []byte) error {
	_, err := r.frames.Write(frame)
	return err
}

func (r *responder) Probe() error { return r.send(arp.Request(r.address, netip.Addr{}, r.mac)) }

func (r *responder) Announce() error {
	frame, _ := arp.Announcement(r.address, r.mac)
	return r.send(frame)
}

func (r *responder) Conflict() (mac datapath.MAC, heard bool) {
	if m := r.conflict.Swap(nil); m != nil {
		return *m, true
	}
	return mac, false
}

func (r *responder) Close() {
	_, _ = r.frames.Close(), r.group.Close() // either may be nil
	r.reading.Wait()
}
