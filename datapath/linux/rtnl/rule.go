package rtnl

import (
	"errors"
	"fmt"
	"math"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// markTables is the number from which the routing tables of marks are counted.
const markTables = 100000

// tableOf is the routing table of packets with a mark, or with none.
func tableOf(mark uint16) uint32 {
	if mark == 0 {
		return unix.RT_TABLE_MAIN
	}
	return markTables + uint32(mark)
}

// markOf is the mark whose table that is; 0 for any other table.
func markOf(table uint32) uint16 {
	if table < markTables || table > markTables+math.MaxUint16 {
		return 0
	}
	return uint16(table - markTables)
}

// rule adds or deletes a routing rule. Its protocol says that it is heddle's.
func (w *Writer) rule(typ uint16, r datapath.Rule) error {
	h, err := w.in(r.NS)
	if err != nil {
		return err
	}
	head := make([]byte, unix.SizeofRtMsg) // struct fib_rule_hdr is as long
	if head[0], head[7] = unix.AF_INET, unix.FR_ACT_TO_TBL; r.IPv6 {
		head[0] = unix.AF_INET6
	}
	var flags uint16
	if typ == unix.RTM_NEWRULE {
		flags = unix.NLM_F_CREATE | unix.NLM_F_EXCL
	}
	err = h.Do(netlink.Request(typ, flags, head).U8(unix.FRA_PROTOCOL, protoHeddle).
		U32(unix.FRA_PRIORITY, 100+uint32(min(r.Mark, 1))).U32(unix.FRA_TABLE, tableOf(r.Mark)).
		U32(unix.FRA_FWMARK, uint32(r.Mark)).U32(unix.FRA_FWMASK, math.MaxUint32))
	if errors.Is(err, unix.EEXIST) {
		return nil
	}
	return err
}

// ParseRule reads a routing rule of a namespace; ok is false for one that is not heddle's.
func ParseRule(ns datapath.NS, b []byte) (r datapath.RuleKey, ok bool) {
	if len(b) < unix.SizeofRtMsg {
		return r, false
	}
	of := func(typ uint16) []byte { return netlink.Attribute(b[unix.SizeofRtMsg:], typ) }
	r = datapath.RuleKey{
		NS: ns, IPv6: b[0] == unix.AF_INET6, Mark: uint16(netlink.U32(of(unix.FRA_FWMARK))),
	}
	return r, netlink.On(of(unix.FRA_PROTOCOL)) == protoHeddle &&
		netlink.U32(of(unix.FRA_TABLE)) == tableOf(r.Mark)
}

// RoutingRules are heddle's in the namespace, which is ns.
func (h *Conn) RoutingRules(ns datapath.NS) (all []datapath.RuleKey, err error) {
	err = h.Dump(netlink.Request(unix.RTM_GETRULE, 0, make([]byte, unix.SizeofRtMsg)),
		func() { all = all[:0] }, func(b []byte) {
			if r, ok := ParseRule(ns, b); ok {
				all = append(all, r)
			}
		})
	if err != nil && !errors.Is(err, unix.EOPNOTSUPP) { // a kernel without rules has none
		return nil, fmt.Errorf("list routing rules of %s: %w", ns, err)
	}
	return all, nil
}
