// Package leases keeps the addresses that this node holds in a network: which one a workload gets,
// what idles and goes back to the managers, and what was given back and is not to be used.
//
// It is pure. Who uses which addresses is told with each question.
package leases

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const foreignTime = 10 * time.Minute // for which an address is left alone that another machine has

// reservedFor is whose an address is that nobody has yet.
const reservedFor = "a container that is being started"

// Errors of a lease that lacks what is asked for: more of it may help.
var (
	ErrFull      = overlay.Errorf(overlay.Exhausted, "no address is left in this node's lease")
	ErrNotLeased = overlay.Errorf(overlay.Exhausted, "the address is not in this node's lease")
)

// Used says whose each address is that this node's workloads have.
type Used map[netip.Addr]string

// Held are the addresses of one network that this node holds. The zero value has none.
type Held struct {
	lease overlay.Lease
	// runs of the lease that were given back, and are not to be used
	released []overlay.GrantedRange
	reserved map[netip.Addr]bool      // for who is attached later
	foreign  map[netip.Addr]time.Time // when machines on the segment were found to have them
	// when each was last given back by a workload, in steps of clock
	lastReleased map[netip.Addr]uint64
	clock        uint64
	// idle addresses above the reserve, of each family, when Surplus looked last
	surplus [2]int
}

// Update takes over the newest lease. Its index may be lower: managers whose disk was set back say
// less than before.
func (h *Held) Update(l overlay.Lease) { h.lease = l }

// Has says whether an address is in the lease.
func (h *Held) Has(ip netip.Addr) bool {
	_, has := h.lease.Granted(ip)
	return has
}

// IsEmpty says whether the lease is without addresses.
func (h *Held) IsEmpty() bool { return len(h.lease.Grants) == 0 }

// usable is the lease without what was given back.
func (h *Held) usable() overlay.Lease {
	l := h.lease
	if len(h.released) > 0 {
		l.Grants, _ = overlay.Split(l.Grants, h.released)
	}
	return l
}

// holder is whose an address is, "" while it idles.
func (h *Held) holder(ip netip.Addr, used Used) string {
	if h.reserved[ip] {
		return reservedFor
	}
	return used[ip]
}

// MarkReleased puts addresses behind all others that idle: whoever talked to them may still
// remember their MAC.
func (h *Held) MarkReleased(ips []netip.Addr) {
	if h.lastReleased == nil {
		h.lastReleased = map[netip.Addr]uint64{}
	}
	h.clock++
	for _, ip := range ips {
		h.lastReleased[ip] = h.clock
	}
}

// NoteForeign notes addresses that a machine on the segment was found to have. They are left alone
// for a while.
func (h *Held) NoteForeign(ips []netip.Addr, now time.Time) {
	if h.foreign == nil {
		h.foreign = map[netip.Addr]time.Time{}
	}
	maps.DeleteFunc(h.foreign, func(_ netip.Addr, at time.Time) bool {
		return now.Sub(at) > foreignTime
	})
	for _, ip := range ips {
		h.foreign[ip] = now
	}
}

// Ask is what a workload asks for. Addresses may be zero.
type Ask struct {
	Workload string
	IP, IP6  netip.Addr
	Kept     []netip.Addr // that were kept for its name
	NoIPv6   bool         // the workload has IPv6 disabled
}

// Choose picks one address of each family of a network: the one asked for, the one kept for the
// workload, or the next.
func (h *Held) Choose(
	n overlay.Network, a Ask, used Used, now time.Time,
) (ips []netip.Addr, err error) {
	for _, v4 := range []bool{true, false} {
		asked, flag := a.IP, "--ip"
		if !v4 {
			if a.NoIPv6 {
				continue
			}
			asked, flag = a.IP6, "--ip6"
		}
		i := slices.IndexFunc(a.Kept, func(ip netip.Addr) bool { return ip.Is4() == v4 })
		if i >= 0 && !asked.IsValid() {
			if _, ok := h.usable().Granted(a.Kept[i]); ok {
				ips = append(ips, a.Kept[i])
				continue
			}
		}
		ip, found, err := h.pick(n, v4, asked, a.Workload, used, now)
		switch {
		case err != nil:
			return nil, err
		case found:
			ips = append(ips, ip)
		case asked.IsValid():
			return nil, overlay.Errorf(overlay.Invalid,
				"%s %s is in no subnet of network %s; `heddle network inspect %s` lists them",
				flag, asked, n.Name, n.Name)
		}
	}
	return ips, nil
}

// pick picks an address of the first subnet of a family that has one, and says whether there is
// such a subnet.
func (h *Held) pick(
	n overlay.Network, v4 bool, asked netip.Addr, workload string, used Used, now time.Time,
) (ip netip.Addr, found bool, err error) {
	for _, s := range n.Subnets {
		if s.Prefix.Addr().Is4() != v4 || asked.IsValid() && !s.Prefix.Contains(asked) {
			continue
		}
		found = true
		if asked.IsValid() {
			ip, err = asked, h.refuse(n, asked, workload, used)
		} else {
			ip, err = h.next(s, used, now)
		}
		if err == nil {
			break
		}
	}
	return ip, found, err
}

// refuse refuses an address that another has, or that is not leased.
func (h *Held) refuse(n overlay.Network, asked netip.Addr, workload string, used Used) error {
	if by := h.holder(asked, used); by != "" && by != workload {
		return overlay.Errorf(overlay.Exists, "address %s of network %s is in use by %s on this node; take another or detach that", asked, n.Name, by)
	}
	if _, ok := h.usable().Granted(asked); !ok {
		return ErrNotLeased
	}
	return nil
}

// next is the idle address of a subnet that was never given back, or longest ago. What is reserved
// for a workload is chosen by it, too.
func (h *Held) next(s overlay.Subnet, used Used, now time.Time) (best netip.Addr, err error) {
	for _, g := range h.usable().Grants {
		for ip := g.First; g.Has(ip); ip = ip.Next() {
			at, foreign := h.foreign[ip]
			if foreign && now.Sub(at) <= foreignTime || !s.Prefix.Contains(ip) ||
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

// Reserve keeps an address of a network's family, the one asked for or the next, for a workload
// that is attached by it later.
func (h *Held) Reserve(
	n overlay.Network, v4 bool, asked netip.Addr, used Used, now time.Time,
) (netip.Addr, error) {
	ip, found, err := h.pick(n, v4, asked, "", used, now)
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

// Unreserve ends a reservation, and says whether there was one.
func (h *Held) Unreserve(ip netip.Addr) bool {
	reserved := h.reserved[ip]
	delete(h.reserved, ip)
	return reserved
}
