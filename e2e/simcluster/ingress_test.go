//go:build linux

package simcluster

import "testing"

func TestWalkFollowsGoto(t *testing.T) {
	rules := []rule{
		{Priority: 0, Table: localTable},
		{Priority: 5, Iif: "dev0", Table: "7"},
		{Priority: 10, Fwmark: "0x10", Fwmask: "0xf0", Goto: 30},
		{Priority: 20, Fwmark: "0x1", Fwmask: "0xffff", Table: "100001"},
		{Priority: 20, Fwmark: "0x2", Fwmask: "0xffff", Table: "100002"},
		{Priority: 30, Fwmark: "0x11", Table: "100017"},
		{Priority: 32766, Table: "254"},
	}
	for _, c := range []struct {
		mark   uint64
		passed int
		table  string
	}{{0x1, 4, "100001"}, {0x2, 5, "100002"}, {0x11, 4, "100017"}, {0x12, 5, "254"}, {0x3, 7, "254"}} {
		if passed, table := walk(rules, c.mark); passed != c.passed || table != c.table {
			t.Errorf("mark %#x: passed %d rules to table %s, want %d to %s", c.mark, passed, table, c.passed, c.table)
		}
	}
}
