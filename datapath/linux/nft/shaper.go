package nft

import (
	"encoding/binary"

	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// A port whose workload has an outbound bandwidth limit has a second chain in its guard's table:
//
//	chain shaper { type filter hook ingress device PORT priority 1000; fwd to IFB }
//
// A frame that an ifb device hands back skips tc and all netdev chains, so this chain must come
// after every other one. For the same reason, tc's mirred action would bypass the source guard.
const (
	shaperChain    = "shaper"
	shaperPriority = 1000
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
	rule.Nest(unix.NFTA_RULE_EXPRESSIONS|nested, func() {
		expression("immediate", func() {
			rule.BE32(unix.NFTA_IMMEDIATE_DREG, unix.NFT_REG_1).Nest(unix.NFTA_IMMEDIATE_DATA|nested, func() {
				rule.Bytes(unix.NFTA_DATA_VALUE, binary.NativeEndian.AppendUint32(nil, uint32(g.ShaperIndex)))
			})
		})
		expression("fwd", func() { rule.BE32(unix.NFTA_FWD_SREG_DEV, unix.NFT_REG_1) })
	})
	rule.Bytes(unix.NFTA_RULE_USERDATA, userdata.AppendString(nil, userdata.TypeComment, comment))
	return []*netlink.Message{chain, rule}
}
