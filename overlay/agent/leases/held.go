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
	// lastReleased is the value of clock when a workload last freed each address.
	lastReleased map[netip.Addr]uint64
	clock        uint64
	// surplus is the number of idle addresses above the reserve, per family, at the last call to
	// Surplus.
	surplus [2]int
}

// Update replaces the lease. Its index may decrease if the managers were restored from a backup.
func (h *Allocator) Update(l overlay.Lease) { h.lease = l }

// Has reports whether ip is in the lease.
func (h *Allocator) Has(ip netip.Addr) bool {
	_, has := h.lease.Granted(ip)
	return has
}

// IsEmpty reports whether the lease has no addresses.
func (h *Allocator) IsEmpty() bool { return len(h.lease.Grants) == 0 }

// usable returns the lease without the released addresses.
func (h *Allocator) usable() overlay.Lease {
	l := h.lease
	if len(h.released) > 0 {
		l.Grants, _ = overlay.Split(l.Grants, h.released)
	}
	return l
}

// holder returns the user of an address, or "" if it is idle.
func (h *Allocator) holder(ip netip.Addr, used Used) string {
	if h.reserved[ip] {
		return reservedFor
	}
	return used[ip]
}

// MarkReleased moves freed addresses to the end of the allocation order, because neighbors may
// still have their old MAC addresses cached.
func (h *Allocator) MarkReleased(ips []netip.Addr) {
	if h.lastReleased == nil {
		h.lastReleased = map[netip.Addr]uint64{}
	}
	h.clock++
	for _, ip := range ips {
		h.lastReleased[ip] = h.clock
	}
}

// NoteForeign records that another machine on the segment uses the addresses. They are avoided for
// foreignAddrTTL.
func (h *Allocator) NoteForeign(ips []netip.Addr, now time.Time) {
	if h.foreign == nil {
		h.foreign = map[netip.Addr]time.Time{}
	}
	maps.DeleteFunc(h.foreign, func(_ netip.Addr, at time.Time) bool {
		return now.Sub(at) > foreignAddrTTL
	})
	for _, ip := range ips {
		h.foreign[ip] = now
	}
}

// Request is a workload's request for addresses. IP and IP6 are optional.
type Request struct {
	Workload string
	IP, IP6  netip.Addr
	Previous []netip.Addr // addresses of its lost endpoint
	NoIPv6   bool         // the workload has IPv6 disabled
}

// Choose returns one address for each of the network's families: the requested one, the kept one,
// or else the next idle one.
func (h *Allocator) Choose(
	n overlay.Network, req Request, used Used, now time.Time,
) (ips []netip.Addr, err error) {
	for _, v4 := range []bool{true, false} {
		requested, flag := req.IP, "--ip"
		if !v4 {
			if req.NoIPv6 {
				continue
			}
			requested, flag = req.IP6, "--ip6"
		}
		i := slices.IndexFunc(req.Previous, func(ip netip.Addr) bool { return ip.Is4() == v4 })
		if i >= 0 && !requested.IsValid() {
			if _, ok := h.usable().Granted(req.Previous[i]); ok {
				ips = append(ips, req.Previous[i])
				continue
			}
		}
		ip, found, err := h.pick(n, v4, requested, req.Workload, used, now)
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

// pick returns an address from the first subnet of the family that has one. found reports whether
// any subnet matches.
func (h *Allocator) pick(
	n overlay.Network, v4 bool, requested netip.Addr, workload string, used Used, now time.Time,
) (ip netip.Addr, found bool, err error) {
	for _, s := range n.Subnets {
		if s.Prefix.Addr().Is4() != v4 || requested.IsValid() && !s.Prefix.Contains(requested) {
			continue
		}
		found = true
		if requested.IsValid() {
			ip, err = requested, h.checkAvailable(n, requested, workload, used)
		} else {
			ip, err = h.next(s, used, now)
		}
		if err == nil {
			break
		}
	}
	return ip, found, err
}

// checkAvailable returns an error if another workload uses the address or it is not leased.
func (h *Allocator) checkAvailable(n overlay.Network, requested netip.Addr, workload string, used Used) error {
	if holder := h.holder(requested, used); holder != "" && holder != workload {
		return overlay.Errorf(overlay.Exists,
			"address %s in network %s is in use by %s on this node; choose another address or detach that workload",
			requested, n.Name, holder)
	}
	if _, ok := h.usable().Granted(requested); !ok {
		return ErrNotLeased
	}
	return nil
}

// next returns the subnet's least recently used idle address.
func (h *Allocator) next(s overlay.Subnet, used Used, now time.Time) (best netip.Addr, err error) {
	for _, g := range h.usable().Grants {
		for ip := g.First; g.Has(ip); ip = ip.Next() {
			at, foreign := h.foreign[ip]
			if foreign && now.Sub(at) <= foreignAddrTTL || !s.Prefix.Contains(ip) ||
				h.holder(ip, used) != "" {
				continue
			}
			if !best.IsValid() || h.lastReleased[ip] < h.lastReleased[best] {
				best = ip
			}
		}
	}
	if !best.IsValid() {
		return best, ErrFull
	}
	return best, nil
}

// Reserve sets aside an address for a workload that will be attached later: requested if it is
// valid, or else the next idle address of the family.
func (h *Allocator) Reserve(
	n overlay.Network, v4 bool, requested netip.Addr, used Used, now time.Time,
) (netip.Addr, error) {
	ip, found, err := h.pick(n, v4, requested, "", used, now)
	if !found {
		return ip, overlay.Errorf(overlay.Invalid, "network %s has no subnet for that address",
			n.Name)
	}
	if err == nil {
		if h.reserved == nil {
			h.reserved = map[netip.Addr]bool{}
		}
		h.reserved[ip] = true
	}
	return ip, err
}

// Unreserve cancels a reservation and reports whether there was one.
func (h *Allocator) Unreserve(ip netip.Addr) bool {
	reserved := h.reserved[ip]
	delete(h.reserved, ip)
	return reserved
}
