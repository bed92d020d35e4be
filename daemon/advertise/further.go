package advertise

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
)

// Further returns the addresses for [overlay.NodeRecord].Addrs: one for each family on each NIC,
// beginning with the advertised interface. The address that the record already has stands for its
// NIC and family. A NATed node's record has none.
func Further(addrs store.Addresses, host []Candidate, isNATed bool) (further []netip.Addr) {
	own, link, isVirtual := addrs.Advertise, addrs.Link, addrs.LinkVirtual
	if addrs.Underlay.IsValid() {
		own, link, isVirtual = addrs.Underlay, addrs.DataLink, addrs.DataLinkVirtual
	}
	if isVirtual { // traffic that is meant for a VPN must never leave it
		return nil
	}

	rank := func(c Candidate) int {
		switch {
		case c.Addr == own:
			return 0
		case c.Link == link:
			return 1
		}
		return 2
	}
	usable := filter(nonVirtual(host), func(c Candidate) bool { return listensOn(addrs.Listen, c.Addr) })
	slices.SortStableFunc(usable, func(a, b Candidate) int { return rank(a) - rank(b) })

	type slot struct {
		link string
		ipv6 bool
	}
	taken := map[slot]bool{}
	for _, c := range usable {
		s := slot{c.Link, c.Addr.Is6()}
		isInRecord := !isNATed && (c.Addr == own || c.Addr == addrs.Advertise)
		if !taken[s] && !isInRecord {
			further = append(further, c.Addr)
		}
		taken[s] = true
	}
	return further[:min(len(further), overlay.MaxAddrs)]
}

// listensOn reports whether a listen address includes a.
func listensOn(listen, a netip.Addr) bool {
	return listen == a || listen == netip.IPv6Unspecified() || listen == netip.IPv4Unspecified() && a.Is4()
}
