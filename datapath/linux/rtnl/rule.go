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

// rulePriority is the priority of heddle's rules for unmarked packets. Those with a mark come next.
const rulePriority = 100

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

	rule := netlink.NewRule()
	rule.Type = unix.FR_ACT_TO_TBL
	rule.Protocol = protoHeddle
	rule.Table = int(tableOf(r.Mark))
	rule.Priority = rulePriority
	if r.Mark != 0 {
		rule.Priority++
	}

	rule.Family = unix.AF_INET
	if r.IPv6 {
		rule.Family = unix.AF_INET6
	}
	rule.IifName = r.In
	if r.In == "" {
		mask := uint32(math.MaxUint32)
		rule.Mark, rule.Mask = uint32(r.Mark), &mask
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
		Mark:     rawnl.U32(attr(unix.FRA_FWMARK)),
		Protocol: rawnl.U8(attr(unix.FRA_PROTOCOL)),
		Table:    int(rawnl.U32(attr(unix.FRA_TABLE))),
		IifName:  unix.ByteSliceToString(attr(unix.FRA_IIFNAME)),
		Src:      &net.IPNet{IP: attr(unix.FRA_SRC)},
	})
}

// ruleKey returns the key of a rule in ns, and reports whether the rule is heddle's.
func ruleKey(ns datapath.NS, r netlink.Rule) (datapath.RuleKey, bool) {
	key := datapath.RuleKey{NS: ns, IPv6: r.Family == unix.AF_INET6, Mark: uint16(r.Mark), In: r.IifName}
	if key.In != "" {
		key.Mark = markOf(uint32(r.Table))
	}
	if r.Src != nil {
		key.From, _ = netip.AddrFromSlice(r.Src.IP)
	}
	return key, r.Protocol == protoHeddle && r.Table == int(tableOf(key.Mark))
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
