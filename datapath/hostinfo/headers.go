package hostinfo

import (
	"encoding/binary"
	"math/rand/v2"
	"net/netip"

	"golang.org/x/sys/unix"
)

// Header sizes in bytes.
const (
	ethernetSize = 14
	udpSize      = 8
	tcpSize      = 20 // without options
	icmpSize     = 8  // of an echo message or an error (RFC 792, RFC 4443)
	vxlanSize    = 8
)

// Offsets of fields in the transport headers.
const (
	sourcePortAt, destinationPortAt = 0, 2
	udpLengthAt, udpChecksumAt      = 4, 6
	tcpSequenceAt, tcpDataOffsetAt  = 4, 12
	tcpFlagsAt, tcpWindowAt         = 13, 14
	tcpChecksumAt                   = 16
	icmpChecksumAt                  = 2
	echoIDAt, echoSequenceAt        = 4, 6
)

const tcpSYN, tcpRST, tcpACK = 0x02, 0x04, 0x10

// ipFamily holds what differs between IPv4 and IPv6 in a test packet.
type ipFamily struct {
	version    byte // in the high nibble
	headerSize int  // without options
	protocolAt int
	ttlAt      int
	sourceAt   int // the destination follows
	addrSize   int

	icmp                   byte // protocol number
	echoRequest, echoReply byte // ICMP types
	// unreachableType and unreachableCode identify "port unreachable".
	unreachableType, unreachableCode byte
	timeExceeded                     byte // ICMP type
}

var (
	ipv4 = ipFamily{
		version: 0x40, headerSize: 20, protocolAt: 9, ttlAt: 8, sourceAt: 12, addrSize: 4,
		icmp: unix.IPPROTO_ICMP, echoRequest: 8, echoReply: 0, unreachableType: 3, unreachableCode: 3, timeExceeded: 11,
	}
	ipv6 = ipFamily{
		version: 0x60, headerSize: 40, protocolAt: 6, ttlAt: 7, sourceAt: 8, addrSize: 16,
		icmp: unix.IPPROTO_ICMPV6, echoRequest: 128, echoReply: 129, unreachableType: 1, unreachableCode: 4, timeExceeded: 3,
	}
)

func familyOf(a netip.Addr) ipFamily {
	if a.Is6() {
		return ipv6
	}
	return ipv4
}

// addresses returns the source and destination in an IP header.
func (f ipFamily) addresses(header []byte) (from, to netip.Addr) {
	from, _ = netip.AddrFromSlice(header[f.sourceAt:][:f.addrSize])
	to, _ = netip.AddrFromSlice(header[f.sourceAt+f.addrSize:][:f.addrSize])
	return from, to
}

func sourcePort(header []byte) uint16 { return binary.BigEndian.Uint16(header[sourcePortAt:]) }
func destinationPort(header []byte) uint16 {
	return binary.BigEndian.Uint16(header[destinationPortAt:])
}
func echoID(header []byte) uint16 { return binary.BigEndian.Uint16(header[echoIDAt:]) }

// echoMessage returns an ICMP echo request of at least size bytes, without its checksum.
func (f ipFamily) echoMessage(id, sequence uint16, size int) []byte {
	b := make([]byte, max(size, icmpSize))
	b[0] = f.echoRequest
	binary.BigEndian.PutUint16(b[echoIDAt:], id)
	binary.BigEndian.PutUint16(b[echoSequenceAt:], sequence)
	return b
}

// udpDatagram returns a UDP datagram without its checksum.
func udpDatagram(from, to uint16, payload string) []byte {
	b := append(make([]byte, udpSize), payload...)
	binary.BigEndian.PutUint16(b[sourcePortAt:], from)
	binary.BigEndian.PutUint16(b[destinationPortAt:], to)
	binary.BigEndian.PutUint16(b[udpLengthAt:], uint16(len(b)))
	return b
}

// synSegment returns a TCP SYN without its checksum.
func synSegment(from, to uint16) []byte {
	const window = 1024
	b := make([]byte, tcpSize)
	binary.BigEndian.PutUint16(b[sourcePortAt:], from)
	binary.BigEndian.PutUint16(b[destinationPortAt:], to)
	binary.BigEndian.PutUint32(b[tcpSequenceAt:], rand.Uint32())
	b[tcpDataOffsetAt] = tcpSize / 4 << 4 // in words, in the high nibble
	b[tcpFlagsAt] = tcpSYN
	binary.BigEndian.PutUint16(b[tcpWindowAt:], window)
	return b
}
