package leases

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	Reserve   = 8  // idle addresses per family to keep in addition to the headroom
	MaxRanges = 96 // maximum ranges in a lease or release, so that it fits in a signed message

	minSurplus = 4 // smallest surplus worth releasing

	// RetainTime is how long the address of a stopped container is not released as surplus.
	RetainTime = time.Hour
)

// headroom returns how many more workloads the node must be able to attach without a manager: as
// many as it has in the network, or the number in the network's label if that is higher.
func headroom(n overlay.Network, inUse int) int { return max(inUse, n.Reserve()) }

// idle returns a family's unused addresses, highest first, and the number in use.
func (a *Allocator) idle(v4 bool, used Used) (idle []overlay.GrantedRange, inUse int) {
	for _, grant := range a.usable().Grants {
		for ip := grant.First; ip.Is4() == v4 && grant.Has(ip); ip = ip.Next() {
			if a.holder(ip, used) != "" {
				inUse++
			} else {
				idle = append(idle, overlay.GrantedRange{First: ip, Last: ip, Index: grant.Index})
			}
		}
	}

	slices.SortFunc(idle, func(x, y overlay.GrantedRange) int { return y.First.Compare(x.First) })
	return idle, inUse
}

// IsLow reports whether the lease needs a refill because either family is down to its headroom.
// Networks with an IPAM plugin keep no spare addresses.
func (a *Allocator) IsLow(n overlay.Network, used Used) bool {
	if n.HasRemoteIPAM() {
		return false
	}
	return slices.ContainsFunc(n.Subnets, func(subnet overlay.Subnet) bool {
		idle, inUse := a.idle(subnet.Prefix.Addr().Is4(), used)
		return len(idle) <= headroom(n, inUse)
	})
}

// Size returns the number of usable addresses in both families.
func (a *Allocator) Size() (n int) {
	for _, grant := range a.usable().Grants {
		for ip := grant.First; grant.Has(ip); ip = ip.Next() {
			n++
		}
	}
	return n
}

// Shortfall returns want minus the number of idle addresses in the network's first family.
func (a *Allocator) Shortfall(n overlay.Network, want int, used Used) int {
	if len(n.Subnets) == 0 {
		return 0
	}
	idle, _ := a.idle(n.Subnets[0].Prefix.Addr().Is4(), used)
	return want - len(idle)
}

// Releasable returns the idle addresses that satisfy a manager's request, and the users of any
// requested addresses that are not idle.
func (a *Allocator) Releasable(
	r overlay.ReleaseRequest, used Used,
) (ranges []overlay.GrantedRange, inUse map[netip.Addr]string) {
	inUse = map[netip.Addr]string{}
	for _, v4 := range []bool{true, false} {
		idle, _ := a.idle(v4, used)
		if len(r.Addrs) == 0 {
			ranges = append(ranges, idle[:min(r.Want, len(idle))]...)
			continue
		}
		for _, single := range idle {
			if slices.Contains(r.Addrs, single.First) {
				ranges = append(ranges, single)
			}
		}
	}

	for _, ip := range r.Addrs {
		if holder := a.holder(ip, used); holder != "" {
			inUse[ip] = holder
		}
	}
	return ranges, inUse
}

// Retain keeps an address out of the surplus for RetainTime. It can still be assigned, or released at
// a manager's request.
func (a *Allocator) Retain(ip netip.Addr, now time.Time) {
	if a.retained == nil {
		a.retained = map[netip.Addr]time.Time{}
	}
	a.retained[ip] = now
}

// Surplus returns the idle addresses that exceeded the reserve in both this call and the previous
// one. With an IPAM plugin, it returns all idle addresses.
func (a *Allocator) Surplus(n overlay.Network, used Used, now time.Time) (ranges []overlay.GrantedRange) {
	maps.DeleteFunc(a.retained, func(_ netip.Addr, at time.Time) bool { return now.Sub(at) > RetainTime })
	isRetained := func(r overlay.GrantedRange) bool { return !a.retained[r.First].IsZero() }

	for family, v4 := range []bool{true, false} {
		idle, inUse := a.idle(v4, used)
		if n.HasRemoteIPAM() {
			ranges = append(ranges, idle...)
			continue
		}

		// Keep twice the headroom, so that a refill is not released again.
		excess := max(0, len(idle)-Reserve-2*headroom(n, inUse))
		idle = slices.DeleteFunc(idle, isRetained)
		excess = min(excess, len(idle))
		if lasting := min(excess, a.surplus[family]); lasting >= minSurplus {
			ranges = append(ranges, idle[:lasting]...)
			excess -= lasting
		}
		a.surplus[family] = excess
	}
	return ranges
}

// Released returns the released addresses that are still in the lease.
func (a *Allocator) Released() []overlay.GrantedRange { return a.released }

// SetReleased replaces the released addresses.
func (a *Allocator) SetReleased(ranges []overlay.GrantedRange) { a.released = ranges }

// Release marks ranges as released. It skips any that would fragment the lease or the release into
// more than MaxRanges ranges.
func (a *Allocator) Release(ranges []overlay.GrantedRange) {
	released := slices.Clip(a.released)
	for _, r := range merge(ranges) {
		merged := merge(append(slices.Clone(released), r))
		remaining, _ := overlay.Split(a.lease.Grants, merged)
		leaseFits := len(remaining) <= MaxRanges || len(remaining) <= len(a.lease.Grants)
		if len(merged) <= MaxRanges && leaseFits {
			released = merged
		}
	}
	a.released = released
}

// PendingRelease returns the released addresses that are still in the lease. shrunk reports whether
// the managers have removed some since they were set.
func (a *Allocator) PendingRelease() (remaining []overlay.GrantedRange, shrunk bool) {
	_, remaining = overlay.Split(a.lease.Grants, a.released)
	return remaining, len(remaining) < len(a.released)
}

// merge joins adjacent ranges to keep signed messages short.
func merge(ranges []overlay.GrantedRange) []overlay.GrantedRange {
	slices.SortFunc(ranges, func(x, y overlay.GrantedRange) int { return x.First.Compare(y.First) })

	var out []overlay.GrantedRange
	for _, r := range ranges {
		last := len(out) - 1
		if last >= 0 && out[last].Index == r.Index && out[last].Last.Next() == r.First {
			out[last].Last = r.Last
			continue
		}
		out = append(out, r)
	}
	return out
}
