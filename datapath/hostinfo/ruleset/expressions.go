package ruleset

import (
	"encoding/binary"

	"golang.org/x/sys/unix"
)

// expression is an action, a verdictMap or a condition.
type expression any

// condition is an expression whose only effects are to write registers and to end the rule. In the
// types that implement it, from and to are the registers that it reads and writes.
type condition interface {
	// eval returns whether the rule continues.
	eval(p *packet, r *registers) tristate
}

// opaque loads a value that is not modeled.
type opaque struct{ to int }

func (e opaque) eval(_ *packet, r *registers) tristate { return r.loadOpaque(e.to) }

// immediate loads a constant.
type immediate struct {
	to   int
	data []byte
}

func (e immediate) eval(_ *packet, r *registers) tristate { return r.load(e.to, exact(e.data)) }

// payload loads bytes from one of the packet's headers.
type payload struct {
	to           int
	header       uint32
	offset, size int
}

func (e payload) eval(p *packet, r *registers) tristate {
	var header value
	switch e.header {
	case unix.NFT_PAYLOAD_NETWORK_HEADER:
		header = p.networkHeader()
	case unix.NFT_PAYLOAD_TRANSPORT_HEADER:
		header = p.transportHeader()
	}

	end := e.offset + e.size
	if end > len(header.data) {
		return r.loadOpaque(e.to)
	}
	return r.load(e.to, value{data: header.data[e.offset:end], known: header.known[e.offset:end]})
}

// meta loads a property of the packet, such as its interface or its mark.
type meta struct {
	to  int
	key uint32
}

func (e meta) eval(p *packet, r *registers) tristate {
	v := e.valueIn(p)
	if v.data == nil {
		return r.loadOpaque(e.to)
	}
	return r.load(e.to, v)
}

// valueIn returns the key's value, which has no data if it is not modeled.
func (e meta) valueIn(p *packet) value {
	switch e.key {
	case unix.NFT_META_PROTOCOL:
		return exact(binary.BigEndian.AppendUint16(nil, p.etherType()))
	case unix.NFT_META_NFPROTO:
		if family := p.at.table.family; family != unix.NFPROTO_NETDEV && family != unix.NFPROTO_BRIDGE {
			return exact([]byte{p.family})
		}
	case unix.NFT_META_L4PROTO:
		return exact([]byte{p.protocol})
	case unix.NFT_META_IIF:
		return p.in.index
	case unix.NFT_META_OIF:
		return p.out.index
	case unix.NFT_META_IIFNAME:
		return p.in.name
	case unix.NFT_META_OIFNAME:
		return p.out.name
	case unix.NFT_META_PKTTYPE:
		if p.at.direction() != outgoing {
			return exact([]byte{unix.PACKET_HOST})
		}
	case unix.NFT_META_MARK:
		if p.unmarked {
			return exact32(0)
		}
	}
	return value{}
}

// onLoopback is the comparison in `iif lo` and its variants. A packet whose interface is unknown does
// not pass that one.
type onLoopback struct{}

func (onLoopback) eval(p *packet, _ *registers) tristate { return tristateOf(p.out.isLoopback) }

// conntrack loads a property of the packet's connection.
type conntrack struct {
	to      int
	key     uint32
	ofReply bool // key describes the reply direction
}

// Bits of `ct state` and `ct status`, from linux/netfilter/nf_conntrack_common.h.
const (
	ctStateNew       = 1 << 3
	ctStateUntracked = 1 << 6
	ctStatusSNAT     = 1 << 4
	ctStatusDNAT     = 1 << 5
)

func (e conntrack) eval(p *packet, r *registers) tristate {
	switch {
	case p.state == stateUntracked && e.key == unix.NFT_CT_STATE:
		return r.load(e.to, exact32(ctStateUntracked))
	case p.state == stateUntracked:
		return no // the other keys need a connection
	case p.state == stateNew && e.key == unix.NFT_CT_STATE:
		return r.load(e.to, exact32(ctStateNew))
	case p.originalPort != 0 && e.key == unix.NFT_CT_PROTO_DST && !e.ofReply:
		return r.load(e.to, exact(binary.BigEndian.AppendUint16(nil, p.originalPort)))
	case p.state == stateNew && e.key == unix.NFT_CT_STATUS:
		status := value{data: make([]byte, 4), known: exact32(ctStatusSNAT | ctStatusDNAT).data}
		if p.dnat {
			status.data = exact32(ctStatusDNAT).data
		}
		return r.load(e.to, status)
	}
	return r.loadOpaque(e.to)
}

// addressType is `fib saddr type` or `fib daddr type`.
type addressType struct {
	to       int
	ofSource bool
}

func (e addressType) eval(p *packet, r *registers) tristate {
	return r.load(e.to, exact32(p.addressType(e.ofSource)))
}

// bitwise computes from&mask ^ xor.
type bitwise struct {
	from, to  int
	mask, xor []byte // of equal length
}

func (e bitwise) eval(_ *packet, r *registers) tristate {
	v := r.read(e.from, len(e.mask))
	for i, mask := range e.mask {
		v.known[i] |= ^mask
		v.data[i] = (v.data[i]&mask ^ e.xor[i]) & v.known[i]
	}

	// The kernel computes whole words, and the rest of the last one is not modeled.
	return r.load(e.to, v.followedBy(unknown(paddingAfter(len(e.mask)))))
}

// compare compares a register with a constant.
type compare struct {
	from int
	op   uint32
	data []byte
}

func (e compare) eval(_ *packet, r *registers) tristate {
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

// interval tests whether a register is in a closed interval.
type interval struct {
	from      int
	low, high []byte
	inverted  bool
}

func (e interval) eval(_ *packet, r *registers) tristate {
	return r.read(e.from, len(e.low)).within(e.low, e.high).invertedIf(e.inverted)
}

// lookup tests whether a register is in a set.
type lookup struct {
	from     int
	set      *set
	inverted bool
}

func (e lookup) eval(p *packet, r *registers) tristate {
	found, _ := e.set.find(r.read(e.from, e.set.keyLen), p.isNow)
	return found.invertedIf(e.inverted)
}

// verdictMap applies the verdict that a map holds for a register.
type verdictMap struct {
	from int
	set  *set
}
