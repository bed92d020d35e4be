package ruleset

import (
	"bytes"
	"encoding/binary"
	"slices"

	"golang.org/x/sys/unix"
)

// expression is an action, a verdictMap or a condition.
type expression any

// condition is an expression whose only effects are to write registers and to end the rule.
type condition interface {
	// eval returns whether the rule continues.
	eval(p packet, r *registers) tristate
}

// action is a verdict, or anything else that ends the evaluation of a rule.
type action struct {
	kind   actionKind
	target *chain // of jump and goTo
	effect string // of obstruct; a format for the port
}

type actionKind int

const (
	noBypass actionKind = iota // the packet must not bypass this rule
	accept
	next            // continue with the next rule
	returnFromChain // return
	jump
	goTo
)

var (
	drops    = action{effect: "may drop %d/udp"}
	limits   = action{effect: "may limit %d/udp"}
	logs     = action{effect: "may log %d/udp"}
	counts   = action{effect: "may count %d/udp"}
	modifies = action{effect: "may modify %d/udp"}
)

// unsupported returns the action for an expression or iptables extension that is not understood.
func unsupported(name string) action {
	return action{effect: "may apply `" + name + "` to %d/udp"}
}

// value is a string of bytes of which only the bits in known are the same in all packets. The other
// bits of data are 0.
type value struct{ data, known []byte }

