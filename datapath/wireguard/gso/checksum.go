package gso

import "math/bits"

// sum returns the ones' complement sum of b (RFC 1071).
func sum(b []byte) uint16 {
	// The sum does not depend on the byte order, so only the result is swapped.
	var s, carry uint64
	for ; len(b) >= 64; b = b[64:] {
		s, carry = bits.Add64(s, le.Uint64(b), 0)
		s, carry = bits.Add64(s, le.Uint64(b[8:]), carry)
		s, carry = bits.Add64(s, le.Uint64(b[16:]), carry)
		s, carry = bits.Add64(s, le.Uint64(b[24:]), carry)
		s, carry = bits.Add64(s, le.Uint64(b[32:]), carry)
		s, carry = bits.Add64(s, le.Uint64(b[40:]), carry)
		s, carry = bits.Add64(s, le.Uint64(b[48:]), carry)
		s, carry = bits.Add64(s, le.Uint64(b[56:]), carry)
		s, _ = bits.Add64(s, 0, carry)
	}

	s = s>>32 + s&0xffffffff // leaves room for the rest
	for ; len(b) >= 4; b = b[4:] {
		s += uint64(le.Uint32(b))
	}
	for i, c := range b {
		s += uint64(c) << (8 * i)
	}

	s = s>>32 + s&0xffffffff
	s = s>>16 + s&0xffff
	return bits.ReverseBytes16(add(uint16(s>>16), uint16(s)))
}

// add is ones' complement addition. Adding ^b subtracts b.
func add(a, b uint16) uint16 {
	s := uint32(a) + uint32(b)
	return uint16(s + s>>16)
}

// pseudoSum returns the sum of the pseudo-header for length bytes of a protocol after the header ip.
func pseudoSum(ip []byte, protocol byte, length int) uint16 {
	addresses := ip[12:ipv4Size]
	if isIPv6(ip) {
		addresses = ip[8:ipv6Size]
	}
	return add(sum(addresses), add(uint16(protocol), uint16(length)))
}

// nonzero returns the form of a checksum that UDP can carry, where 0 means that there is none.
func nonzero(checksum uint16) uint16 {
	if checksum == 0 {
		return 0xffff
	}
	return checksum
}
