package hostinfo

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/afpacket"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

// Probe describes a test packet. The packet and its reply can be recognized anywhere on their path.
type Probe struct {
	From, To netip.Addr // same family; one of them may be changed by NAT on the path
	Proto    string     // "icmp" for an echo request, "tcp" or "udp"
	Mark     uint16     // ICMP echo identifier or source port
}

// CapturePoint is a link on which to capture probes.
type CapturePoint struct {
	NS      datapath.NS
	Link    string
	Wrapped int // bytes of encapsulation between the link header and the probe; see VXLANOverhead
}

// VXLANOverhead returns the size of the headers that precede the inner IP packet in a VXLAN packet
// to an address: IP, UDP, VXLAN and Ethernet (RFC 7348, section 5).
func VXLANOverhead(to netip.Addr) int {
	if to.Is6() {
		return 40 + 8 + 8 + 14
	}
	return 20 + 8 + 8 + 14
}

// CaptureResult records whether a probe and its reply were seen at a capture point.
type CaptureResult struct{ Probe, Answer bool }

// CaptureResults is indexed by capture point and then by probe. A row is nil if its link does not
// exist.
type CaptureResults [][]CaptureResult

// Watch captures probes until ctx is done or enough, which is called after each match, reports
// true. It calls ready once all captures have started. Other packets are discarded in the kernel by
// a short BPF filter.
func (t Tracer) Watch(
	ctx context.Context, at []CapturePoint, probes []Probe, ready func(), enough func(CaptureResults) bool,
) CaptureResults {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var mu sync.Mutex
	seen := make(CaptureResults, len(at))
	var wg sync.WaitGroup
	mu.Lock() // the other end's probe may arrive while later captures are still being added
	for i, l := range at {
		socket, err := t.watchAt(l, probes)
		if err != nil {
			continue
		}
		seen[i] = make([]CaptureResult, len(probes))
		wg.Go(func() {
			defer socket.Close()
			defer context.AfterFunc(ctx, func() { _ = socket.SetReadDeadline(time.Unix(1, 0)) })()
			for b := make([]byte, snapSize); ; {
				n, err := socket.Read(b)
				if err != nil && !errors.Is(err, unix.ENETDOWN) { // the link may come up again
					return
				}
				p, reply := find(b[min(n, l.Wrapped):n], probes)
				if p < 0 {
					continue
				}
				mu.Lock()
				if reply {
					seen[i][p].Answer = true
				} else {
					seen[i][p].Probe = true
				}
				if enough(seen) {
					cancel()
				}
				mu.Unlock()
			}
		})
	}
	mu.Unlock()
	ready()
	<-ctx.Done()
	wg.Wait()
	return seen
}

const snapSize = 256 // bytes captured per packet

// watchAt opens a socket that receives a link's possible probes, without their link-layer header.
func (t Tracer) watchAt(at CapturePoint, probes []Probe) (socket *os.File, err error) {
	err = t.resolver.Do(at.NS, func() error {
		link, err := net.InterfaceByName(at.Link)
		if err != nil {
			return err
		}
		socket, err = afpacket.Open(afpacket.Config{
			Link: link.Index, Protocol: unix.ETH_P_ALL, Filter: filter(at.Wrapped, probes), NoHeader: true,
		})
		return err
	})
	return socket, err
}

// layout describes the fields of an IP packet that identify a probe.
type layout struct {
	version, number byte // IP version in the high nibble, and protocol number
	proto, head     int  // offset of the protocol number, and header length
	request, reply  byte // ICMP echo types
}

func (p Probe) layout() layout {
	l := layout{version: 0x40, proto: 9, head: 20, number: unix.IPPROTO_ICMP, request: 8}
	if p.To.Is6() {
		l = layout{
			version: 0x60, number: unix.IPPROTO_ICMPV6, proto: 6, head: 40, request: 128,
			reply: 129,
		}
	}
	switch p.Proto {
	case "tcp":
		l.number = unix.IPPROTO_TCP
	case "udp":
		l.number = unix.IPPROTO_UDP
	}
	return l
}

// filter accepts the packets with the protocol and mark of any probe.
func filter(wrapped int, probes []Probe) sockfilter.Program {
	var alternatives []sockfilter.All
	for _, p := range probes {
		alternatives = append(alternatives, p.conditions(wrapped)...)
	}
	return sockfilter.Accept(snapSize, alternatives...)
}

// conditions returns the alternatives that match the probe and its reply, if their IP header is at
// an offset.
func (p Probe) conditions(offset int) []sockfilter.All {
	l := p.layout()
	version := sockfilter.Uint8(offset).Masked(0xf0).Is(uint32(l.version))
	protocol := sockfilter.Uint8(offset + l.proto).Is(uint32(l.number))
	markAt := func(field int) sockfilter.All {
		return sockfilter.All{version, protocol, sockfilter.Uint16(offset + l.head + field).Is(uint32(p.Mark))}
	}

	if p.Proto == "icmp" {
		return []sockfilter.All{markAt(echoIDOffset)}
	}
	return []sockfilter.All{markAt(sourcePortOffset), markAt(destinationPortOffset)}
}

// Offsets in the transport header.
const sourcePortOffset, destinationPortOffset, echoIDOffset = 0, 2, 4

// find returns the index of the probe that an IP packet belongs to, or -1, and whether it is the
// reply.
func find(ip []byte, probes []Probe) (i int, reply bool) {
	for i, p := range probes {
		l := p.layout()
		if len(ip) < l.head+8 || ip[0]&0xf0 != l.version || ip[l.proto] != l.number {
			continue
		}
		from, to := netip.AddrFrom4([4]byte(ip[12:])), netip.AddrFrom4([4]byte(ip[16:]))
		if p.To.Is6() {
			from, to = netip.AddrFrom16([16]byte(ip[8:])), netip.AddrFrom16([16]byte(ip[24:]))
		}
		switch request, reply := p.marks(l, ip[l.head:]); {
		case request && (from == p.From || to == p.To):
			return i, false
		case reply && (from == p.To || to == p.From):
			return i, true
		}
	}
	return -1, false
}

// marks reports whether the transport header b has the mark of the probe or of its reply.
func (p Probe) marks(l layout, b []byte) (request, reply bool) {
	if p.Proto == "icmp" {
		own := binary.BigEndian.Uint16(b[4:]) == p.Mark
		return own && b[0] == l.request, own && b[0] == l.reply
	}
	return binary.BigEndian.Uint16(b) == p.Mark, binary.BigEndian.Uint16(b[2:]) == p.Mark
}
