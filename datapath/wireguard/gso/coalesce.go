package gso

import (
	"bytes"
	"slices"
)

const (
	maxDatagrams = 64 // UDP_MAX_SEGMENTS of older kernels

	// The inner headers of VXLAN over IPv6, which is the only tunnel that is coalesced.
	vxlanAt   = ipv6Size + udpSize
	innerIPAt = vxlanAt + vxlanSize + ethernetSize

	maxHeaders = innerIPAt + 60 + 60 // IPv4 and TCP, both with options

	ipv6DestinationOptions = 60
)

// padding is an IPv6 Destination Options header that is inserted before the UDP header of a coalesced
// VXLAN packet, and removed with it. Linux 6.17 refuses a UDP header at an offset that leaves no room
// for an Ethernet header, although a TUN device has none. The option is an experimental one that
// receivers skip (RFC 4727), because Linux limits PadN to 7 bytes.
var padding = [16]byte{protocolUDP, 1, 0x1e, 12}

// Coalescer joins consecutive packets of a flow into one GSO packet. It joins packets only if
// segmentation would restore them, so a rule that sees the first headers has seen them all. It is not
// safe for concurrent use.
type Coalescer struct {
	UDP   bool // join UDP datagrams
	VXLAN bool // join TCP segments inside VXLAN over IPv6

	headers [HeaderSize + len(padding) + maxHeaders]byte
	parts   [][]byte
}

// Next joins the first n packets, at least one. It returns the parts of a virtio header and its
// packet, which are valid until the next call. It does not change the packets.
func (c *Coalescer) Next(packets [][]byte) (parts [][]byte, n int) {
	l, ok := c.layoutOf(packets[0])
	if ok {
		n = l.runLength(packets)
	}
	if n < 2 {
		clear(c.headers[:HeaderSize])
		c.parts = append(c.parts[:0], c.headers[:HeaderSize], packets[0])
		return c.parts, 1
	}

	c.parts = append(c.parts[:0], l.joinedHeaders(c.headers[:], packets[:n]))
	for _, p := range packets[:n] {
		c.parts = append(c.parts, p[l.payload:])
	}
	return c.parts, n
}

// layoutOf returns the layout of a packet that others may be joined to.
func (c *Coalescer) layoutOf(packet []byte) (layout, bool) {
	l, ok := layoutAt(packet, 0)
	if !ok || l.protocol == protocolTCP {
		return l, ok
	}

	if c.VXLAN && isVXLAN(packet) {
		if inner, ok := layoutAt(packet, innerIPAt); ok && inner.protocol == protocolTCP {
			inner.tunnelUDP = l.transport
			return inner, true
		}
	}
	return l, c.UDP
}

// isVXLAN reports whether a UDP datagram has the form of IP in VXLAN over IPv6.
func isVXLAN(packet []byte) bool {
	const validVNI, etherTypeIPv4, etherTypeIPv6 = 0x08000000, 0x0800, 0x86dd
	if len(packet) <= innerIPAt || !isIPv6(packet) || be.Uint32(packet[vxlanAt:]) != validVNI {
		return false
	}
	etherType := be.Uint16(packet[innerIPAt-2:])
	if isIPv6(packet[innerIPAt:]) {
		return etherType == etherTypeIPv6
	}
	return etherType == etherTypeIPv4
}

// layoutAt parses the IP packet at offset ip. It must be unfragmented UDP or ordinary TCP, with data.
func layoutAt(packet []byte, ip int) (l layout, ok bool) {
	const moreFragmentsAndOffset = 0x3fff
	header := packet[ip:]
	l = layout{ip: ip, transport: ip + ipSize(header)}
	switch {
	case l.transport == ip:
		return l, false
	case isIPv6(header):
		l.protocol = header[ipv6Next]
	case be.Uint16(header[ipv4Fragment:])&moreFragmentsAndOffset == 0:
		l.protocol = header[ipv4Protocol]
	}

	l.payload = l.transport + transportSize(packet[l.transport:], l.protocol)
	if l.payload == l.transport || l.payload == len(packet) {
		return l, false
	}
	return l, l.protocol == protocolUDP || packet[l.transport+tcpFlags]&^(flagPSH|flagECE) == flagACK
}

