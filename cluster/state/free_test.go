package state

import (
	"fmt"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// Addresses are free until they are leased, and again after their cooldown.
func TestFreeAddresses(t *testing.T) {
	w := threeNodes(t)
	w.do(network4("blue", "10.1.0.0/29"), network4("red", "10.2.0.0/24", "10.3.0.0/24")) // blue: .2 to .6
	want := func(when string, at int64, most int, want ...FreeIPv4) {
		t.Helper()
		if got := w.s.FreeIPv4(most, at); !slices.Equal(got, want) {
			t.Errorf("%s: %v, want %v", when, got, want)
		}
	}
	red := FreeIPv4{"red", 2 * 253}
	want("new", now, 9, FreeIPv4{"blue", 5}, red)
	w.do(GrantLease{Network: netID("blue"), Node: nid("w1"), Want: 3, Now: now})
	want("leased", now, 9, FreeIPv4{"blue", 2}, red)
	run := overlay.GrantedRange{First: addr("10.1.0.3"), Last: addr("10.1.0.4"), Index: w.leaseOf("blue", "w1").Grants[0].Index}
	w.do(ReleaseAddresses{signedRelease("w1", run), now})
	want("cooling down", now+cooldownSeconds-1, 9, FreeIPv4{"blue", 2}, red)
	want("after the cooldown", now+cooldownSeconds, 9, FreeIPv4{"blue", 4}, red)
	want("only the fullest", now+cooldownSeconds, 1, FreeIPv4{"blue", 4})
	if c := w.s.View().Counts(); c != (Counts{Nodes: 3, Networks: 2}) {
		t.Errorf("Counts() = %+v", c)
	}
}

func BenchmarkFreeAddresses(b *testing.B) {
	w := threeNodes(b)
	for i := range 10_000 {
		w.do(network4(fmt.Sprint("n", i), fmt.Sprintf("10.%d.%d.0/24", 100+i/250, i%250)))
	}
	for b.Loop() {
		w.s.FreeIPv4(1000, now)
	}
}
