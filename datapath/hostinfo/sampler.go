package hostinfo

import (
	"fmt"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/afpacket"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

// FlowStart is a TCP SYN or a UDP packet.
type FlowStart struct {
	Proto    string // "tcp" or "udp"
	From, To netip.AddrPort
}

// Sampler collects the TCP SYNs and UDP packets that pass a link in either direction. They wait in a
// small queue in the kernel, which counts and discards the excess, so a flood costs the daemon nothing.
type Sampler interface {
	// Drain returns the packets that were queued since the last call, and the number of those that
	// did not fit. After an error, the Sampler must be closed.
	Drain() (packets []FlowStart, missed int, err error)
	// Close releases the link's namespace. It blocks for some milliseconds.
	Close() error
}

const (
	sampleQueueBytes = 128 << 10 // the kernel doubles it, which is enough for about 300 SYNs
	sampleSnapSize   = 64        // the longest IPv4 header, and two ports
	maxDrain         = 1024      // ends a drain that a flood keeps refilling
)

// SampleFlows starts a Sampler on a link.
func (h *Host) SampleFlows(ns datapath.NS, link string) (Sampler, error) {
	var queue packetQueue
	err := h.resolver.Do(ns, func() error {
		iface, err := net.InterfaceByName(link)
		if err != nil {
			return err
		}
		queue, err = openPacketQueue(afpacket.Config{Link: iface.Index, Filter: flowStartFilter()}, sampleQueueBytes)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("failed to sample link %s: %w", link, err)
	}
	return flowSampler{queue}, nil
}

// flowStartFilter accepts TCP segments with SYN but without ACK, and UDP packets.
func flowStartFilter() sockfilter.Program {
	var alternatives []sockfilter.All
	for _, f := range []ipFamily{ipv4, ipv6} {
		isSYN := f.transport(sockfilter.Uint8, tcpFlagsAt).Masked(tcpSYN | tcpACK).Is(tcpSYN)
		alternatives = append(alternatives, append(f.carries(unix.IPPROTO_TCP), isSYN), f.carries(unix.IPPROTO_UDP))
	}
	return sockfilter.Accept(sampleSnapSize, alternatives...)
}

type flowSampler struct{ packetQueue }

func (s flowSampler) Drain() (packets []FlowStart, missed int, err error) {
	missed, err = s.drain(sampleSnapSize, maxDrain, func(packet []byte, _ afpacket.Arrival) {
		if p, ok := parseFlowStart(packet); ok {
			packets = append(packets, p)
		}
	})
	if err != nil {
		return nil, 0, err
	}
	return packets, missed, nil
}

// parseFlowStart decodes an IP packet that flowStartFilter has accepted.
func parseFlowStart(packet []byte) (p FlowStart, ok bool) {
	ip, ok := parseIP(packet)
	if !ok {
		return p, false
	}

	p.Proto = "udp"
	if ip.protocol == unix.IPPROTO_TCP {
		p.Proto = "tcp"
	}
	p.From, p.To = ip.ends()
	return p, true
}
