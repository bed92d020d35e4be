// Package leases manages the addresses leased to this node in one network. It allocates them to
// workloads, selects idle ones to release, and keeps released ones from being used.
//
// The package performs no I/O. Callers pass the addresses in use to each method.
package leases

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const foreignAddrTTL = 10 * time.Minute // how long to avoid an address that another machine uses

// reservedFor describes the holder of a reserved address in error messages.
const reservedFor = "a container that is being started"

// These errors mean that the request may succeed after the lease is extended.
var (
	ErrFull      = overlay.Errorf(overlay.Exhausted, "no address is left in this node's lease")
	ErrNotLeased = overlay.Errorf(overlay.Exhausted, "the address is not in this node's lease")
)

// Used maps the addresses of local workloads to the workloads' names.
type Used map[netip.Addr]string

// Allocator is the set of addresses that this node holds in one network. The zero value is empty.
type Allocator struct {
	lease overlay.Lease
	// released lists ranges of the lease that were released and must not be used.
	released []overlay.GrantedRange

	reserved map[netip.Addr]bool      // for workloads that will be attached later
	foreign  map[netip.Addr]time.Time // when other machines on the segment were seen using them
	retained map[netip.Addr]time.Time // when Retain was called

	// lastReleased is the value of clock when a workload last freed each address.
	lastReleased map[netip.Addr]uint64
	clock        uint64

	// surplus is the number of idle addresses above the reserve, per family, at the last call to
	// Surplus.
	surplus [2]int
}

// Update replaces the lease. Its index may decrease if the managers were restored from a backup.
func (a *Allocator) Update(lease overlay.Lease) { a.lease = lease }

// Has reports whether ip is in the lease.
func (a *Allocator) Has(ip netip.Addr) bool {
	_, has := a.lease.Granted(ip)
	return has
}

// IsEmpty reports whether the lease has no addresses.
func (a *Allocator) IsEmpty() bool { return len(a.lease.Grants) == 0 }

// usable returns the lease without the released addresses.
func (a *Allocator) usable() overlay.Lease {
	lease := a.lease
	if len(a.released) > 0 {
		lease.Grants, _ = overlay.Split(lease.Grants, a.released)
	}
	return lease
}

// holder returns the user of an address, or "" if it is idle.
func (a *Allocator) holder(ip netip.Addr, used Used) string {
	if a.reserved[ip] {
		return reservedFor
	}
	return used[ip]
}

// IsIdle reports whether ip is in the lease and can be assigned.
func (a *Allocator) IsIdle(ip netip.Addr, used Used, now time.Time) bool {
	_, leased := a.usable().Granted(ip)
	return leased && a.holder(ip, used) == "" && !a.isForeign(ip, now)
}

// MarkReleased moves freed addresses to the end of the allocation order, because neighbors may
// still have their old MAC addresses cached.
func (a *Allocator) MarkReleased(ips []netip.Addr) {
	if a.lastReleased == nil {
		a.lastReleased = map[netip.Addr]uint64{}
	}
	a.clock++
	for _, ip := range ips {
		a.lastReleased[ip] = a.clock
	}
}

// NoteForeign records that another machine on the segment uses the addresses. They are avoided for
// foreignAddrTTL.
func (a *Allocator) NoteForeign(ips []netip.Addr, now time.Time) {
	if a.foreign == nil {
		a.foreign = map[netip.Addr]time.Time{}
	}
	maps.DeleteFunc(a.foreign, func(_ netip.Addr, at time.Time) bool {
		return now.Sub(at) > foreignAddrTTL
	})

	for _, ip := range ips {
		a.foreign[ip] = now
	}
}

// Request is a workload's request for addresses. IP and IP6 are optional.
type Request struct {
	Workload string
	IP, IP6  netip.Addr
	Previous []netip.Addr // addresses of its lost endpoint
	NoIPv6   bool         // the workload has IPv6 disabled
}

