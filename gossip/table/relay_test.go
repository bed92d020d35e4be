package table

import (
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
)

// A relay may forward any subset of an owner's records, with any UpTo. That never removes a live
// endpoint, and the next exchange with the owner fills all gaps.
func TestRelayCannotRemoveEndpoints(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		owner := publisher{own: map[int]overlay.Claim{}}
		own, tb := New(), New()
		isLive := func(c overlay.Claim) bool {
			for _, o := range owner.own {
				if o.Record.Version() == c.Record.Version() {
					return !c.Record.Deleted
				}
			}
			return false
		}
		t.Repeat(map[string]func(*rapid.T){
			"change": func(t *rapid.T) {
				e := rapid.IntRange(0, 5).Draw(t, "endpoint")
				ip := rapid.SampledFrom([]string{"", "10.0.0." + string(rune('1'+e))}).Draw(t, "ip")
				own.Merge(owner.publish(e, ip, 0))
			},
			"compact": func(t *rapid.T) {
				if owner.number > 0 {
					for _, c := range owner.compact(rapid.Uint64Range(1, owner.number).Draw(t, "floor")) {
						own.Merge(c)
					}
				}
			},
			"exchange with the owner": func(t *rapid.T) {
				exchange(tb, own, a, rapid.IntRange(1, 4).Draw(t, "limit"))
			},
			"receive from a relay": func(t *rapid.T) {
				given := Batch{Owner: a, UpTo: overlay.Version{
					Incarnation: rapid.Uint64Range(0, 3).Draw(t, "incarnation"),
					Number:      rapid.OneOf(rapid.Uint64Range(0, 20), rapid.Uint64()).Draw(t, "up to"),
				}}
				for _, c := range owner.published {
					if rapid.Bool().Draw(t, "relayed") {
						given.Claims = append(given.Claims, c)
					}
				}
				before := tb.Live(net)
				tb.MergeBatch(net, rapid.SampledFrom([]overlay.NodeID{b, ""}).Draw(t, "by"), given)
				for _, c := range before {
					if isLive(*c) && !slices.Contains(numbers(tb.Live(net)), c.Record.Number) {
						t.Fatalf("live record %d was dropped", c.Record.Number)
					}
				}
			},
		})
		for exchange(tb, own, a, 3) {
		}
		if d := cmp.Diff(owner.live(), numbers(tb.Live(net))); d != "" {
			t.Fatalf("live endpoints differ after an exchange with the owner:\n%s", d)
		}
	})
}

// A batch without a signed record leaves no state, whoever sends it.
func TestUnsignedBatchLeavesNoState(t *testing.T) {
	tb := New()
	for _, by := range []overlay.NodeID{a, b, ""} {
		tb.MergeBatch(net, by, Batch{Owner: a, UpTo: overlay.Version{Incarnation: 7, Number: 7}})
	}
	if len(tb.Networks()) > 0 {
		t.Errorf("the table kept %v", tb.networks[net].owners)
	}
}

// While only relays vouch for an owner, they are asked for newer records only, and the owner for
// all.
func TestUnconfirmed(t *testing.T) {
	tb := New()
	tb.MergeBatch(net, b, Batch{Owner: a, UpTo: overlay.Version{Incarnation: 1, Number: 5}, Claims: []overlay.Claim{claim(a, 1, 3, 1, "10.0.0.1", 1)}})
	one := overlay.Version{Incarnation: 1, Number: 3}
	if d := cmp.Diff([]any{tb.Unconfirmed(net), tb.Digest(net, b), tb.Digest(net, a)}, []any{[]overlay.NodeID{a}, Digest{a: one}, Digest{}}); d != "" {
		t.Error(d)
	}
	tb.MergeBatch(net, a, Batch{Owner: a, UpTo: one})
	if d := cmp.Diff([]any{tb.Unconfirmed(net), tb.Digest(net, a)}, []any{[]overlay.NodeID(nil), Digest{a: one}}); d != "" {
		t.Error(d)
	}
}
