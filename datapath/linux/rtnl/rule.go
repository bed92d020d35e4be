package rtnl

import (
	"errors"
	"fmt"
	"math"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// markTables is the base number of the per-mark routing tables.
const markTables = 100000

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

// rule calls apply, which adds or deletes a routing rule, for one of heddle's rules.
func (w *Writer) rule(apply func(*netlink.Handle, *netlink.Rule) error, r datapath.Rule) error {
	h, err := w.in(r.NS)
	if err != nil {
		return err
	}
	rule, mask := netlink.NewRule(), uint32(math.MaxUint32)
	rule.Family, rule.Type, rule.Protocol = unix.AF_INET, unix.FR_ACT_TO_TBL, protoHeddle
	if r.IPv6 {
		rule.Family = unix.AF_INET6
	}
	rule.Priority, rule.Table = 100+int(min(r.Mark, 1)), int(tableOf(r.Mark))
	rule.Mark, rule.Mask = uint32(r.Mark), &mask
	err = h.do(func(n *netlink.Handle) error { return apply(n, rule) })
	if errors.Is(err, unix.EEXIST) {
		return nil
	}
	return err
}

// ParseRule decodes a routing rule in ns. It reports false if the rule is not heddle's.
func ParseRule(ns datapath.NS, b []byte) (r datapath.RuleKey, ok bool) {
	if len(b) < unix.SizeofRtMsg {
		return r, false
	}
	of := func(typ uint16) []byte { return rawnl.Attribute(b[unix.SizeofRtMsg:], typ) }
	r = datapath.RuleKey{
		NS: ns, IPv6: b[0] == unix.AF_INET6, Mark: uint16(rawnl.U32(of(unix.FRA_FWMARK))),
	}
	return r, rawnl.U8(of(unix.FRA_PROTOCOL)) == protoHeddle &&
		rawnl.U32(of(unix.FRA_TABLE)) == tableOf(r.Mark)
}

// RoutingRules returns heddle's routing rules. ns identifies the namespace of h.
func (h *Conn) RoutingRules(ns datapath.NS) (all []datapath.RuleKey, err error) {
	err = h.Dump(rawnl.Request(unix.RTM_GETRULE, 0, make([]byte, unix.SizeofRtMsg)),
		func() { all = all[:0] }, func(b []byte) {
			if r, ok := ParseRule(ns, b); ok {
				all = append(all, r)
			}
		})
	if err != nil && !errors.Is(err, unix.EOPNOTSUPP) { // the kernel may lack policy routing
		return nil, fmt.Errorf("failed to list routing rules in %s: %w", ns, err)
	}
	return all, nil
}
