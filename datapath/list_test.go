package datapath_test

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// A list round-trips its elements, and compares equal only if they are equal.
func TestList(t *testing.T) {
	v4, v6 := netip.MustParseAddr("10.1.0.1"), netip.MustParseAddr("fe80::1%eth0")
	checkList(t, "10.1.0.1,fe80::1%eth0", v4, v6)
	checkList(t, "10.1.0.0/16,fd00::/64", netip.MustParsePrefix("10.1.0.0/16"),
		netip.MustParsePrefix("fd00::/64"))
	checkList(t, "10.1.0.1=192.0.2.1", datapath.UplinkSource{
		Inner: v4, Source: netip.MustParseAddr("192.0.2.1"),
	})
	checkList(t, "eth0,eth1", "eth0", "eth1")
	checkList[netip.Addr](t, "")
	if l := datapath.ListOf(v4, netip.Addr{}); l != datapath.ListOf(v4) {
		t.Errorf("the zero address was not dropped from %s", l)
	}
}

func checkList[T datapath.Item](t *testing.T, text string, all ...T) {
	t.Helper()
	l := datapath.ListOf(all...)
	if got := l.All(); l.String() != text || !slices.Equal(got, all) ||
		l.IsEmpty() != (len(all) == 0) {
		t.Errorf("ListOf(%v) = %s with elements %v, want the same elements", all, l, got)
	}
	if more := l.With(all...); (more == l) != (len(all) == 0) || len(more.All()) != 2*len(all) {
		t.Errorf("appending %s to itself gives %s", l, more)
	}
}
