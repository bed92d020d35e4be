package state

import (
	"math"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// networkPool tracks the unavailable addresses of a network: reserved, leased, fenced, cooling down
// or used as a virtual IP. It is derived from the rows.
type networkPool struct {
	used     ipam.Set
	grants   map[overlay.NodeID][]overlay.GrantedRange // the contents of the leases
	vips     map[netip.Addr]overlay.ServiceID
	services map[overlay.ServiceID]bool // all services in the network
}

// cooldown is a range of recently released addresses. It is held back while other nodes may still
// associate them with their previous owner.
type cooldown struct {
	First netip.Addr `json:"first"`
	Last  netip.Addr `json:"last"`
	Until int64      `json:"until"` // Unix seconds
}

// cooldownSeconds is how long released addresses are held back, unless no others are left.
const cooldownSeconds = 60

func (c cooldown) addrs() ipam.Range { return ipam.Range{First: c.First, Last: c.Last} }

// asGrants returns the cooldown's range for the functions that take grants.
func (c cooldown) asGrants() []overlay.GrantedRange {
	return []overlay.GrantedRange{{First: c.First, Last: c.Last}}
}

// without returns the parts of the cooldown that are not in taken.
func (c cooldown) without(taken *ipam.Set) (parts []cooldown) {
	for _, r := range taken.Lowest(c.addrs(), math.MaxUint64) {
		parts = append(parts, cooldown{First: r.First, Last: r.Last, Until: c.Until})
	}
	return parts
}

func (p *networkPool) markUsed(grants []overlay.GrantedRange) {
	for _, g := range grants {
		p.used.Add(rangeOf(g))
	}
}

// usedAt returns the addresses that are unavailable at now, in Unix seconds.
func (p *networkPool) usedAt(cooling []cooldown, now int64) *ipam.Set {
	used := p.used.Clone()
	for _, c := range cooling {
		if c.Until <= now {
			used.Remove(c.addrs())
		}
	}
	return used
}

// startCooldown appends grants to the cooling ranges. If now is 0, as in commands at feature level
// 1, the addresses are freed immediately.
func (p *networkPool) startCooldown(cooling []cooldown, grants []overlay.GrantedRange, now int64) []cooldown {
	cooling = slices.Clip(cooling)
	for _, g := range grants {
		if now == 0 {
			p.used.Remove(rangeOf(g))
		} else {
			cooling = append(cooling, cooldown{First: g.First, Last: g.Last, Until: now + cooldownSeconds})
		}
	}
	return cooling
}

// endCooldown ends the cooldowns that have expired and those of the picked addresses, and returns
// the remaining ones. Picked addresses stay marked as used.
func (p *networkPool) endCooldown(cooling []cooldown, picked []ipam.Range, now int64) []cooldown {
	var taken ipam.Set
	for _, r := range picked {
		taken.Add(r)
	}

	var remaining []cooldown
	for _, c := range cooling {
		if c.Until <= now {
			p.used.Remove(c.addrs())
		} else {
			remaining = append(remaining, c.without(&taken)...)
		}
	}
	return remaining
}

// highestFree returns the highest free address of the subnets. If there is none, it takes one from
// the oldest cooldown.
func (p *networkPool) highestFree(subnets []overlay.Subnet, cooling []cooldown, now int64) (netip.Addr, bool) {
	used := p.usedAt(cooling, now)
	if a, ok := highestUnused(subnets, used); ok {
		return a, true
	}

	for _, c := range cooling {
		used.Remove(c.addrs())
		if a, ok := highestUnused(subnets, used); ok {
			return a, true
		}
	}
	return netip.Addr{}, false
}

// highestUnused returns the highest unused address of the first subnet that has one.
func highestUnused(subnets []overlay.Subnet, used *ipam.Set) (netip.Addr, bool) {
	for _, s := range subnets {
		if a, ok := used.Highest(ipam.Leasable(s)); ok {
			return a, true
		}
	}
	return netip.Addr{}, false
}

func rangeOf(g overlay.GrantedRange) ipam.Range { return ipam.Range{First: g.First, Last: g.Last} }

// singleRanges returns a range for each address.
func singleRanges(addrs []netip.Addr) (ranges []ipam.Range) {
	for _, a := range addrs {
		ranges = append(ranges, ipam.Range{First: a, Last: a})
	}
	return ranges
}

func grantsContain(grants []overlay.GrantedRange, a netip.Addr) bool {
	_, ok := overlay.Lease{Grants: grants}.Granted(a)
	return ok
}

// countAddresses returns the number of addresses of one family in grants. It skips a range that would
// overflow the total.
func countAddresses(grants []overlay.GrantedRange, v4 bool) (total uint64) {
	for _, g := range grants {
		size := rangeOf(g).Len()
		if g.First.Is4() == v4 && size < math.MaxUint64-total {
			total += size
		}
	}
	return total
}
