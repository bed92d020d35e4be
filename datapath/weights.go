package datapath

import (
	"encoding/binary"
	"math"
	"net/netip"
)

// Weighted is a list to draw from by chance: each backend stands in it as often as its weight says,
// and at least once. It has some 256 entries at most, or 16 for each backend.
func Weighted(backends []Backend) (list []netip.AddrPort) {
	unit, sum := 0, 0
	for _, b := range backends {
		sum += b.weight()
		for w := b.weight(); w != 0; { // the greatest common divisor
			unit, w = w, unit%w
		}
	}
	most := max(256, 16*len(backends))
	unit = max(unit, (sum+most-1)/most)
	for _, b := range backends {
		for range max(1, (b.weight()+unit/2)/unit) {
			list = append(list, b.At)
		}
	}
	return list
}

func (b Backend) weight() int { return max(1, b.Weight) }

// affinitySlots is into how many groups clients fall by the hash of their address. The share of one
// of n backends is off by about the root of n / affinitySlots: 6 % for 4, 10 % for 10.
const affinitySlots = 1024

// AffinityList is a list to look into by the hash of a client's address. When a backend comes or
// goes, no entry changes but its own. Nodes of all builds must make the same of the same backends.
func AffinityList(backends []Backend) []netip.AddrPort {
	list := make([]netip.AddrPort, affinitySlots)
	for i := range list {
		list[i] = rendezvous(backends, uint64(i))
	}
	return list
}

// BackendOf is the one of some backends that a workload keeps to, by its address.
func BackendOf(client netip.Addr, backends []Backend) netip.AddrPort {
	return rendezvous(backends, hashAddr(client))
}

// rendezvous is the backend with the highest score for a key (Schindelhauer and Schomaker, Weighted
// Distributed Hash Tables, 2005). Ports do not count, so that all of a service agree.
func rendezvous(backends []Backend, key uint64) (best netip.AddrPort) {
	highest := 0.0
	for _, b := range backends {
		chance := (float64(mix(hashAddr(b.At.Addr())^mix(key))>>12) + 0.5) / (1 << 52)
		if score := -float64(b.weight()) / math.Log(chance); score > highest {
			best, highest = b.At, score
		}
	}
	return best
}

func hashAddr(a netip.Addr) uint64 {
	b := a.As16()
	return mix(mix(binary.BigEndian.Uint64(b[:])) ^ binary.BigEndian.Uint64(b[8:]))
}

// mix is the last step of SplitMix64.
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
