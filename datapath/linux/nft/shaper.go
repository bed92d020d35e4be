package nft

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// A port whose workload has an outbound bandwidth limit has a second chain in its guard's table:
//
//	chain shaper { type filter hook ingress device PORT priority 1000; meta mark set SHAPED fwd to IFB }
//
// A frame that an ifb device hands back skips tc and all netdev chains, so this chain must come
// after every other one. For the same reason, tc's mirred action would bypass the source guard.
const (
	shaperChain    = "shaper"
	shaperPriority = 1000
	shapedMark     = 0x68640004
)

// shaperMessages returns the messages that add that chain to a guard's table. The nftables library
// lacks the fwd expression.
func shaperMessages(table string, g datapath.SourceGuard, comment string) []*netlink.Message {
	const nested = unix.NLA_F_NESTED
	chain := netdevMessage(unix.NFT_MSG_NEWCHAIN, unix.NLM_F_CREATE).Str(unix.NFTA_CHAIN_TABLE, table).
		Str(unix.NFTA_CHAIN_NAME, shaperChain).Str(unix.NFTA_CHAIN_TYPE, "filter")
	chain.Nest(unix.NFTA_CHAIN_HOOK|nested, func() {
		chain.BE32(unix.NFTA_HOOK_HOOKNUM, unix.NF_NETDEV_INGRESS).BE32(unix.NFTA_HOOK_PRIORITY, shaperPriority).
			Str(unix.NFTA_HOOK_DEV, g.Link)
	})
	rule := netdevMessage(unix.NFT_MSG_NEWRULE, unix.NLM_F_CREATE|unix.NLM_F_APPEND).
		Str(unix.NFTA_RULE_TABLE, table).Str(unix.NFTA_RULE_CHAIN, shaperChain)
	expression := func(name string, data func()) {
		rule.Nest(unix.NFTA_LIST_ELEM|nested, func() {
			rule.Str(unix.NFTA_EXPR_NAME, name).Nest(unix.NFTA_EXPR_DATA|nested, data)
		})
	}
	load := func(value uint32) {
		expression("immediate", func() {
			rule.BE32(unix.NFTA_IMMEDIATE_DREG, unix.NFT_REG_1).Nest(unix.NFTA_IMMEDIATE_DATA|nested, func() {
				rule.Bytes(unix.NFTA_DATA_VALUE, binary.NativeEndian.AppendUint32(nil, value))
			})
		})
	}
	rule.Nest(unix.NFTA_RULE_EXPRESSIONS|nested, func() {
		load(shapedMark)
		expression("meta", func() { rule.BE32(unix.NFTA_META_KEY, unix.NFT_META_MARK).BE32(unix.NFTA_META_SREG, unix.NFT_REG_1) })
		load(uint32(g.ShaperIndex))
		expression("fwd", func() { rule.BE32(unix.NFTA_FWD_SREG_DEV, unix.NFT_REG_1) })
	})
	rule.Bytes(unix.NFTA_RULE_USERDATA, userdata.AppendString(nil, userdata.TypeComment, comment))
	return []*netlink.Message{chain, rule}
}

// shapedPortRules returns the table that drops the frames of limited ports that have not passed their
// shaper. The flag by which a frame skips the netdev chains survives a veth, so a workload with
// CAP_NET_ADMIN can set it with an ifb device of its own. The mark does not survive a veth. As nft
// would print it:
//
//	table bridge heddle-shaped {
//		chain prerouting { type filter hook prerouting priority -400
//			meta mark SHAPED meta mark set 0 accept
//			iifname { PORT, … } drop
//		}
//	}
func shapedPortRules(ports datapath.List[string]) table {
	const first = -400
	set := tableSet{set: &nftables.Set{ID: 1, Name: "__set%d", Anonymous: true, Constant: true, KeyType: nftables.TypeIFName}}
	for _, port := range ports.All() {
		set.elements = append(set.elements, nftables.SetElement{Key: []byte(ExactName(port))})
	}
	return table{
		name: tableName + "-shaped", bridge: true, text: fmt.Sprintf("1 shaped %.8x", sha256.Sum256([]byte(ports.String()))),
		sets: []tableSet{set},
		chains: []chain{filterChain("prerouting", nftables.ChainHookPrerouting, first,
			slices.Concat(hasPacketMark(shapedMark), setPacketMark(0), verdict(expr.VerdictAccept)),
			append([]expr.Any{
				&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1},
				&expr.Lookup{SourceRegister: 1, SetID: set.set.ID, SetName: set.set.Name},
			}, verdict(expr.VerdictDrop)...))},
	}
}

// setShapedPortRules writes the table unless it is up to date, or removes it if there are no ports.
func setShapedPortRules(c *nftables.Conn, ports datapath.List[string]) error {
	t := shapedPortRules(ports)
	if ports.IsEmpty() {
		return t.remove(c)
	}
	if current, err := t.isCurrent(c); err != nil || current {
		return err
	}
	return t.write(c)
}
