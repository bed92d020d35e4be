package hostinfo

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
)

// thinning tells the kernel to queue the packets of only one connection in several, so that a busy
// destination or a scan leaves room for the others. The zero value keeps all.
type thinning struct {
	peers map[netip.AddrPort]int // the destinations that were seen repeatedly, by filterKey
	rest  int
}

const (
	maxThinned  = 6 // limited by the size of a filter
	maxThinning = 1024
	// These are the packets that one destination, and all the rest, should queue between two drains.
	peerShare, restShare = 64, 256
)

// oneIn returns how many connections to a peer each queued one stands for.
func (t thinning) oneIn(peer netip.AddrPort) int {
	if n, isListed := t.peers[filterKey(peer)]; isListed {
		return n
	}
	return max(t.rest, 1)
}

// filterKey returns what a filter compares of a destination: the port, and the last four bytes of the address.
func filterKey(peer netip.AddrPort) netip.AddrPort {
	if peer.Addr().Is4() {
		return peer
	}
	b := peer.Addr().As16()
	clear(b[:12])
	return netip.AddrPortFrom(netip.AddrFrom16(b), peer.Port())
}

// keeps reports whether the kernel queues the packets of a connection.
func (t thinning) keeps(e ends) bool { return uint32(e.local.Port())&portMask(t.oneIn(e.peer)) == 0 }

// portMask returns the bits that are zero in one local port in n, a power of two. It leaves out the lowest,
// because Linux prefers even ports.
func portMask(n int) uint32 { return uint32(n-1) << 1 }

// next returns the thinning for the traffic of which some packets were queued. missed is the number of
// those that did not fit. A thinning stays while it works.
func (t thinning) next(queued []handshakePacket, missed int) (_ thinning, isChanged bool) {
	if missed == 0 && len(t.peers) == 0 && t.rest <= 1 {
		return t, false
	}
	counts := map[netip.AddrPort]int{}
	for _, p := range queued {
		counts[filterKey(p.peer)]++
	}
	if missed == 0 && !t.isTooThin(counts) {
		return t, false
	}

	scale := 1 + float64(missed)/float64(max(len(queued), 1))
	expected := func(peer netip.AddrPort) float64 { return float64(counts[peer]*t.oneIn(peer)) * scale }
	peers := slices.SortedFunc(maps.Keys(counts), func(a, b netip.AddrPort) int {
		return cmp.Or(counts[b]-counts[a], a.Compare(b))
	})

	const packetsPerAttempt = 3 // at most, without retransmissions
	next, rest := thinning{peers: map[netip.AddrPort]int{}}, 0.0
	for _, peer := range peers {
		_, wasListed := t.peers[peer]
		if isRepeated := wasListed || counts[peer] > packetsPerAttempt; isRepeated && len(next.peers) < maxThinned {
			next.peers[peer] = thinningFor(expected(peer), peerShare)
		} else {
			rest += expected(peer)
		}
	}
	next.rest = thinningFor(rest, restShare)

	// Under a scan, a quiet destination would not be found again.
	for peer := range t.peers {
		if counts[peer] == 0 && next.rest > 1 && len(next.peers) < maxThinned {
			next.peers[peer] = 1
		}
	}
	return next, next.rest != max(t.rest, 1) || !maps.Equal(next.peers, t.peers)
}

// isTooThin reports whether some traffic has fallen to a fraction of its share.
func (t thinning) isTooThin(counts map[netip.AddrPort]int) bool {
	const fraction = 8
	rest := 0
	for _, count := range counts {
		rest += count
	}
	for peer, n := range t.peers {
		if n > 1 && counts[peer] < peerShare/fraction {
			return true
		}
		rest -= counts[peer]
	}
	return t.rest > 1 && rest < restShare/fraction
}

func thinningFor(packets float64, share int) int {
	n := 1
	for n < maxThinning && packets > float64(n*share) {
		n *= 2
	}
	return n
}
