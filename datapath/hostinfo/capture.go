package hostinfo

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"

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
	return familyOf(to).headerSize + udpSize + vxlanSize + ethernetSize
}

// CaptureResult records whether a probe and its reply were seen at a capture point.
type CaptureResult struct{ Probe, Answer bool }

// CaptureResults is indexed by capture point and then by probe. A row is nil if its link does not
// exist.
type CaptureResults [][]CaptureResult

// Watch captures probes until ctx is done or enough, which is called after each match, reports
// true. It calls ready once all captures have started. The results cover every packet that has passed
// by the end. Other packets are discarded in the kernel by a short BPF filter.
func (t Tracer) Watch(
	ctx context.Context, points []CapturePoint, probes []Probe, ready func(), enough func(CaptureResults) bool,
) CaptureResults {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var mu sync.Mutex // guards seen
	seen := make(CaptureResults, len(points))
	record := func(point, probe int, isReply bool) {
		mu.Lock()
		defer mu.Unlock()
		if isReply {
			seen[point][probe].Answer = true
		} else {
			seen[point][probe].Probe = true
		}
		if enough(seen) {
			cancel()
		}
	}

	// The captures outlast the call of ready, even if ctx is already done.
	capturing, stop := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	mu.Lock() // the other end's probe may arrive while later captures are still being added
	for i, point := range points {
		socket, err := t.openCapture(point, probes)
		if err != nil {
			continue
		}
		seen[i] = make([]CaptureResult, len(probes))
		wg.Go(func() {
			defer socket.Close()
			readPackets(capturing, socket, func(packet []byte) {
				if probe, isReply := findProbe(packet[min(len(packet), point.Wrapped):], probes); probe >= 0 {
					record(i, probe, isReply)
				}
			})
		})
	}
	mu.Unlock()

	ready()
	<-ctx.Done()
	stop()
	wg.Wait()
	return seen
}

// readPackets calls handle with each packet that a socket receives until ctx is done or a read fails.
func readPackets(ctx context.Context, socket *os.File, handle func(packet []byte)) {
	stop := context.AfterFunc(ctx, func() { _ = socket.SetReadDeadline(longAgo) })
	defer stop()

	buf := make([]byte, snapSize)
	for {
		n, err := socket.Read(buf)
		if err != nil && !errors.Is(err, unix.ENETDOWN) { // the link may come up again
			break
		}
		handle(buf[:n])
	}

	// A read past its deadline leaves the queued packets, which would count as lost on the way.
	_ = withDescriptor(socket, func(fd int) error {
		_, err := packetQueue(fd).drain(snapSize, maxUnread, func(packet []byte, _ afpacket.Arrival) { handle(packet) })
		return err
	})
}

const (
	snapSize  = 256  // bytes captured per packet
	maxUnread = 1024 // more packets than a socket's default buffer holds; a flood must not prolong a capture
)

// openCapture opens a socket that receives a link's possible probes, without their link-layer header.
func (t Tracer) openCapture(at CapturePoint, probes []Probe) (socket *os.File, err error) {
	err = t.resolver.Do(at.NS, func() error {
		link, err := net.InterfaceByName(at.Link)
		if err != nil {
			return err
		}
		socket, err = afpacket.Open(afpacket.Config{
			Link:     link.Index,
			Protocol: unix.ETH_P_ALL,
			Filter:   probeFilter(at.Wrapped, probes),
			NoHeader: true,
		})
		return err
	})
	return socket, err
}

func (p Probe) family() ipFamily { return familyOf(p.To) }

// protocol returns the probe's IP protocol number.
func (p Probe) protocol() byte {
	switch p.Proto {
	case "tcp":
		return unix.IPPROTO_TCP
	case "udp":
		return unix.IPPROTO_UDP
	}
	return p.family().icmp
}

// probeFilter accepts the packets with the protocol and mark of any probe.
func probeFilter(wrapped int, probes []Probe) sockfilter.Program {
	var alternatives []sockfilter.All
	for _, p := range probes {
		alternatives = append(alternatives, p.conditions(wrapped)...)
	}
	return sockfilter.Accept(snapSize, alternatives...)
}

// conditions returns the alternatives that match the probe and its reply, if their IP header is at
// an offset.
func (p Probe) conditions(offset int) []sockfilter.All {
	family := p.family()
	version := sockfilter.Uint8(offset).Masked(0xf0).Is(uint32(family.version))
	protocol := sockfilter.Uint8(offset + family.protocolAt).Is(uint32(p.protocol()))
	markAt := func(field int) sockfilter.All {
		mark := sockfilter.Uint16(offset + family.headerSize + field).Is(uint32(p.Mark))
		return sockfilter.All{version, protocol, mark}
	}

	if p.Proto == "icmp" {
		return []sockfilter.All{markAt(echoIDAt)}
	}
	return []sockfilter.All{markAt(sourcePortAt), markAt(destinationPortAt)}
}

// findProbe returns the index of the probe that an IP packet belongs to, or -1, and whether it is
// the reply.
func findProbe(packet []byte, probes []Probe) (index int, isReply bool) {
	for i, p := range probes {
		if isRequest, isReply := p.matches(packet); isRequest || isReply {
			return i, !isRequest
		}
	}
	return -1, false
}

// matches reports whether an IP packet may be the probe, and whether it may be its reply.
func (p Probe) matches(packet []byte) (isRequest, isReply bool) {
	const markedBytes = 8 // of the transport header; an ICMP error quotes at least these
	family := p.family()
	if len(packet) < family.headerSize+markedBytes {
		return false, false
	}
	if packet[0]&0xf0 != family.version || packet[family.protocolAt] != p.protocol() {
		return false, false
	}

	from, to := family.addresses(packet)
	markedAsRequest, markedAsReply := p.marks(packet[family.headerSize:])
	isRequest = markedAsRequest && (from == p.From || to == p.To)
	isReply = markedAsReply && (from == p.To || to == p.From)
	return isRequest, isReply
}

// marks reports whether a transport header has the mark of the probe or of its reply.
func (p Probe) marks(header []byte) (request, reply bool) {
	if p.Proto == "icmp" {
		hasID, typ := echoID(header) == p.Mark, header[0]
		return hasID && typ == p.family().echoRequest, hasID && typ == p.family().echoReply
	}
	return sourcePort(header) == p.Mark, destinationPort(header) == p.Mark
}
