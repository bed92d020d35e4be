package hostinfo

import (
	"encoding/binary"
	"errors"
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
	var fd int
	err := h.resolver.Do(ns, func() error {
		iface, err := net.InterfaceByName(link)
		if err != nil {
			return err
		}
		fd, err = afpacket.Socket(afpacket.Config{
			Link:     iface.Index,
			Protocol: unix.ETH_P_ALL,
			Filter:   flowStartFilter(),
			NoHeader: true,
		})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("failed to sample link %s: %w", link, err)
	}

	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, sampleQueueBytes); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return packetSampler(fd), nil
}

// flowStartFilter accepts TCP segments with SYN but without ACK, and UDP packets.
func flowStartFilter() sockfilter.Program {
	const (
		fragmentAt, fragmentOffset = 6, 0x1fff // RFC 791, section 3.1
		flagsAt, syn, ack          = 13, 0x02, 0x10
	)

	var alternatives []sockfilter.All
	for _, family := range []ipFamily{ipv4, ipv6} {
		carries := func(protocol uint32) sockfilter.All {
			conditions := sockfilter.All{
				sockfilter.Uint8(0).Masked(0xf0).Is(uint32(family.version)),
				sockfilter.Uint8(family.protocolAt).Is(protocol),
			}
			if family == ipv4 {
				conditions = append(conditions, sockfilter.Uint16(fragmentAt).Masked(fragmentOffset).Is(0))
			}
			return conditions
		}

		flags := sockfilter.Uint8(family.headerSize + flagsAt)
		if family == ipv4 {
			flags = sockfilter.Uint8(flagsAt).AfterIPv4Header()
		}
		opens := flags.Masked(syn | ack).Is(syn)
		alternatives = append(alternatives, append(carries(unix.IPPROTO_TCP), opens), carries(unix.IPPROTO_UDP))
	}
	return sockfilter.Accept(sampleSnapSize, alternatives...)
}

// packetSampler is the file descriptor of a packet socket.
type packetSampler int

func (fd packetSampler) Close() error { return unix.Close(int(fd)) }

func (fd packetSampler) Drain() (packets []FlowStart, missed int, err error) {
	buf := make([]byte, sampleSnapSize)
	for range maxDrain {
		n, _, err := unix.Recvfrom(int(fd), buf, unix.MSG_DONTWAIT)
		if errors.Is(err, unix.EAGAIN) {
			break
		}
		if err != nil {
			return nil, 0, err
		}
		if p, ok := parseFlowStart(buf[:n]); ok {
			packets = append(packets, p)
		}
	}

	stats, err := unix.GetsockoptTpacketStats(int(fd), unix.SOL_PACKET, unix.PACKET_STATISTICS) // resets them
	if err != nil {
		return nil, 0, err
	}
	return packets, int(stats.Drops), nil
}

// parseFlowStart decodes an IP packet that flowStartFilter has accepted.
func parseFlowStart(packet []byte) (p FlowStart, ok bool) {
	if len(packet) == 0 {
		return p, false
	}
	family, headerSize := ipv6, ipv6.headerSize
	if packet[0]&0xf0 == ipv4.version {
		family, headerSize = ipv4, max(int(packet[0]&0x0f)*4, ipv4.headerSize)
	}
	if len(packet) < headerSize+4 {
		return p, false
	}

	end := func(i, portAt int) netip.AddrPort {
		addr, _ := netip.AddrFromSlice(packet[family.sourceAt+i*family.addrSize:][:family.addrSize])
		return netip.AddrPortFrom(addr, binary.BigEndian.Uint16(packet[headerSize+portAt:]))
	}
	p = FlowStart{Proto: "udp", From: end(0, sourcePortAt), To: end(1, destinationPortAt)}
	if packet[family.protocolAt] == unix.IPPROTO_TCP {
		p.Proto = "tcp"
	}
	return p, true
}