// Choose returns one address for each of the network's families: the requested one, the previous one,
// or else the next idle one.
func (a *Allocator) Choose(
	n overlay.Network, req Request, used Used, now time.Time,
) (ips []netip.Addr, err error) {
	for _, v4 := range []bool{true, false} {
		if !v4 && req.NoIPv6 {
			continue
		}
		requested, flag := req.IP, "--ip"
		if !v4 {
			requested, flag = req.IP6, "--ip6"
		}

		if previous, ok := a.stillLeased(req.Previous, v4); ok && !requested.IsValid() {
			ips = append(ips, previous)
			continue
		}

		ip, found, err := a.pick(n, v4, requested, req.Workload, used, now)
		switch {
		case err != nil:
			return nil, err
		case found:
			ips = append(ips, ip)
		case requested.IsValid():
			return nil, overlay.Errorf(overlay.Invalid,
				"%s %s is not in a subnet of network %s; list the subnets with `heddle network inspect %s`",
				flag, requested, n.Name, n.Name)
		}
	}
	return ips, nil
}

// stillLeased returns the address of one family among ips, and reports whether this node may use it.
func (a *Allocator) stillLeased(ips []netip.Addr, v4 bool) (ip netip.Addr, ok bool) {
	i := slices.IndexFunc(ips, func(ip netip.Addr) bool { return ip.Is4() == v4 })
	if i < 0 {
		return ip, false
	}
	_, ok = a.usable().Granted(ips[i])
	return ips[i], ok
}

// pick returns an address from the first subnet of the family that has one. found reports whether
// any subnet matches.
func (a *Allocator) pick(
	n overlay.Network, v4 bool, requested netip.Addr, workload string, used Used, now time.Time,
) (ip netip.Addr, found bool, err error) {
	for _, subnet := range n.Subnets {
		if subnet.Prefix.Addr().Is4() != v4 {
			continue
		}
		if requested.IsValid() && !subnet.Prefix.Contains(requested) {
			continue
		}

		found = true
		if requested.IsValid() {
			ip, err = requested, a.checkAvailable(n, requested, workload, used)
		} else {
			ip, err = a.next(subnet, used, now)
		}
		if err == nil {
			break
		}
	}
	return ip, found, err
}

// checkAvailable returns an error if another workload uses the address or it is not leased.
func (a *Allocator) checkAvailable(n overlay.Network, requested netip.Addr, workload string, used Used) error {
	if holder := a.holder(requested, used); holder != "" && holder != workload {
		return overlay.Errorf(overlay.Exists,
			"address %s in network %s is in use by %s on this node; choose another address or detach that workload",
			requested, n.Name, holder)
	}
	if _, ok := a.usable().Granted(requested); !ok {
		return ErrNotLeased
	}
	return nil
}

// next returns the subnet's least recently used idle address.
func (a *Allocator) next(subnet overlay.Subnet, used Used, now time.Time) (best netip.Addr, err error) {
	for _, grant := range a.usable().Grants {
		for ip := grant.First; grant.Has(ip); ip = ip.Next() {
			if !subnet.Prefix.Contains(ip) || a.isForeign(ip, now) {
				continue
			}
			if a.holder(ip, used) != "" {
				continue
			}
			if !best.IsValid() || a.lastReleased[ip] < a.lastReleased[best] {
				best = ip
			}
		}
	}

	if !best.IsValid() {
		return best, ErrFull
	}
	return best, nil
}

// isForeign reports whether another machine on the segment was recently seen using ip.
func (a *Allocator) isForeign(ip netip.Addr, now time.Time) bool {
	seen, ok := a.foreign[ip]
	return ok && now.Sub(seen) <= foreignAddrTTL
}

// Reserve sets aside an address for a workload that will be attached later: requested if it is
// valid, or else the next idle address of the family.
func (a *Allocator) Reserve(
	n overlay.Network, v4 bool, requested netip.Addr, used Used, now time.Time,
) (netip.Addr, error) {
	ip, found, err := a.pick(n, v4, requested, "", used, now)
	if !found {
		return ip, overlay.Errorf(overlay.Invalid, "network %s has no subnet for that address", n.Name)
	}
	if err != nil {
		return ip, err
	}

	if a.reserved == nil {
		a.reserved = map[netip.Addr]bool{}
	}
	a.reserved[ip] = true
	return ip, nil
}

// Unreserve cancels a reservation and reports whether there was one.
func (a *Allocator) Unreserve(ip netip.Addr) bool {
	reserved := a.reserved[ip]
	delete(a.reserved, ip)
	return reserved
}