// runLength returns how many packets, from the first, are the segments of one packet.
func (l layout) runLength(packets [][]byte) int {
	first := packets[0]
	size := len(first) - l.payload
	if l.protocol == protocolUDP {
		packets = packets[:min(len(packets), maxDatagrams)]
	}

	n := 1
	for ; n < len(packets); n++ {
		previous, p := packets[n-1], packets[n]
		pushed := l.protocol == protocolTCP && previous[l.transport+tcpFlags]&flagPSH != 0
		ended := pushed || len(previous) < len(first)
		fits := len(p) > l.payload && len(p) <= len(first) && n*size+len(p)+len(padding) <= maxPacket
		if ended || !fits || !l.isSegment(p, first, n) {
			break
		}
	}

	if n > 1 && !l.isSegment(first, first, 0) {
		return 1
	}
	return n
}

// isSegment reports whether p is segment number index of the packet whose first segment is first.
func (l layout) isSegment(p, first []byte, index int) bool {
	var buffer [maxHeaders]byte
	want := buffer[:copy(buffer[:], first[:l.payload])]
	l.rewrite(want, index, index*(len(first)-l.payload), len(p)-l.payload)

	copy(want[l.checksumAt():][:2], p[l.checksumAt():])
	if l.tunneled() {
		copy(want[l.tunnelUDP+udpChecksum:][:2], p[l.tunnelUDP+udpChecksum:])
	}
	if l.protocol == protocolTCP {
		want[l.transport+tcpFlags] |= p[l.transport+tcpFlags] & flagPSH
	}

	// Any datagram may be VXLAN, and the VTEP allowlist sees only the VNI of the first.
	vxlanHeader := func(p []byte) []byte { return p[l.payload:min(len(p), l.payload+vxlanSize)] }
	if l.protocol == protocolUDP && !bytes.Equal(vxlanHeader(p), vxlanHeader(first)) {
		return false
	}
	return bytes.Equal(want, p[:l.payload]) && l.hasValidChecksums(p)
}

// hasValidChecksums checks what the kernel no longer checks once p is part of a GSO packet.
func (l layout) hasValidChecksums(p []byte) bool {
	const valid = 0xffff
	present := func(udp int) bool { return be.Uint16(p[udp+udpChecksum:]) != 0 }

	pseudo := pseudoSum(p[l.ip:], l.protocol, len(p)-l.transport)
	if add(pseudo, sum(p[l.transport:])) != valid || l.protocol == protocolUDP && !present(l.transport) {
		return false
	}
	return !l.tunneled() || present(l.tunnelUDP) && l.tunnelSum(p, pseudo) == valid
}

// joinedHeaders writes the virtio header and the packet headers for a run of segments to buffer.
func (l layout) joinedHeaders(buffer []byte, run [][]byte) []byte {
	first, last := run[0], run[len(run)-1]
	v := virtioHeader{flags: needsChecksum, gsoType: l.gsoType(first), segmentSize: len(first) - l.payload}
	size := (len(run)-1)*v.segmentSize + len(last) - l.payload

	headers := append(buffer[HeaderSize:HeaderSize], first[:l.payload]...)
	if l.protocol == protocolTCP {
		headers[l.transport+tcpFlags] = last[l.transport+tcpFlags]
	}
	if l.tunneled() {
		headers, l = l.padded(headers)
		v.flags, v.tunnelUDP, v.innerIP = v.flags|tunnelChecksum, l.tunnelUDP, l.ip
		be.PutUint16(headers[l.tunnelUDP+udpChecksum:], pseudoSum(headers, protocolUDP, l.payload+size-l.tunnelUDP))
	}
	l.rewrite(headers, 0, 0, size)
	be.PutUint16(headers[l.checksumAt():], pseudoSum(headers[l.ip:], l.protocol, l.payload+size-l.transport))

	v.headersLen, v.checksumStart, v.checksumOffset = l.payload, l.transport, l.checksumAt()-l.transport
	v.put(buffer)
	return buffer[:HeaderSize+l.payload]
}

func (l layout) gsoType(packet []byte) byte {
	t := byte(typeTCPv4)
	if l.protocol == protocolUDP {
		t = typeUDP
	} else if isIPv6(packet[l.ip:]) {
		t = typeTCPv6
	}

	if l.tunneled() {
		t |= typeTunnelIPv6
	}
	return t
}

// padded inserts padding into the headers of a tunneled packet, in place, and returns their new layout.
func (l layout) padded(headers []byte) ([]byte, layout) {
	const n = len(padding)
	headers[ipv6Next] = ipv6DestinationOptions
	headers = slices.Insert(headers, ipv6Size, padding[:]...)
	return headers, layout{l.tunnelUDP + n, l.ip + n, l.transport + n, l.payload + n, l.protocol}
}
