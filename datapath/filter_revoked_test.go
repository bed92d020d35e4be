package datapath_test

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// An unreachable participant can keep a node's view partial indefinitely, which must not keep an
// excluded node in the allowlist.
func TestPartialFilterRemovesRevokedMembers(t *testing.T) {
	member := func(host byte) datapath.Allow {
		return datapath.Allow{Source: netip.AddrFrom4([4]byte{192, 0, 2, host}), VNI: 1 << 23}
	}
	allowed, unknown, revoked := member(1), member(2), member(3)
	have := datapath.NewState()
	have.Filters[datapath.NS{}] = datapath.FilterState{
		Port: 4789, MinVNI: 1 << 23, Allowed: map[datapath.Allow]bool{allowed: true, unknown: true, revoked: true},
	}
	ops := datapath.Diff(have, &datapath.Config{Filters: []datapath.Filter{{
		Port: 4789, MinVNI: 1 << 23, Partial: true, Allowed: []datapath.Allow{allowed}, Revoked: []datapath.Allow{allowed, revoked},
	}}})
	want := datapath.DelAllow{Filter: datapath.Filter{Allowed: []datapath.Allow{revoked}}}
	if len(ops) != 1 || fmt.Sprint(ops[0]) != want.String() {
		t.Errorf("Diff = %v, want %v", ops, want)
	}
}
