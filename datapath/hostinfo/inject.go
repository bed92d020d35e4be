package hostinfo

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/arp"
	"github.com/heddle-net/heddle/datapath/linux/afpacket"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

// Injection describes how to send a probe in place of a virtual machine.
type Injection struct {
	Link     string // the host's end of the veth pair that carries the machine's frames
	From, To datapath.MAC
}

// InjectProbe is like SendProbe for a sender that has no namespace. The machine also receives the
// reply. It has no socket for it, so it resets a TCP connection that was accepted.
func (t Tracer) InjectProbe(ctx context.Context, in Injection, p Probe, port uint16) error {
	if p.From.BitLen() != p.To.BitLen() {
		return fmt.Errorf("cannot send a probe to %s: the virtual machine has no address in that family", p.To)
	}

	socket, err := listenAt(t.resolver, datapath.ListenPoint{Link: in.Link}, afpacket.Config{Filter: replyFilter(p)})
	if err != nil {
		return fmt.Errorf("failed to send a probe on %s: %w", in.Link, err)
	}
	defer socket.Close()
	stop := context.AfterFunc(ctx, func() { socket.Close() })
	defer stop()

	frame := p.frame(in, port)
	buf := make([]byte, snapSize)
	for ctx.Err() == nil {
		if _, err := socket.Write(frame); err != nil && ctx.Err() == nil {
			return fmt.Errorf("failed to send a probe on %s: %w", in.Link, err)
		}

		_ = socket.SetReadDeadline(time.Now().Add(resendInterval))
		for {
			n, err := socket.Read(buf)
			if err != nil {
				break
			}
			if isReply, err := p.outcome(buf[min(n, ethernetSize):n]); isReply {
				return err
			}
		}
	}
	return ErrNoAnswer
}

// frame returns the probe as an Ethernet frame. port is ignored for ICMP.
func (p Probe) frame(in Injection, port uint16) []byte {
	etherType := uint16(unix.ETH_P_IPV6)
	if p.To.Is4() {
		etherType = unix.ETH_P_IP
	}
	payload := p.payload(port)
	return slices.Concat(in.To[:], in.From[:], binary.BigEndian.AppendUint16(nil, etherType),
		p.ipHeader(len(payload)), payload)
}

// payload returns what follows the probe's IP header.
func (p Probe) payload(port uint16) []byte {
	var b []byte
	var checksumAt int
	switch p.Proto {
	case "tcp":
		b, checksumAt = synSegment(p.Mark, port), tcpChecksumAt
	case "udp":
		b, checksumAt = udpDatagram(p.Mark, port, probeText), udpChecksumAt
	default:
		b, checksumAt = p.family().echoMessage(p.Mark, 0, icmpSize), icmpChecksumAt
	}

	sum := arp.TransportChecksum(p.From, p.To, p.protocol(), b)
	if p.protocol() == unix.IPPROTO_ICMP { // it has no pseudo-header
		sum = arp.Checksum(b)
	}
	if sum == 0 && p.Proto == "udp" { // zero means that there is no checksum (RFC 768)
		sum = 0xffff
	}
	binary.BigEndian.PutUint16(b[checksumAt:], sum)
	return b
}

// ipHeader returns the probe's IP header. The packet must be shorter than 256 bytes.
func (p Probe) ipHeader(payloadSize int) []byte {
	const hops, dontFragment, checksumAt = 64, 0x40, 10
	addrs := slices.Concat(p.From.AsSlice(), p.To.AsSlice())
	if !p.To.Is4() {
		return append([]byte{ipv6.version, 0, 0, 0, 0, byte(payloadSize), p.protocol(), hops}, addrs...)
	}

	headerWords, size := byte(ipv4.headerSize/4), byte(ipv4.headerSize+payloadSize)
	header := []byte{ipv4.version | headerWords, 0, 0, size, 0, 0, dontFragment, 0, hops, p.protocol(), 0, 0}
	header = append(header, addrs...)
	binary.BigEndian.PutUint16(header[checksumAt:], arp.Checksum(header))
	return header
}

// replyFilter accepts the Ethernet frames with the probe's mark, and all "port unreachable" messages.
func replyFilter(p Probe) sockfilter.Program {
	family := p.family()
	icmpAt := ethernetSize + family.headerSize
	unreachable := sockfilter.All{
		sockfilter.Uint8(ethernetSize + family.protocolAt).Is(uint32(family.icmp)),
		sockfilter.Uint16(icmpAt).Is(uint32(family.unreachableType)<<8 | uint32(family.unreachableCode)),
	}
	return sockfilter.Accept(snapSize, append([]sockfilter.All{unreachable}, p.conditions(ethernetSize)...)...)
}

// outcome reports whether an IP packet is a reply to the probe. The error is ECONNREFUSED if the
// reply says that the port is closed.
func (p Probe) outcome(packet []byte) (isReply bool, err error) {
	if quotesProbe, _ := p.matches(p.family().undeliveredPacket(packet)); quotesProbe {
		return true, syscall.ECONNREFUSED
	}

	isRequest, isReply := p.matches(packet)
	if isRequest || !isReply {
		return false, nil
	}
	if p.Proto != "tcp" {
		return true, nil
	}

	segment := packet[p.family().headerSize:]
	if len(segment) <= tcpFlagsAt {
		return false, nil
	}
	flags := segment[tcpFlagsAt]
	if flags&tcpRST != 0 {
		return true, syscall.ECONNREFUSED
	}
	return flags&(tcpSYN|tcpACK) == tcpSYN|tcpACK, nil
}

// undeliveredPacket returns the packet that a "port unreachable" message quotes, or nil if packet is
// something else.
func (f ipFamily) undeliveredPacket(packet []byte) []byte {
	if len(packet) < f.headerSize+icmpSize || packet[f.protocolAt] != f.icmp {
		return nil
	}
	message := packet[f.headerSize:]
	if message[0] != f.unreachableType || message[1] != f.unreachableCode {
		return nil
	}
	return message[icmpSize:]
}
