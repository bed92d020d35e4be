package datapath

import (
	"encoding/binary"
	"math"
	"net/netip"
)

// Weighted returns a list for random selection, in which each backend appears in proportion to its
// weight and at least once. The list is limited to about 256 entries, or 16 per backend if that is
// more.
func Weighted(backends []Backend) (list []netip.AddrPort) {
	unit, sum := 0, 0
	for _, b := range backends {
		sum += b.weight()
		for w := b.weight(); w != 0; { // the greatest common divisor
			unit, w = w, unit%w
		}
	}

	limit := max(256, 16*len(backends))
	unit = max(unit, (sum+limit-1)/limit)
	for _, b := range backends {
		for range max(1, (b.weight()+unit/2)/unit) {
			list = append(list, b.At)
		}
	}
	return list
}

func (b Backend) weight() int { return max(1, b.Weight) }

// affinitySlots is the number of buckets that client addresses are hashed into. With n backends,
// each one's share deviates by about sqrt(n / affinitySlots): 6% for 4, 10% for 10.
const affinitySlots = 1024

// AffinityList returns a lookup table indexed by the hash of a client's address. Adding or removing
// a backend changes only that backend's entries. All versions of heddle must compute the same table
// from the same backends.
func AffinityList(backends []Backend) []netip.AddrPort {
	list := make([]netip.AddrPort, affinitySlots)
	for i := range list {
		list[i] = rendezvous(backends, uint64(i))
	}
	return list
}

// BackendOf returns the backend that a client address has affinity to.
func BackendOf(client netip.Addr, backends []Backend) netip.AddrPort {
	return rendezvous(backends, hashAddr(client))
}

// rendezvous returns the backend with the highest score for key (Schindelhauer and Schomaker,
// Weighted Distributed Hash Tables, 2005). It ignores ports, so that all ports of a service choose
// the same backend.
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
