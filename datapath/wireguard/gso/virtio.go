// Package gso converts between the large packets that a TUN device exchanges with the kernel (generic
// segmentation offload) and the packets that cross a tunnel. It handles TCP and UDP, also inside
// VXLAN. It does no I/O.
package gso

import "encoding/binary"

// HeaderSize is the size of struct virtio_net_hdr_v1_hash_tunnel, which precedes each packet. Kernels
// that know only a shorter version skip the rest.
const HeaderSize = 24

// Flags and GSO types of linux/virtio_net.h.
const (
	needsChecksum  = 0x01
	tunnelChecksum = 0x08

	typeNone       = 0
	typeTCPv4      = 1
	typeTCPv6      = 4
	typeUDP        = 5
	typeTunnelIPv4 = 0x20
	typeTunnelIPv6 = 0x40
	typeTunnel     = typeTunnelIPv4 | typeTunnelIPv6
)

// virtioHeader describes the work that is left to do on a packet. Offsets count from its first byte.
type virtioHeader struct {
	flags, gsoType byte
	headersLen     int // a hint, which the kernel does not set reliably
	segmentSize    int // payload bytes
	checksumStart  int // the innermost transport header
	checksumOffset int // counts from checksumStart
	tunnelUDP      int
	innerIP        int
}

// The header is little-endian on amd64 and arm64.
var le, be = binary.LittleEndian, binary.BigEndian

func parseVirtioHeader(b []byte) virtioHeader {
	field := func(at int) int { return int(le.Uint16(b[at:])) }
	return virtioHeader{
		flags: b[0], gsoType: b[1],
		headersLen: field(2), segmentSize: field(4), checksumStart: field(6), checksumOffset: field(8),
		tunnelUDP: field(20), innerIP: field(22),
	}
}

func (v virtioHeader) put(b []byte) {
	field := func(at, value int) { le.PutUint16(b[at:], uint16(value)) }
	clear(b[:HeaderSize])
	b[0], b[1] = v.flags, v.gsoType
	field(2, v.headersLen)
	field(4, v.segmentSize)
	field(6, v.checksumStart)
	field(8, v.checksumOffset)
	field(20, v.tunnelUDP)
	field(22, v.innerIP)
}
