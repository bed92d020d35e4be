package hostinfo

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/arp"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

// Injection describes how to send a probe in place of a virtual machine.
type Injection struct {
	Link     string // the host's end of the veth pair that carries the machine's frames
	From, To datapath.MAC
}

const (
	etherHead              = 14
	tcpSYN, tcpRST, tcpACK = 0x02, 0x04, 0x10
)

// InjectProbe is like SendProbe for a sender that has no namespace. The machine also receives the
// reply. It has no socket for it, so it resets a TCP connection that was accepted.
func (t Tracer) InjectProbe(ctx context.Context, in Injection, p Probe, port uint16) error {
	if p.From.BitLen() != p.To.BitLen() {
		return fmt.Errorf("cannot send a probe to %s: the virtual machine has no address in that family", p.To)
	}
	socket, err := listenAt(t.resolver, datapath.ListenPoint{Link: in.Link}, replyFilter(p))
	if err != nil {
		return fmt.Errorf("failed to send a probe on %s: %w", in.Link, err)
	}
	defer socket.Close()
	defer context.AfterFunc(ctx, func() { socket.Close() })()
	frame := p.frame(in, port)
	for b := make([]byte, snapSize); ctx.Err() == nil; {
		if _, err := socket.Write(frame); err != nil && ctx.Err() == nil {
			return fmt.Errorf("failed to send a probe on %s: %w", in.Link, err)
		}
		_ = socket.SetReadDeadline(time.Now().Add(echoInterval))
		for {
			n, err := socket.Read(b)
			if err != nil {
				break
			}
			if isReply, err := p.outcome(b[min(n, etherHead):n]); isReply {
				return err
			}
		}
	}
	return ErrNoAnswer
}

// frame returns the probe as an Ethernet frame. port is ignored for ICMP.
func (p Probe) frame(in Injection, port uint16) []byte {
	l, be := p.layout(), binary.BigEndian
	b, sumAt := be.AppendUint16(be.AppendUint16(nil, p.Mark), port), 6
	switch p.Proto {
	case "tcp":
		b, sumAt = be.AppendUint32(b, rand.Uint32()), 16
		b = append(b, 0, 0, 0, 0, 5<<4, tcpSYN, 4, 0, 0, 0, 0, 0) // no options, and a window of 1024
	case "udp":
		b = append(append(b, 0, byte(8+len(probeText)), 0, 0), probeText...)
	default:
		b, sumAt = append(be.AppendUint16([]byte{l.request, 0, 0, 0}, p.Mark), 0, 0), 2
	}
	sum := arp.TransportChecksum(p.From, p.To, l.number, b)
	if l.number == unix.IPPROTO_ICMP { // it has no pseudo-header
		sum = arp.Checksum(b)
	}
	if sum == 0 && p.Proto == "udp" { // zero means that there is no checksum (RFC 768)
		sum = 0xffff
	}
	be.PutUint16(b[sumAt:], sum)

	const hops, dontFragment = 64, 0x40
	etherType, addrs := uint16(unix.ETH_P_IPV6), append(p.From.AsSlice(), p.To.AsSlice()...)
	ip := append([]byte{l.version, 0, 0, 0, 0, byte(len(b)), l.number, hops}, addrs...)
	if p.To.Is4() {
		etherType = unix.ETH_P_IP
		ip = append([]byte{l.version | 5, 0, 0, byte(l.head + len(b)), 0, 0, dontFragment, 0, hops, l.number, 0, 0}, addrs...)
		be.PutUint16(ip[10:], arp.Checksum(ip))
	}
	return slices.Concat(in.To[:], in.From[:], be.AppendUint16(nil, etherType), ip, b)
}

// unreachable returns ICMP's protocol number, and its type and code for "port unreachable".
func (p Probe) unreachable() (proto, typ, code byte) {
	if p.To.Is6() {
		return unix.IPPROTO_ICMPV6, 1, 4
	}
	return unix.IPPROTO_ICMP, 3, 3
}

// replyFilter accepts the Ethernet frames with the probe's mark, and all "port unreachable" messages.
func replyFilter(p Probe) sockfilter.Program {
	l := p.layout()
	proto, typ, code := p.unreachable()
	unreachable := sockfilter.All{
		sockfilter.Uint8(etherHead + l.proto).Is(uint32(proto)),
		sockfilter.Uint16(etherHead + l.head).Is(uint32(typ)<<8 | uint32(code)),
	}
	return sockfilter.Accept(snapSize, append([]sockfilter.All{unreachable}, p.conditions(etherHead)...)...)
}

// outcome reports whether an IP packet is a reply to the probe. The error is ECONNREFUSED if the
// reply says that the port is closed.
func (p Probe) outcome(ip []byte) (isReply bool, err error) {
	const flagsAt = 13
	l := p.layout()
	proto, typ, code := p.unreachable()
	if len(ip) >= l.head+8 && ip[l.proto] == proto && ip[l.head] == typ && ip[l.head+1] == code {
		if i, reply := find(ip[l.head+8:], []Probe{p}); i == 0 && !reply { // it quotes the probe
			return true, syscall.ECONNREFUSED
		}
	}
	if _, isReply = find(ip, []Probe{p}); !isReply || p.Proto != "tcp" {
		return isReply, nil
	}
	switch {
	case len(ip) <= l.head+flagsAt:
		return false, nil
	case ip[l.head+flagsAt]&tcpRST != 0:
		return true, syscall.ECONNREFUSED
	}
	return ip[l.head+flagsAt]&(tcpSYN|tcpACK) == tcpSYN|tcpACK, nil
}
