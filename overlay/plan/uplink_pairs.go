package plan

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Each uplink takes two adjacent addresses from each pool, the first for the host. They are local
// to the node, and the host masquerades them.
var (
	uplinkPool4 = netip.MustParsePrefix("169.254.128.0/17")
	uplinkPool6 = netip.MustParsePrefix("fd68:6564:646c:65::/64")
)

// UplinkPools returns the ranges of the addresses between a host and its networks.
func UplinkPools() []netip.Prefix { return []netip.Prefix{uplinkPool4, uplinkPool6} }

const maxUplinks = 1 << 14 // pairs in uplinkPool4

// reservedRanges are the parts of uplinkPool4 that uplinks must not use. Cloud providers use the
// first two for metadata (169.254.169.254), DNS, NTP and container credentials. RFC 3927, section
// 2.1, reserves the last.
var reservedRanges = []netip.Prefix{
	netip.MustParsePrefix("169.254.169.0/24"),
	netip.MustParsePrefix("169.254.170.0/24"),
	netip.MustParsePrefix("169.254.255.0/24"),
}

// uplinkPairs assigns a pair of addresses to each network's uplink. The pair is derived from the
// VNI, or from the ID if there is none, so that it is stable across restarts; on a collision, the
// next free pair is used. A network whose pair is reserved moves half the pool ahead, without
// displacing another network.
func uplinkPairs(networks map[overlay.NetworkID]Network) map[overlay.NetworkID]int {
	pairs, taken := map[overlay.NetworkID]int{}, map[int]bool{}
	assign := func(id overlay.NetworkID, from int, free func(int) bool) {
		for range maxUplinks {
			if free(from) {
				break
			}
			from = (from + 1) % maxUplinks
		}
		pairs[id] = from
		taken[from] = true
	}

	type preference struct { // a Network is too large to sort on every change
		ID   overlay.NetworkID
		VNI  uint32
		pair int
	}
	all := make([]preference, 0, len(networks))
	for _, n := range networks {
		all = append(all, preference{ID: n.ID, VNI: n.VNI, pair: uplinkStart(n)})
	}
	slices.SortFunc(all, func(a, b preference) int {
		return cmp.Or(cmp.Compare(a.VNI, b.VNI), cmp.Compare(a.ID, b.ID))
	})

	for _, n := range all {
		assign(n.ID, n.pair, func(i int) bool { return !taken[i] })
	}
	for _, n := range all {
		if i := pairs[n.ID]; isReserved(i) {
			assign(n.ID, (i+maxUplinks/2)%maxUplinks, func(i int) bool {
				return !taken[i] && !isReserved(i)
			})
		}
	}
	return pairs
}

func isReserved(pair int) bool {
	first := nthAddr(uplinkPool4, 2*pair)
	return slices.ContainsFunc(reservedRanges, func(p netip.Prefix) bool { return p.Contains(first) })
}

// uplinkStart returns the index of a network's preferred pair.
func uplinkStart(n Network) int {
	if n.VNI != 0 {
		return int(n.VNI-overlay.MinVNI) % maxUplinks
	}
	mac := macFromID(string(n.ID))
	return (int(mac[1])<<8 | int(mac[2])) % maxUplinks
}

// uplinkInner returns the addresses of the uplink's end in the network's namespace.
func uplinkInner(n Network) (addrs [2]netip.Addr) {
	for i, pool := range []netip.Prefix{uplinkPool4, uplinkPool6} {
		addrs[i] = nthAddr(pool, 2*n.uplink+1)
	}
	return addrs
}
