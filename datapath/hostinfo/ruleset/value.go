package ruleset

import (
	"bytes"
	"encoding/binary"
	"slices"
)

// tristate says whether something holds for none, some or all packets of a flow. The minimum of two
// values is their conjunction, and the maximum their disjunction.
type tristate int

const (
	no tristate = iota
	maybe
	yes
)

func tristateOf(b bool) tristate {
	if b {
		return yes
	}
	return no
}

func (t tristate) invertedIf(inverted bool) tristate {
	if inverted {
		return yes - t
	}
	return t
}

// value is a string of bytes of which only the bits in known are the same in all packets. The other
// bits of data are 0.
type value struct{ data, known []byte }

func exact(data []byte) value { return value{data: data, known: bytes.Repeat([]byte{0xff}, len(data))} }
func exact32(n uint32) value  { return exact(binary.NativeEndian.AppendUint32(nil, n)) }
func unknown(size int) value  { return value{data: make([]byte, size), known: make([]byte, size)} }

// set makes the bytes at an offset known.
func (v value) set(offset int, data ...byte) {
	for i, b := range data {
		v.data[offset+i], v.known[offset+i] = b, 0xff
	}
}

// followedBy returns the concatenation of v and rest.
func (v value) followedBy(rest value) value {
	return value{data: slices.Concat(v.data, rest.data), known: slices.Concat(v.known, rest.known)}
}

// bounds returns the least and the greatest possible value.
func (v value) bounds() (low, high []byte) {
	high = make([]byte, len(v.data))
	for i := range high {
		high[i] = v.data[i] | ^v.known[i]
	}
	return v.data, high
}

func (v value) equals(data []byte) tristate {
	result := yes
	for i, b := range data {
		if b&v.known[i] != v.data[i] {
			return no
		}
		if v.known[i] != 0xff {
			result = maybe
		}
	}
	return result
}

// within returns whether v is in a closed interval, in network byte order.
func (v value) within(from, to []byte) tristate {
	low, high := v.bounds()
	switch {
	case bytes.Compare(high, from) < 0 || bytes.Compare(low, to) > 0:
		return no
	case bytes.Compare(low, from) >= 0 && bytes.Compare(high, to) <= 0:
		return yes
	}
	return maybe
}

// registers are those of the nftables virtual machine. A register is identified by its offset.
type registers struct{ data, known [registerBytes]byte }

const registerBytes = 64

// paddingAfter returns how many bytes follow a value of a size in its last 32-bit word.
func paddingAfter(size int) int { return -size & 3 }

// read returns the bytes at an offset. Any beyond the last register are unknown.
func (r *registers) read(at, size int) value {
	v := unknown(size)
	copy(v.data, r.data[at:])
	copy(v.known, r.known[at:])
	return v
}

// load writes v, padded with zeros to a multiple of four bytes as in the kernel. Like loadOpaque,
// it returns whether the rule continues.
func (r *registers) load(at int, v value) tristate {
	v = v.followedBy(exact(make([]byte, paddingAfter(len(v.data)))))
	copy(r.data[at:], v.data)
	copy(r.known[at:], v.known)
	return yes
}

// loadOpaque writes a value that is not modeled. Such a load may also fail, which ends the rule.
func (r *registers) loadOpaque(at int) tristate {
	clear(r.data[at:]) // its size is not known either
	clear(r.known[at:])
	return maybe
}
