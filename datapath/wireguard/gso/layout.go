package gso

// Sizes of headers without options.
const (
	ipv4Size     = 20
	ipv6Size     = 40
	tcpSize      = 20
	udpSize      = 8
	vxlanSize    = 8
	ethernetSize = 14
)

// Offsets of fields in their headers.
const (
	ipv4Length   = 2
	ipv4ID       = 4
	ipv4Fragment = 6
	ipv4Protocol = 9
	ipv4Checksum = 10
	ipv6Length   = 4
	ipv6Next     = 6
	tcpSequence  = 4
	tcpDataAt    = 12
	tcpFlags     = 13
	tcpChecksum  = 16
	udpLength    = 4
	udpChecksum  = 6
)

const (
	protocolTCP = 6
	protocolUDP = 17

	flagFIN = 0x01
	flagPSH = 0x08
	flagACK = 0x10
	flagECE = 0x40

	maxPacket = 0xffff
)

// layout locates the headers that differ between the segments of a packet.
type layout struct {
	tunnelUDP int // 0 without a tunnel; the tunnel's IP header starts the packet
	ip        int // the innermost IP header
	transport int
	payload   int
	protocol  byte
}

func (l layout) tunneled() bool { return l.tunnelUDP != 0 }

// checksumAt returns the offset of the innermost checksum.
func (l layout) checksumAt() int {
	if l.protocol == protocolTCP {
		return l.transport + tcpChecksum
	}
	return l.transport + udpChecksum
}

func isIPv6(ip []byte) bool { return ip[0]>>4 == 6 }

// ipSize returns the size of the IP header that starts b, without IPv6 extension headers, or 0 if b
// has no complete one.
func ipSize(b []byte) int {
	if len(b) >= ipv6Size && isIPv6(b) {
		return ipv6Size
	}
	if len(b) < ipv4Size || b[0]>>4 != 4 {
		return 0
	}
	if size := 4 * int(b[0]&0x0f); size >= ipv4Size && size <= len(b) {
		return size
	}
	return 0
}

// transportSize returns the size of the TCP or UDP header that starts b, or 0 if b has no complete one.
func transportSize(b []byte, protocol byte) int {
	if protocol == protocolUDP && len(b) >= udpSize {
		return udpSize
	}
	if protocol != protocolTCP || len(b) < tcpSize {
		return 0
	}
	if size := 4 * int(b[tcpDataAt]>>4); size >= tcpSize && size <= len(b) {
		return size
	}
	return 0
}

// rewrite turns the headers of a packet into those of its segment number index, which starts at byte
// start of the payload and has size bytes of it. It leaves TCP's flags and the transport checksums.
func (l layout) rewrite(headers []byte, index, start, size int) {
	end := l.payload + size
	if l.tunneled() {
		rewriteIP(headers, index, end)
		be.PutUint16(headers[l.tunnelUDP+udpLength:], uint16(end-l.tunnelUDP))
	}
	rewriteIP(headers[l.ip:], index, end-l.ip)

	transport := headers[l.transport:]
	if l.protocol == protocolTCP {
		be.PutUint32(transport[tcpSequence:], be.Uint32(transport[tcpSequence:])+uint32(start))
	} else {
		be.PutUint16(transport[udpLength:], uint16(end-l.transport))
	}
}

func rewriteIP(ip []byte, index, length int) {
	if isIPv6(ip) {
		be.PutUint16(ip[ipv6Length:], uint16(length-ipv6Size))
		return
	}
	be.PutUint16(ip[ipv4Length:], uint16(length))
	be.PutUint16(ip[ipv4ID:], be.Uint16(ip[ipv4ID:])+uint16(index))
	be.PutUint16(ip[ipv4Checksum:], 0)
	be.PutUint16(ip[ipv4Checksum:], ^sum(ip[:ipSize(ip)]))
}

// tunnelSum returns the sum that the tunnel's UDP checksum covers, without reading the payload: a
// transport segment with a correct checksum sums to the complement of its pseudo-header, innerPseudo.
func (l layout) tunnelSum(packet []byte, innerPseudo uint16) uint16 {
	pseudo := pseudoSum(packet, protocolUDP, len(packet)-l.tunnelUDP)
	return add(add(pseudo, sum(packet[l.tunnelUDP:l.transport])), ^innerPseudo)
}
