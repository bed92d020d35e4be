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
	sizes  map[overlay.NodeID]int // shared with the Table
}

func newNetwork(sizes map[overlay.NodeID]int) *network {
	return &network{
		sizes: sizes, owners: map[overlay.NodeID]*owner{}, byAddr: map[netip.Addr][]*overlay.Claim{},
	}
}

// reset starts a new incarnation of the owner and drops all of its earlier claims.
func (n *network) reset(o *owner, incarnation uint64) {
	for _, c := range o.claims {
		n.replace(c, nil)
	}
	*o = owner{
		mark: overlay.Version{Incarnation: incarnation}, ahead: map[uint64]bool{},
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
		n.checkClaim(next)
	}
}

// account updates the owner's memory usage when old is replaced by next. Either may be nil.
func (n *network) account(old, next *overlay.Claim) {
	if old != nil {
		if n.sizes[old.Record.Owner] -= size(old); n.sizes[old.Record.Owner] == 0 {
			delete(n.sizes, old.Record.Owner)
		}
	}
	if next != nil {
		n.sizes[next.Record.Owner] += size(next)
	}
}

// addClaim adds a claim to an address.
func (n *network) addClaim(ip netip.Addr, c *overlay.Claim) {
	all := append(n.byAddr[ip], c)
	n.byAddr[ip] = all
	if last := len(all) - 1; last > 0 && c.Beats(*all[0], ip) {
		all[0], all[last] = all[last], all[0]
		n.checkClaim(all[last])
	}
}

// removeClaim removes a claim to an address.
func (n *network) removeClaim(ip netip.Addr, c *overlay.Claim) {
	all := n.byAddr[ip]
	i := slices.Index(all, c)
	all = slices.Delete(all, i, i+1)
	if len(all) == 0 {
		delete(n.byAddr, ip)
		return
	}
	n.byAddr[ip] = all
	if i > 0 {
		return
	}
	for i, rival := range all {
		if rival.Beats(*all[0], ip) {
			all[0], all[i] = rival, all[0]
		}
	}
	n.checkClaim(all[0])
}

// checkClaim updates whether a claim is live, which requires it to win all of its addresses.
func (n *network) checkClaim(c *overlay.Claim) {
	lost := func(ip netip.Addr) bool { return n.byAddr[ip][0] != c }
	n.setLive(c, !c.Record.Deleted && !slices.ContainsFunc(c.Record.IPs, lost))
}

// setLive adds a claim to the live set, or removes it.
func (n *network) setLive(c *overlay.Claim, live bool) {
	i, wasLive := slices.BinarySearchFunc(n.live, c, func(x, y *overlay.Claim) int {
		return cmp.Or(cmp.Compare(x.Record.Endpoint, y.Record.Endpoint),
			cmp.Compare(x.Record.Owner, y.Record.Owner))
	})
	switch {
	case live && !wasLive:
		n.live = slices.Insert(n.live, i, c)
	case !live && wasLive:
		n.live = slices.Delete(n.live, i, i+1)
	}
}