func exact(data []byte) value { return value{data, bytes.Repeat([]byte{0xff}, len(data))} }
func exact32(n uint32) value  { return exact(binary.NativeEndian.AppendUint32(nil, n)) }
func unknown(size int) value  { return value{make([]byte, size), make([]byte, size)} }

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
	switch low, high := v.bounds(); {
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

// read returns the bytes at an offset. Any beyond the last register are unknown.
func (r *registers) read(at, size int) value {
	v := unknown(size)
	copy(v.data, r.data[at:])
	copy(v.known, r.known[at:])
	return v
}

// load writes v, padded with zeros to a multiple of four bytes as in the kernel.
func (r *registers) load(at int, v value) tristate {
	padding := exact(make([]byte, -len(v.data)&3))
	copy(r.data[at:], slices.Concat(v.data, padding.data))
	copy(r.known[at:], slices.Concat(v.known, padding.known))
	return yes
}

// opaque loads a value that is not modelled. Such a load may also fail, which ends the rule.
type opaque struct{ to int }

func (e opaque) eval(_ packet, r *registers) tristate {
	clear(r.data[e.to:]) // its size is not known either
	clear(r.known[e.to:])
	return maybe
}

type immediate struct {
	to   int
	data []byte
}

func (e immediate) eval(_ packet, r *registers) tristate { return r.load(e.to, exact(e.data)) }

type payload struct {
	to           int
	header       uint32
	offset, size int
}

func (e payload) eval(p packet, r *registers) tristate {
	var header value
	set := func(at int, data ...byte) {
		copy(header.data[at:], data)
		copy(header.known[at:], exact(data).known)
	}
	switch e.header {
	case unix.NFT_PAYLOAD_NETWORK_HEADER:
		source, destination := p.addresses()
		header = unknown(20)
		set(0, 0x45)                                  // the fast path handles neither IP options
		header.known[6], header.known[7] = 0x3f, 0xff // nor fragments
		set(9, unix.IPPROTO_UDP)
		set(12, source.AsSlice()...)
		set(16, destination.AsSlice()...)
	case unix.NFT_PAYLOAD_TRANSPORT_HEADER:
		header = unknown(8)
		set(2, byte(p.Port>>8), byte(p.Port))
	}
	end := e.offset + e.size
	if end > len(header.data) {
		return opaque{e.to}.eval(p, r)
	}
	return r.load(e.to, value{header.data[e.offset:end], header.known[e.offset:end]})
}

type meta struct {
	to  int
	key uint32
}

func (e meta) eval(p packet, r *registers) tristate {
	switch in := p.at.incoming; {
	case e.key == unix.NFT_META_PROTOCOL:
		return r.load(e.to, exact(binary.BigEndian.AppendUint16(nil, unix.ETH_P_IP)))
	case e.key == unix.NFT_META_NFPROTO && !p.at.netdev:
		return r.load(e.to, exact([]byte{unix.NFPROTO_IPV4}))
	case e.key == unix.NFT_META_L4PROTO:
		return r.load(e.to, exact([]byte{unix.IPPROTO_UDP}))
	case e.key == unix.NFT_META_IIF && in, e.key == unix.NFT_META_OIF && !in:
		return r.load(e.to, exact32(uint32(p.Index)))
	case e.key == unix.NFT_META_IIFNAME && in, e.key == unix.NFT_META_OIFNAME && !in:
		name := make([]byte, unix.IFNAMSIZ)
		copy(name, p.Link)
		return r.load(e.to, exact(name))
	case e.key == unix.NFT_META_PKTTYPE && in:
		return r.load(e.to, exact([]byte{unix.PACKET_HOST}))
	case e.key == unix.NFT_META_MARK && !in: // XDP or a lower device may mark incoming packets
		return r.load(e.to, exact32(0))
	}
	return opaque{e.to}.eval(p, r)
}

type conntrack struct {
	to  int
	key uint32
}

func (e conntrack) eval(p packet, r *registers) tristate {
	const untracked = 1 << 6 // NF_CT_STATE_UNTRACKED_BIT
	switch {
	case !p.at.untracked:
		return opaque{e.to}.eval(p, r)
	case e.key == unix.NFT_CT_STATE:
		return r.load(e.to, exact32(untracked))
	}
	return no // the other keys need a connection
}

// addressType is `fib saddr type` or `fib daddr type`.
type addressType struct {
	to     int
	source bool
}

func (e addressType) eval(p packet, r *registers) tristate {
	return r.load(e.to, exact32(p.addressType(e.source)))
}

type bitwise struct {
	from, to  int
	mask, xor []byte // of equal length
}

func (e bitwise) eval(_ packet, r *registers) tristate {
	v := r.read(e.from, len(e.mask))
	for i, mask := range e.mask {
		v.known[i] |= ^mask
		v.data[i] = (v.data[i]&mask ^ e.xor[i]) & v.known[i]
	}
	// The kernel computes whole words, and the rest of the last one is not modelled.
	rest := unknown(-len(e.mask) & 3)
	return r.load(e.to, value{append(v.data, rest.data...), append(v.known, rest.known...)})
}

type compare struct {
	from int
	op   uint32
	data []byte
}

func (e compare) eval(_ packet, r *registers) tristate {
	v := r.read(e.from, len(e.data))
	least, greatest := unknown(len(e.data)).bounds()
	switch e.op {
	case unix.NFT_CMP_EQ, unix.NFT_CMP_NEQ:
		return v.equals(e.data).invertedIf(e.op == unix.NFT_CMP_NEQ)
	case unix.NFT_CMP_LTE, unix.NFT_CMP_GT:
		return v.within(least, e.data).invertedIf(e.op == unix.NFT_CMP_GT)
	case unix.NFT_CMP_GTE, unix.NFT_CMP_LT:
		return v.within(e.data, greatest).invertedIf(e.op == unix.NFT_CMP_LT)
	}
	return maybe
}

type interval struct {
	from      int
	low, high []byte
	inverted  bool
}

func (e interval) eval(_ packet, r *registers) tristate {
	return r.read(e.from, len(e.low)).within(e.low, e.high).invertedIf(e.inverted)
}

type lookup struct {
	from     int
	set      *set
	inverted bool
}

func (e lookup) eval(_ packet, r *registers) tristate {
	found, _ := e.set.find(r.read(e.from, e.set.keyLen))
	return found.invertedIf(e.inverted)
}

type verdictMap struct {
	from int
	set  *set
}

// set is a set or a verdict map.
type set struct {
	keyLen    int
	intervals bool
	uncertain bool      // it changes without notifications, or its kind of elements is not modelled
	elements  []element // in the order of compareElements
}

type element struct {
	key     []byte
	end     bool     // the first key after an interval
	verdict []action // one in a verdict map, otherwise none
}

// compareElements orders by key, and puts the end of an interval before an adjacent start.
func compareElements(a, b element) int {
	if order := bytes.Compare(a.key, b.key); order != 0 {
		return order
	}
	return int(tristateOf(b.end) - tristateOf(a.end))
}

// find returns whether the set contains key, and the verdicts that it may map key to.
func (s *set) find(key value) (_ tristate, verdicts []action) {
	if s.uncertain || key.equals(key.data) != yes {
		for _, e := range s.elements {
			verdicts = append(verdicts, e.verdict...)
		}
		return maybe, verdicts
	}
	i, found := slices.BinarySearchFunc(s.elements, element{key: key.data}, compareElements)
	if !found && s.intervals && i > 0 {
		i, found = i-1, !s.elements[i-1].end
	}
	if !found {
		return no, nil
	}
	return yes, s.elements[i].verdict
}
