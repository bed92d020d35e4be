package ruleset

import (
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

// register returns the offset of a data register, or registerBytes if there is no such register.
func (a attributes) register(typ uint16) int {
	switch n := int(a.u32(typ)); {
	case unix.NFT_REG_1 <= n && n <= unix.NFT_REG_4:
		return (n - unix.NFT_REG_1) * unix.NFT_REG_SIZE
	case unix.NFT_REG32_00 <= n && n <= unix.NFT_REG32_15:
		return (n - unix.NFT_REG32_00) * unix.NFT_REG32_SIZE
	}
	return registerBytes
}

// Constants of linux/netfilter/nf_tables.h that package unix lacks.
const (
	nftaBitwiseOp   = 6
	nftaHookDevs    = 4
	nftaDeviceName  = 1
	nftaSetExpr     = 17
	nftaSetExprs    = 18
	nftaElemKeyEnd  = 10
	nftaElemExprs   = 11
	nftaSocketDreg  = 2
	nftElemCatchAll = 2
	nfInetIngress   = 5
)

// decode returns the expression of the given name, or nil if it has no effect on a flow.
func (t *table) decode(name string, a attributes) expression {
	switch name {
	case "counter", "notrack": // iptables puts a counter in every rule
		return nil
	case "immediate":
		if a.u32(unix.NFTA_IMMEDIATE_DREG) == unix.NFT_REG_VERDICT {
			return t.verdict(a.get(unix.NFTA_IMMEDIATE_DATA))
		}
		return immediate{a.register(unix.NFTA_IMMEDIATE_DREG), a.data(unix.NFTA_IMMEDIATE_DATA)}
	case "payload":
		if !a.has(unix.NFTA_PAYLOAD_DREG) {
			return modifies
		}
		return payload{
			a.register(unix.NFTA_PAYLOAD_DREG), a.u32(unix.NFTA_PAYLOAD_BASE),
			int(a.u32(unix.NFTA_PAYLOAD_OFFSET)), int(a.u32(unix.NFTA_PAYLOAD_LEN)),
		}
	case "meta":
		if !a.has(unix.NFTA_META_DREG) {
			return modifies
		}
		return meta{a.register(unix.NFTA_META_DREG), a.u32(unix.NFTA_META_KEY)}
	case "ct":
		if !a.has(unix.NFTA_CT_DREG) {
			return modifies
		}
		return conntrack{a.register(unix.NFTA_CT_DREG), a.u32(unix.NFTA_CT_KEY)}
	case "fib":
		to, flags := a.register(unix.NFTA_FIB_DREG), a.u32(unix.NFTA_FIB_FLAGS)
		if a.u32(unix.NFTA_FIB_RESULT) != unix.NFT_FIB_RESULT_ADDRTYPE ||
			flags != unix.NFTA_FIB_F_SADDR && flags != unix.NFTA_FIB_F_DADDR {
			return opaque{to}
		}
		return addressType{to, flags == unix.NFTA_FIB_F_SADDR}
	case "byteorder":
		return opaque{a.register(unix.NFTA_BYTEORDER_DREG)}
	case "socket":
		return opaque{a.register(nftaSocketDreg)}
	case "bitwise":
		e := bitwise{
			a.register(unix.NFTA_BITWISE_SREG), a.register(unix.NFTA_BITWISE_DREG),
			a.data(unix.NFTA_BITWISE_MASK), a.data(unix.NFTA_BITWISE_XOR),
		}
		if a.u32(nftaBitwiseOp) != 0 || len(e.mask) == 0 || len(e.mask) != len(e.xor) {
			return opaque{e.to}
		}
		return e
	case "cmp":
		return compare{a.register(unix.NFTA_CMP_SREG), a.u32(unix.NFTA_CMP_OP), a.data(unix.NFTA_CMP_DATA)}
	case "range":
		return interval{
			a.register(unix.NFTA_RANGE_SREG), a.data(unix.NFTA_RANGE_FROM_DATA),
			a.data(unix.NFTA_RANGE_TO_DATA), a.u32(unix.NFTA_RANGE_OP) == unix.NFT_RANGE_NEQ,
		}
	case "lookup":
		return t.lookup(a)
	case "match":
		return decodeMatch(match{
			a.text(unix.NFTA_MATCH_NAME), a.u32(unix.NFTA_MATCH_REV), a.get(unix.NFTA_MATCH_INFO),
		})
	case "target":
		return decodeTarget(a.text(unix.NFTA_TARGET_NAME), a.get(unix.NFTA_TARGET_INFO))
	case "reject":
		return drops
	case "limit", "quota", "connlimit":
		return limits
	case "log":
		return logs
	case "objref":
		if a.u32(unix.NFTA_OBJREF_IMM_TYPE) == unix.NFT_OBJECT_COUNTER {
			return counts
		}
	}
	return unsupported(name)
}

func (t *table) lookup(a attributes) expression {
	name, from := a.text(unix.NFTA_LOOKUP_SET), a.register(unix.NFTA_LOOKUP_SREG)
	switch s := t.set(name); {
	case s == nil:
		return action{effect: "may apply a stateful set to %d/udp"}
	case !a.has(unix.NFTA_LOOKUP_DREG):
		return lookup{from, s, a.u32(unix.NFTA_LOOKUP_FLAGS)&unix.NFT_LOOKUP_F_INV != 0}
	case a.u32(unix.NFTA_LOOKUP_DREG) == unix.NFT_REG_VERDICT:
		return verdictMap{from, s}
	}
	return opaque{a.register(unix.NFTA_LOOKUP_DREG)}
}

// verdict decodes a struct nft_data that holds a verdict.
func (t *table) verdict(data attributes) action {
	const nfDrop, nfAccept = 0, 1
	v := data.get(unix.NFTA_DATA_VERDICT)
	switch int32(v.u32(unix.NFTA_VERDICT_CODE)) {
	case nfDrop:
		return drops
	case nfAccept:
		return action{kind: accept}
	case unix.NFT_CONTINUE:
		return action{kind: next}
	case unix.NFT_RETURN:
		return action{kind: returnFromChain}
	case unix.NFT_JUMP:
		return action{kind: jump, target: t.chain(v.text(unix.NFTA_VERDICT_CHAIN))}
	case unix.NFT_GOTO:
		return action{kind: goTo, target: t.chain(v.text(unix.NFTA_VERDICT_CHAIN))}
	}
	return unsupported("verdict")
}
