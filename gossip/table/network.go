package table

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// network holds the claims of one network. The set of live claims is maintained incrementally, so a
// change only examines the claims to its own addresses.
type network struct {
	owners map[overlay.NodeID]*owner
	// byAddr lists the claims to each address, of which there is nearly always one. The winner is
	// first.
	byAddr map[netip.Addr][]*overlay.Claim
	live   []*overlay.Claim       // sorted
	shared bool                   // Live has returned live, so a change must copy it
	sizes  map[overlay.NodeID]int // shared with the Table
}

func newNetwork(sizes map[overlay.NodeID]int) *network {
	return &network{
		owners: map[overlay.NodeID]*owner{},
		byAddr: map[netip.Addr][]*overlay.Claim{},
		sizes:  sizes,
	}
}

// reset starts a new incarnation of the owner and drops all of its earlier claims.
func (n *network) reset(o *owner, incarnation uint64) {
	for _, c := range o.claims {
		n.replace(c, nil)
	}
	*o = owner{
		mark:   overlay.Version{Incarnation: incarnation},
		ahead:  map[uint64]bool{},
		claims: map[overlay.EndpointID]*overlay.Claim{},
	}
}

// replace replaces an endpoint's claim with the owner's next one. Either may be nil.
func (n *network) replace(old, next *overlay.Claim) {
	n.account(old, next)

	if old != nil {
		n.setLive(old, false)
		for _, ip := range old.Record.IPs {
			n.removeClaim(ip, old)
		}
	}

	if next != nil {
		for _, ip := range next.Record.IPs {
			n.addClaim(ip, next)
		}
		n.updateLive(next)
	}
}

// account updates the owner's memory usage when old is replaced by next. Either may be nil.
func (n *network) account(old, next *overlay.Claim) {
	if old != nil {
		id := old.Record.Owner
		n.sizes[id] -= claimSize(old)
		if n.sizes[id] == 0 {
			delete(n.sizes, id)
		}
	}
	if next != nil {
		n.sizes[next.Record.Owner] += claimSize(next)
	}
}

// addClaim adds a claim to an address.
func (n *network) addClaim(ip netip.Addr, c *overlay.Claim) {
	claims := append(n.byAddr[ip], c)
	n.byAddr[ip] = claims

	if last := len(claims) - 1; last > 0 && c.Beats(*claims[0], ip) {
		claims[0], claims[last] = claims[last], claims[0]
		n.updateLive(claims[last])
	}
}

// removeClaim removes a claim to an address.
func (n *network) removeClaim(ip netip.Addr, c *overlay.Claim) {
	claims := n.byAddr[ip]
	i := slices.Index(claims, c)
	claims = slices.Delete(claims, i, i+1)
	if len(claims) == 0 {
		delete(n.byAddr, ip)
		return
	}
	n.byAddr[ip] = claims
	if i > 0 {
		return
	}

	// The winner is gone, so move the best remaining claim to the front.
	for i, rival := range claims {
		if rival.Beats(*claims[0], ip) {
			claims[0], claims[i] = rival, claims[0]
		}
	}
	n.updateLive(claims[0])
}

// updateLive updates whether a claim is live, which requires it to win all of its addresses.
func (n *network) updateLive(c *overlay.Claim) {
	lost := func(ip netip.Addr) bool { return n.byAddr[ip][0] != c }
	n.setLive(c, !c.Record.Deleted && !slices.ContainsFunc(c.Record.IPs, lost))
}

// setLive adds a claim to the live set, or removes it.
func (n *network) setLive(c *overlay.Claim, live bool) {
	i, wasLive := slices.BinarySearchFunc(n.live, c, func(x, y *overlay.Claim) int {
		return cmp.Or(cmp.Compare(x.Record.Endpoint, y.Record.Endpoint),
			cmp.Compare(x.Record.Owner, y.Record.Owner))
	})

	if live == wasLive {
		return
	}
	if n.shared {
		n.live, n.shared = append(make([]*overlay.Claim, 0, len(n.live)+1), n.live...), false
	}

	if live {
		n.live = slices.Insert(n.live, i, c)
	} else {
		n.live = slices.Delete(n.live, i, i+1)
	}
}
