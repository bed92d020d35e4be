package ruleset

import (
	"encoding/binary"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// attributes are the netlink attributes of one object. They are decoded here because
// github.com/google/nftables silently omits the expressions that it does not know.
type attributes []byte

func (a attributes) get(typ uint16) attributes { return netlink.Attribute(a, typ) }
func (a attributes) has(typ uint16) bool       { return a.get(typ) != nil }
func (a attributes) u32(typ uint16) uint32     { return netlink.BE32(a.get(typ)) }
func (a attributes) text(typ uint16) string    { return netlink.Text(a.get(typ)) }
func (a attributes) data(typ uint16) []byte    { return a.get(typ).get(unix.NFTA_DATA_VALUE) }

func (a attributes) u64(typ uint16) uint64 {
	if b := a.get(typ); len(b) == 8 {
		return binary.BigEndian.Uint64(b)
	}
	return 0
}

// register returns the offset of a data register, or registerBytes if there is no such register.
func (a attributes) register(typ uint16) int {
	n := int(a.u32(typ))
	switch {
	case unix.NFT_REG_1 <= n && n <= unix.NFT_REG_4:
		return (n - unix.NFT_REG_1) * unix.NFT_REG_SIZE
	case unix.NFT_REG32_00 <= n && n <= unix.NFT_REG32_15:
		return (n - unix.NFT_REG32_00) * unix.NFT_REG32_SIZE
	}
	return registerBytes
}

// Constants of linux/netfilter.h and linux/netfilter/nf_tables.h that package unix lacks.
const (
	nfDrop          = 0
	nfAccept        = 1
	nfInetIngress   = 5
	nftaBitwiseOp   = 6
	nftaHookDevs    = 4
	nftaDeviceName  = 1
	nftaSetExpr     = 17
	nftaSetExprs    = 18
	nftaDescConcat  = 2
	nftaElemKeyEnd  = 10
	nftaElemExprs   = 11
	nftaSocketDreg  = 2
	nftElemCatchAll = 2
)

// decodeExpressions decodes the expressions of a rule.
func (t *tableReader) decodeExpressions(list attributes) (all []expression) {
	var previous expression
	for _, item := range netlink.Attributes(list) {
		name := attributes(item).text(unix.NFTA_EXPR_NAME)
		data := attributes(item).get(unix.NFTA_EXPR_DATA)
		if name == "lookup" && t.set(data.text(unix.NFTA_LOOKUP_SET)).stateful {
			all = append(all, usesStatefulSet)
		}

		e := t.decode(name, data)
		if comparesWithLoopback(previous, e) {
			e = onLoopback{}
		}
		if e != nil {
			all = append(all, e)
		}
		previous = e
	}
	return all
}

// comparesWithLoopback reports whether two consecutive expressions require the loopback interface.
func comparesWithLoopback(first, second expression) bool {
	const loopbackIndex = 1 // in every namespace

	load, isMeta := first.(meta)
	comparison, isCompare := second.(compare)
	if !isMeta || !isCompare {
		return false
	}
	if comparison.from != load.to || comparison.op != unix.NFT_CMP_EQ {
		return false
	}

	switch load.key {
	case unix.NFT_META_IIF, unix.NFT_META_OIF:
		return netlink.U32(comparison.data) == loopbackIndex
	case unix.NFT_META_IIFNAME, unix.NFT_META_OIFNAME:
		return strings.HasPrefix(string(comparison.data), "lo\x00")
	}
	return false
}

// decode returns the expression of the given name, or nil if it has no effect on a flow.
func (t *tableReader) decode(name string, a attributes) expression {
	switch name {
	case "counter": // iptables puts one in every rule
		return nil
	case "notrack":
		return untracks
	case "reject":
		return drops
	case "queue":
		return queues(name)
	case "limit", "quota", "connlimit":
		return limits
	case "log":
		return logs
	case "objref":
		if a.u32(unix.NFTA_OBJREF_IMM_TYPE) == unix.NFT_OBJECT_COUNTER {
			return counts
		}
	case "immediate":
		return t.decodeImmediate(a)
	case "lookup":
		return t.decodeLookup(a)
	case "payload":
		return decodePayload(a)
	case "meta":
		return decodeMeta(a)
	case "ct":
		return decodeConntrack(a)
	case "fib":
		return decodeFIB(a)
	case "bitwise":
		return decodeBitwise(a)
	case "byteorder":
		return opaque{to: a.register(unix.NFTA_BYTEORDER_DREG)}
	case "socket":
		return opaque{to: a.register(nftaSocketDreg)}
	case "cmp":
		return compare{
			from: a.register(unix.NFTA_CMP_SREG),
			op:   a.u32(unix.NFTA_CMP_OP),
			data: a.data(unix.NFTA_CMP_DATA),
		}
	case "range":
		return interval{
			from:     a.register(unix.NFTA_RANGE_SREG),
			low:      a.data(unix.NFTA_RANGE_FROM_DATA),
			high:     a.data(unix.NFTA_RANGE_TO_DATA),
			inverted: a.u32(unix.NFTA_RANGE_OP) == unix.NFT_RANGE_NEQ,
		}
	case "match":
		return decodeMatch(match{
			name:     a.text(unix.NFTA_MATCH_NAME),
			revision: a.u32(unix.NFTA_MATCH_REV),
			info:     a.get(unix.NFTA_MATCH_INFO),
		})
	case "target":
		return decodeTarget(a.text(unix.NFTA_TARGET_NAME), a.get(unix.NFTA_TARGET_INFO))
	}
	return unsupported(name)
}

func decodePayload(a attributes) expression {
	if !a.has(unix.NFTA_PAYLOAD_DREG) {
		return modifies
	}
	return payload{
		to:     a.register(unix.NFTA_PAYLOAD_DREG),
		header: a.u32(unix.NFTA_PAYLOAD_BASE),
		offset: int(a.u32(unix.NFTA_PAYLOAD_OFFSET)),
		size:   int(a.u32(unix.NFTA_PAYLOAD_LEN)),
	}
}

func decodeMeta(a attributes) expression {
	if !a.has(unix.NFTA_META_DREG) {
		return modifies
	}
	return meta{to: a.register(unix.NFTA_META_DREG), key: a.u32(unix.NFTA_META_KEY)}
}

func decodeConntrack(a attributes) expression {
	if !a.has(unix.NFTA_CT_DREG) {
		return modifies
	}
	return conntrack{to: a.register(unix.NFTA_CT_DREG), key: a.u32(unix.NFTA_CT_KEY), ofReply: string(a.get(unix.NFTA_CT_DIRECTION)) == "\x01"}
}

func decodeFIB(a attributes) expression {
	to := a.register(unix.NFTA_FIB_DREG)
	flags := a.u32(unix.NFTA_FIB_FLAGS)
	byAddressOnly := flags == unix.NFTA_FIB_F_SADDR || flags == unix.NFTA_FIB_F_DADDR
	if a.u32(unix.NFTA_FIB_RESULT) != unix.NFT_FIB_RESULT_ADDRTYPE || !byAddressOnly {
		return opaque{to: to}
	}
	return addressType{to: to, ofSource: flags == unix.NFTA_FIB_F_SADDR}
}

func decodeBitwise(a attributes) expression {
	e := bitwise{
		from: a.register(unix.NFTA_BITWISE_SREG),
		to:   a.register(unix.NFTA_BITWISE_DREG),
		mask: a.data(unix.NFTA_BITWISE_MASK),
		xor:  a.data(unix.NFTA_BITWISE_XOR),
	}

	isMaskAndXOR := a.u32(nftaBitwiseOp) == 0 && len(e.mask) > 0 && len(e.mask) == len(e.xor)
	if !isMaskAndXOR {
		return opaque{to: e.to}
	}
	return e
}

func (t *tableReader) decodeImmediate(a attributes) expression {
	if a.u32(unix.NFTA_IMMEDIATE_DREG) == unix.NFT_REG_VERDICT {
		return t.decodeVerdict(a.get(unix.NFTA_IMMEDIATE_DATA))
	}
	return immediate{to: a.register(unix.NFTA_IMMEDIATE_DREG), data: a.data(unix.NFTA_IMMEDIATE_DATA)}
}

func (t *tableReader) decodeLookup(a attributes) expression {
	from := a.register(unix.NFTA_LOOKUP_SREG)
	s := t.set(a.text(unix.NFTA_LOOKUP_SET))

	if isMap := a.has(unix.NFTA_LOOKUP_DREG); !isMap {
		inverted := a.u32(unix.NFTA_LOOKUP_FLAGS)&unix.NFT_LOOKUP_F_INV != 0
		return lookup{from: from, set: s, inverted: inverted}
	}
	if a.u32(unix.NFTA_LOOKUP_DREG) == unix.NFT_REG_VERDICT {
		return verdictMap{from: from, set: s}
	}
	return opaque{to: a.register(unix.NFTA_LOOKUP_DREG)}
}

// decodeVerdict decodes a struct nft_data that holds a verdict.
func (t *tableReader) decodeVerdict(data attributes) action {
	verdict := data.get(unix.NFTA_DATA_VERDICT)
	switch int32(verdict.u32(unix.NFTA_VERDICT_CODE)) {
	case nfDrop:
		return drops
	case nfAccept:
		return action{kind: accept}
	case unix.NFT_CONTINUE:
		return action{kind: nextRule}
	case unix.NFT_RETURN:
		return action{kind: returnFromChain}
	case unix.NFT_JUMP:
		return action{kind: jump, target: t.chain(verdict.text(unix.NFTA_VERDICT_CHAIN))}
	case unix.NFT_GOTO:
		return action{kind: goTo, target: t.chain(verdict.text(unix.NFTA_VERDICT_CHAIN))}
	}
	return queues("verdict") // the only other verdict that a rule can have
}
