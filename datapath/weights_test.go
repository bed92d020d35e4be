package datapath

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
)

func backendsWithWeights(weights ...int) (all []Backend) {
	for i, w := range weights {
		all = append(all, Backend{At: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}), 80), Weight: w})
	}
	return all
}

func countEntries(list []netip.AddrPort, backends int) []int {
	n := make([]int, backends)
	for _, at := range list {
		n[at.Addr().As4()[3]]++
	}
	return n
}

func TestWeighted(t *testing.T) {
	for want, weights := range map[string][]int{
		"[]": nil, "[1]": {300}, "[1 1]": {0, 0}, "[1 1 1]": {1000, 1000, 1000}, "[3 2]": {1500, 1000},
		"[256 1]": {100000, 1},
	} {
		if got := fmt.Sprint(countEntries(Weighted(backendsWithWeights(weights...)), len(weights))); got != want {
			t.Errorf("weights %v give %s entries, want %s", weights, got, want)
		}
	}
}

func TestAffinityMovesOnlyRemovedBackendsClients(t *testing.T) {
	for n := 2; n <= 12; n++ {
		all := backendsWithWeights(make([]int, n)...)
		with := AffinityList(all)
		for i, gone := range all {
			rest := slices.Delete(slices.Clone(all), i, i+1)
			slices.Reverse(rest)
			moved := 0
			for slot, now := range AffinityList(rest) {
				if now != with[slot] {
					if moved++; with[slot] != gone.At {
						t.Fatalf("slot %d moved away from %s although only %s was removed", slot, with[slot], gone.At)
					}
				}
			}
			if share := float64(moved*n) / affinitySlots; share < 0.7 || share > 1.3 {
				t.Errorf("one of %d backends has %.2f of its share", n, share)
			}
		}
	}
}

// Nodes that run different versions must compute the same table.
func TestAffinityListIsStable(t *testing.T) {
	if got := fmt.Sprint(countEntries(AffinityList(backendsWithWeights(1, 1, 2)), 3)); got != "[263 238 523]" {
		t.Errorf("slots per backend = %s, which differs from earlier releases", got)
	}
}
