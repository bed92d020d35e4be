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

// A guard that has a shaper, or that proves itself, has a second chain with one of these rules:
//
//	chain accepted { type filter hook ingress device PORT priority 1000
//		meta mark set ACCEPTED fwd to IFB
//		meta mark 0 meta mark set ACCEPTED  # keeps the fast path's request for a verdict
//	}
//
// A frame that an ifb device hands back skips tc and all netdev chains, so this chain must come
// after every other one. For the same reason, tc's mirred action would bypass the source guard.
const (
	acceptedChain    = "accepted"
	acceptedPriority = 1000
	acceptedMark     = 0x68640004
)

// acceptedMessages returns the messages that add that chain to a guard's table. The nftables library
// lacks the fwd expression.
func acceptedMessages(table string, g datapath.SourceGuard, comment string) []*netlink.Message {
	const nested = unix.NLA_F_NESTED
	chain := netdevMessage(unix.NFT_MSG_NEWCHAIN, unix.NLM_F_CREATE).Str(unix.NFTA_CHAIN_TABLE, table).
		Str(unix.NFTA_CHAIN_NAME, acceptedChain).Str(unix.NFTA_CHAIN_TYPE, "filter")
	chain.Nest(unix.NFTA_CHAIN_HOOK|nested, func() {
		chain.BE32(unix.NFTA_HOOK_HOOKNUM, unix.NF_NETDEV_INGRESS).BE32(unix.NFTA_HOOK_PRIORITY, acceptedPriority).
			Str(unix.NFTA_HOOK_DEV, g.Link)
	})
	rule := netdevMessage(unix.NFT_MSG_NEWRULE, unix.NLM_F_CREATE|unix.NLM_F_APPEND).
		Str(unix.NFTA_RULE_TABLE, table).Str(unix.NFTA_RULE_CHAIN, acceptedChain)
	expression := func(name string, data func()) {
		rule.Nest(unix.NFTA_LIST_ELEM|nested, func() {
			rule.Str(unix.NFTA_EXPR_NAME, name).Nest(unix.NFTA_EXPR_DATA|nested, data)
		})
	}
	if g.Shaper == "" {
		// These expressions cannot fail to encode.
		_ = addRule(rule, unix.NFPROTO_NETDEV, append(hasPacketMark(0), setPacketMark(acceptedMark)...), comment)
		return []*netlink.Message{chain, rule}
	}
	load := func(value uint32) {
		expression("immediate", func() {
			rule.BE32(unix.NFTA_IMMEDIATE_DREG, unix.NFT_REG_1).Nest(unix.NFTA_IMMEDIATE_DATA|nested, func() {
				rule.Bytes(unix.NFTA_DATA_VALUE, binary.NativeEndian.AppendUint32(nil, value))
			})
		})
	}
	rule.Nest(unix.NFTA_RULE_EXPRESSIONS|nested, func() {
		load(acceptedMark)
		expression("meta", func() { rule.BE32(unix.NFTA_META_KEY, unix.NFT_META_MARK).BE32(unix.NFTA_META_SREG, unix.NFT_REG_1) })
		load(uint32(g.ShaperIndex))
		expression("fwd", func() { rule.BE32(unix.NFTA_FWD_SREG_DEV, unix.NFT_REG_1) })
	})
	rule.Bytes(unix.NFTA_RULE_USERDATA, userdata.AppendString(nil, userdata.TypeComment, comment))
	return []*netlink.Message{chain, rule}
}

func needsProof(n datapath.Namespace) bool { return n.ProvenPrefix != "" || !n.ShapedPorts.IsEmpty() }

// proofRules returns the table that drops the frames that have skipped their source guard and shaper.
// The flag by which a frame skips tc and the netdev chains survives a veth, so a workload with
// CAP_NET_ADMIN can set it with an ifb device of its own. A mark does not survive a veth, so the fast
// path's mark is proof too. As nft would print it:
//
//	table bridge heddle-proof {
//		chain prerouting { type filter hook prerouting priority -400
//			meta mark ACCEPTED meta mark set 0 accept
//			iifname "PREFIX*" meta mark != VERDICT_WANTED drop  # or, without a prefix:
//			iifname { PORT, … } drop
//		}
//	}
func proofRules(n datapath.Namespace) table {
	const first = -400
	t := table{name: tableName + "-proof", bridge: true, text: "1 proof " + n.ProvenPrefix}
	rules := [][]expr.Any{slices.Concat(hasPacketMark(acceptedMark), setPacketMark(0), verdict(expr.VerdictAccept))}
	unproven := append(linkIs(expr.MetaKeyIIFNAME, n.ProvenPrefix), &expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, datapath.VerdictWanted)})
	if n.ProvenPrefix == "" {
		ports := tableSet{set: &nftables.Set{ID: 1, Name: "__set%d", Anonymous: true, Constant: true, KeyType: nftables.TypeIFName}}
		for _, port := range n.ShapedPorts.All() {
			ports.elements = append(ports.elements, nftables.SetElement{Key: []byte(ExactName(port))})
		}
		t.sets = []tableSet{ports}
		t.text += fmt.Sprintf("%.8x", sha256.Sum256([]byte(n.ShapedPorts.String())))
		unproven = []expr.Any{
			&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1},
			&expr.Lookup{SourceRegister: 1, SetID: ports.set.ID, SetName: ports.set.Name},
		}
	}
	rules = append(rules, append(unproven, verdict(expr.VerdictDrop)...))
	t.chains = []chain{filterChain("prerouting", nftables.ChainHookPrerouting, first, rules...)}
	return t
}

// setProofRules writes the table unless it is up to date, or removes it if it is not needed.
func setProofRules(c *nftables.Conn, n datapath.Namespace) error {
	t := proofRules(n)
	if !needsProof(n) {
		return t.remove(c)
	}
	if current, err := t.isCurrent(c); err != nil || current {
		return err
	}
	return t.write(c)
}
