package gso

import (
	"errors"
	"fmt"
)

// Segments is what remains to be sent of a packet from the kernel. The zero value has no segments.
type Segments struct {
	packet []byte
	virtio virtioHeader
	layout layout // only of a GSO packet
	next   int
	count  int
}

// Split returns the segments of b, a virtio header and its packet, which must not change while they
// are in use. It fails if the header does not match the packet, or if a segment would exceed limit.
func Split(b []byte, limit int) (Segments, error) {
	if len(b) <= HeaderSize {
		return Segments{}, errors.New("no packet follows the virtio header")
	}
	v, packet := parseVirtioHeader(b), b[HeaderSize:]
	s, largest := Segments{packet: packet, virtio: v, count: 1}, len(packet)

	if v.flags&needsChecksum != 0 && v.checksumStart+v.checksumOffset+2 > len(packet) {
		return Segments{}, fmt.Errorf("the checksum of %+v is outside the packet's %d bytes", v, len(packet))
	}
	if v.gsoType != typeNone {
		l, ok := describedLayout(v, packet)
		if !ok {
			return Segments{}, fmt.Errorf("%+v does not describe the packet's %d bytes", v, len(packet))
		}
		s.layout, largest = l, min(largest, l.payload+v.segmentSize)
		s.count = max(1, (len(packet)-l.payload+v.segmentSize-1)/v.segmentSize)
	}

	if limit = min(limit, maxPacket); largest > limit {
		return Segments{}, fmt.Errorf("a segment of %d bytes exceeds the limit of %d", largest, limit)
	}
	return s, nil
}

// describedLayout returns the layout of a GSO packet, if the packet has the headers that v describes.
func describedLayout(v virtioHeader, packet []byte) (l layout, ok bool) {
	if v.flags&needsChecksum == 0 || v.segmentSize == 0 || len(packet)-v.checksumStart > maxPacket {
		return l, false
	}
	l.transport = v.checksumStart

	switch v.gsoType &^ typeTunnel {
	case typeTCPv4, typeTCPv6:
		l.protocol = protocolTCP
	case typeUDP:
		l.protocol = protocolUDP
	default:
		return l, false
	}

	if v.gsoType&typeTunnel != 0 {
		l.tunnelUDP, l.ip = v.tunnelUDP, v.innerIP
		ordered := l.tunnelUDP+udpSize <= l.ip && l.ip <= l.transport
		aligned := (l.transport-l.tunnelUDP)%2 == 0 // as tunnelSum requires
		if !ordered || !aligned || ipSize(packet[:l.tunnelUDP]) == 0 {
			return l, false
		}
	}

	l.payload = l.transport + transportSize(packet[l.transport:], l.protocol)
	complete := ipSize(packet[l.ip:l.transport]) != 0 && l.payload > l.transport
	return l, complete && l.checksumAt() == v.checksumStart+v.checksumOffset
}

// Done reports whether Next has returned all segments.
func (s *Segments) Done() bool { return s.next == s.count }

// Next writes the next segment, with its checksums, to out, and returns its size. out must have room
// for the limit that was passed to Split.
func (s *Segments) Next(out []byte) int {
	index := s.next
	s.next++
	if s.virtio.gsoType == typeNone {
		return s.whole(out)
	}

	l, start := s.layout, index*s.virtio.segmentSize
	payload := s.packet[l.payload+start:]
	payload = payload[:min(len(payload), s.virtio.segmentSize)]
	out = out[:l.payload+len(payload)]
	copy(out, s.packet[:l.payload])
	copy(out[l.payload:], payload)

	l.rewrite(out, index, start, len(payload))
	if l.protocol == protocolTCP && !s.Done() {
		out[l.transport+tcpFlags] &^= flagFIN | flagPSH
	}
	s.setChecksums(out)
	return len(out)
}

// whole copies a packet that needs no segmentation. The kernel has set the tunnel's checksum for the
// inner one that this completes.
func (s *Segments) whole(out []byte) int {
	if copy(out, s.packet); s.virtio.flags&needsChecksum != 0 {
		covered := out[s.virtio.checksumStart:len(s.packet)]
		be.PutUint16(covered[s.virtio.checksumOffset:], nonzero(^sum(covered)))
	}
	return len(s.packet)
}

func (s *Segments) setChecksums(segment []byte) {
	// The kernel leaves the sum of the whole packet's pseudo-header in the field. Unlike the addresses
	// in the IP header, it is also right after an IPv6 routing header.
	l := s.layout
	field := segment[l.checksumAt():]
	pseudo := add(be.Uint16(field), ^uint16(len(s.packet)-len(segment)))
	be.PutUint16(field, pseudo)

	checksum := ^sum(segment[l.transport:])
	if l.protocol == protocolUDP {
		checksum = nonzero(checksum)
	}
	be.PutUint16(field, checksum)

	if !l.tunneled() {
		return
	}
	field = segment[l.tunnelUDP+udpChecksum:]
	if be.PutUint16(field, 0); s.virtio.flags&tunnelChecksum != 0 {
		be.PutUint16(field, nonzero(^l.tunnelSum(segment, pseudo)))
	}
}
