package standin

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/arp"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

// Offsets and values in Ethernet, TCP (RFC 9293) and SCTP (RFC 9260) headers.
const (
	etherTypeAt, ethernetSize = 12, 14

	seqAt, ackAt, sizeAt, flagsAt, checksumAt = 4, 8, 12, 13, 16
	minTCPSize, maxTCPSize                    = 20, 60
	flagSYN, flagRST, flagACK                 = 0x02, 0x04, 0x10

	chunkTypeAt, chunkINIT = 12, 1

	snapSize = ethernetSize + 40 + maxTCPSize
)

// family is the layout of an IP header without options. The two addresses are its last fields.
type family struct {
	etherType                  uint16
	size, protocolAt, addrSize int
}

var (
	ipv4 = family{etherType: unix.ETH_P_IP, size: 20, protocolAt: 9, addrSize: 4}
	ipv6 = family{etherType: unix.ETH_P_IPV6, size: 40, protocolAt: 6, addrSize: 16}
)

const (
	plainIPv4 = 0x45 // the version, and the size of a header without options
	// The field with IPv4's fragment offset, and its bits.
	fragmentAt, fragmentOffset = 6, 0x1fff
)

// packet is the start of a TCP or SCTP packet from a client.
type packet struct {
	tuple
	header []byte // at least minTCPSize bytes
}

// parse decodes a frame that has arrived on a link.
func parse(link string, frame []byte) (p packet, ok bool) {
	if len(frame) < ethernetSize+ipv4.size {
		return p, false
	}
	f, ip := ipv6, frame[ethernetSize:]
	if ip[0] == plainIPv4 && binary.BigEndian.Uint16(ip[fragmentAt:])&fragmentOffset == 0 {
		f = ipv4
	}
	if binary.BigEndian.Uint16(frame[etherTypeAt:]) != f.etherType || len(ip) < f.size+minTCPSize {
		return p, false
	}

	from, _ := netip.AddrFromSlice(ip[f.size-2*f.addrSize:][:f.addrSize])
	to, _ := netip.AddrFromSlice(ip[f.size-f.addrSize : f.size])
	p.header = ip[f.size:]
	p.tuple = tuple{
		link:   link,
		proto:  conntrack.Protocols[ip[f.protocolAt]],
		client: netip.AddrPortFrom(from, binary.BigEndian.Uint16(p.header)),
		server: netip.AddrPortFrom(to, binary.BigEndian.Uint16(p.header[2:])),
	}
	if p.proto != "tcp" {
		return p, p.proto == "sctp"
	}

	size := 4 * int(p.header[sizeAt]>>4)
	if size < minTCPSize || size > len(p.header) {
		return p, false
	}
	p.header = p.header[:size]
	return p, true
}

const controlFlags = flagSYN | flagRST | flagACK

func (p packet) opensConnection() bool {
	if p.proto == "sctp" {
		return p.header[chunkTypeAt] == chunkINIT
	}
	return p.header[flagsAt]&controlFlags == flagSYN
}

func (p packet) continuesConnection() bool { return p.header[flagsAt]&controlFlags == flagACK }

// reset returns the segment that ends p's connection.
func (p packet) reset() segment {
	return reply(p.tuple, flagRST, binary.BigEndian.Uint32(p.header[ackAt:]))
}

// abort returns the segment that ends the server's side of p's connection.
func (p packet) abort() segment {
	return reply(tuple{client: p.server, server: p.client}, flagRST, binary.BigEndian.Uint32(p.header[seqAt:]))
}

// segment is a TCP segment without data.
type segment struct {
	from, to netip.Addr
	header   []byte
}

// reply returns a segment from a connection's server to its client.
func reply(t tuple, flags byte, seq uint32) segment {
	header := make([]byte, minTCPSize)
	binary.BigEndian.PutUint16(header, t.server.Port())
	binary.BigEndian.PutUint16(header[2:], t.client.Port())
	binary.BigEndian.PutUint32(header[seqAt:], seq)
	header[sizeAt], header[flagsAt] = minTCPSize/4<<4, flags
	return segment{from: t.server.Addr(), to: t.client.Addr(), header: header}
}

