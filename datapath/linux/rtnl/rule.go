package rtnl

import (
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// markTables is the base number of the per-mark routing tables.
const markTables = 100000

// protoRuleTree marks the rules of a [datapath.RuleTree]. After a downgrade, a version without trees
// would take rules with protoHeddle for its own, and fail to delete them.
const protoRuleTree = protoHeddle + 1

// tableOf returns the routing table for packets with a mark. Unmarked packets use the main table.
func tableOf(mark uint16) uint32 {
	if mark == 0 {
		return unix.RT_TABLE_MAIN
	}
	return markTables + uint32(mark)
}

// markOf is the inverse of tableOf. It returns 0 for any other table.
func markOf(table uint32) uint16 {
	if table < markTables || table > markTables+math.MaxUint16 {
		return 0
	}
	return uint16(table - markTables)
}

// applyRule calls apply, which adds or deletes a routing rule, for one of heddle's rules.
func (w *Writer) applyRule(apply func(*netlink.Handle, *netlink.Rule) error, r datapath.Rule) error {
	h, err := w.connTo(r.NS)
	if err != nil {
		return err
	}

	spec := r.Spec()
	rule := netlink.NewRule()
	rule.Priority = spec.Priority
	rule.Protocol = protoHeddle
	if r.Level > 0 {
		rule.Protocol = protoRuleTree
	}
	if spec.Goto != 0 {
		rule.Type, rule.Goto = unix.FR_ACT_GOTO, spec.Goto
	} else {
		rule.Type, rule.Table = unix.FR_ACT_TO_TBL, int(tableOf(r.Mark))
	}

	rule.Family = unix.AF_INET
	if r.IPv6 {
		rule.Family = unix.AF_INET6
	}
	rule.IifName = r.In
	if spec.Mask != 0 {
		rule.Mark, rule.Mask = spec.Mark, &spec.Mask
	}
	if r.From.IsValid() {
		rule.Src = ipNet(netip.PrefixFrom(r.From, r.From.BitLen()))
	}

	err = h.do(func(n *netlink.Handle) error { return apply(n, rule) })
	if errors.Is(err, unix.EEXIST) {
		return nil
	}
	return err
}

// ParseRule decodes a notification about a routing rule in ns. It reports false if the rule is not
// heddle's.
func ParseRule(ns datapath.NS, b []byte) (r datapath.RuleKey, ok bool) {
	if len(b) < unix.SizeofRtMsg {
		return r, false
	}
	attr := func(typ uint16) []byte { return rawnl.Attribute(b[unix.SizeofRtMsg:], typ) }
	return ruleKey(ns, netlink.Rule{
		Family:   int(nl.DeserializeRtMsg(b).Family),
		Priority: int(rawnl.U32(attr(unix.FRA_PRIORITY))),
		Mark:     rawnl.U32(attr(unix.FRA_FWMARK)),
		Mask:     new(rawnl.U32(attr(unix.FRA_FWMASK))),
		Goto:     int(rawnl.U32(attr(unix.FRA_GOTO))),
		Protocol: rawnl.U8(attr(unix.FRA_PROTOCOL)),
		Table:    int(rawnl.U32(attr(unix.FRA_TABLE))),
		IifName:  unix.ByteSliceToString(attr(unix.FRA_IIFNAME)),
		Src:      &net.IPNet{IP: attr(unix.FRA_SRC)},
	})
}

// ruleKey returns the key of a rule in ns, and reports whether the rule is heddle's.
func ruleKey(ns datapath.NS, r netlink.Rule) (datapath.RuleKey, bool) {
	if r.Protocol == protoRuleTree {
		return treeRuleKey(ns, r)
	}

	key := datapath.RuleKey{NS: ns, IPv6: r.Family == unix.AF_INET6, Mark: uint16(r.Mark), In: r.IifName}
	if key.In != "" {
		key.Mark = markOf(uint32(r.Table))
	}
	if r.Src != nil {
		key.From, _ = netip.AddrFromSlice(r.Src.IP)
	}
	return key, r.Protocol == protoHeddle && r.Table == int(tableOf(key.Mark))
}

func treeRuleKey(ns datapath.NS, r netlink.Rule) (datapath.RuleKey, bool) {
	spec := datapath.RuleSpec{Priority: r.Priority, Mark: r.Mark, Goto: max(r.Goto, 0)}
	if r.Mask != nil {
		spec.Mask = *r.Mask
	}
	key, inTree := datapath.TreeRuleKey(ns, r.Family == unix.AF_INET6, spec)
	return key, inTree && (spec.Goto != 0 || r.Table == int(tableOf(key.Mark)))
}

// RoutingRules returns heddle's routing rules. ns identifies the namespace of h.
func (h *Conn) RoutingRules(ns datapath.NS) (all []datapath.RuleKey, err error) {
	rules, err := list(h, func(n *netlink.Handle) ([]netlink.Rule, error) {
		return n.RuleList(netlink.FAMILY_ALL)
	})
	if err != nil && !errors.Is(err, unix.EOPNOTSUPP) { // the kernel may lack policy routing
		return nil, fmt.Errorf("failed to list routing rules in %s: %w", ns, err)
	}
	for _, r := range rules {
		if key, ours := ruleKey(ns, r); ours {
			all = append(all, key)
		}
	}
	return all, nil
}