// frame returns the segment as an Ethernet frame, with checksums.
func (s segment) frame(from, to datapath.MAC) []byte {
	tcp := slices.Clone(s.header)
	binary.BigEndian.PutUint16(tcp[checksumAt:], 0)
	binary.BigEndian.PutUint16(tcp[checksumAt:], arp.TransportChecksum(s.from, s.to, unix.IPPROTO_TCP, tcp))

	f, ip := s.ipHeader()
	return slices.Concat(to[:], from[:], binary.BigEndian.AppendUint16(nil, f.etherType), ip, tcp)
}

func (s segment) ipHeader() (family, []byte) {
	const hops, dontFragment, ipChecksumAt = 64, 0x40, 10
	addrs := slices.Concat(s.from.AsSlice(), s.to.AsSlice())
	if s.to.Is6() {
		return ipv6, append([]byte{6 << 4, 0, 0, 0, 0, byte(len(s.header)), unix.IPPROTO_TCP, hops}, addrs...)
	}

	size := byte(ipv4.size + len(s.header))
	header := append([]byte{plainIPv4, 0, 0, size, 0, 0, dontFragment, 0, hops, unix.IPPROTO_TCP, 0, 0}, addrs...)
	binary.BigEndian.PutUint16(header[ipChecksumAt:], arp.Checksum(header))
	return ipv4, header
}

// segmentsTo returns a filter that accepts at least the TCP segments to the addresses.
func segmentsTo(addrs []netip.Addr) sockfilter.Program {
	return sockfilter.Accept(snapSize,
		slices.Concat(ipv4.packetsTo(addrs, unix.IPPROTO_TCP), ipv6.packetsTo(addrs, unix.IPPROTO_TCP))...)
}

// resetsTo returns a filter that accepts only TCP resets, and at least those to the addresses.
func resetsTo(addrs []netip.Addr) sockfilter.Program {
	var alternatives []sockfilter.All
	for _, f := range []family{ipv4, ipv6} {
		isRST := sockfilter.Uint8(ethernetSize + f.size + flagsAt).Masked(flagRST).Is(flagRST)
		alternatives = append(alternatives, f.packetsTo(addrs, unix.IPPROTO_TCP, isRST)...)
	}
	return sockfilter.Accept(snapSize, alternatives...)
}

// openingsTo returns a filter that accepts at least the first packet of each connection to the addresses.
func openingsTo(addrs []netip.Addr) sockfilter.Program {
	var alternatives []sockfilter.All
	for _, f := range []family{ipv4, ipv6} {
		isSYN := sockfilter.Uint8(ethernetSize + f.size + flagsAt).Masked(controlFlags).Is(flagSYN)
		isINIT := sockfilter.Uint8(ethernetSize + f.size + chunkTypeAt).Is(chunkINIT)
		alternatives = slices.Concat(alternatives,
			f.packetsTo(addrs, unix.IPPROTO_TCP, isSYN), f.packetsTo(addrs, unix.IPPROTO_SCTP, isINIT))
	}
	return sockfilter.Accept(snapSize, alternatives...)
}

// maxFilterAddrs is how many addresses fit within a filter's longest jump.
const maxFilterAddrs = 200

// packetsTo returns the alternative, if any, for the family's addresses. It compares their last four
// bytes, or nothing if there are too many.
func (f family) packetsTo(addrs []netip.Addr, protocol uint32, more ...sockfilter.Condition) []sockfilter.All {
	var suffixes []uint32
	for _, a := range addrs {
		if b := a.AsSlice(); len(b) == f.addrSize {
			suffixes = append(suffixes, binary.BigEndian.Uint32(b[len(b)-4:]))
		}
	}
	if len(suffixes) == 0 {
		return nil
	}

	conditions := append(sockfilter.All{
		sockfilter.Uint16(etherTypeAt).Is(uint32(f.etherType)),
		sockfilter.Uint8(ethernetSize + f.protocolAt).Is(protocol),
	}, more...)
	slices.Sort(suffixes)
	if suffixes = slices.Compact(suffixes); len(suffixes) <= maxFilterAddrs {
		conditions = append(conditions, sockfilter.Uint32(ethernetSize+f.size-4).Is(suffixes[0], suffixes[1:]...))
	}
	return []sockfilter.All{conditions}
}
