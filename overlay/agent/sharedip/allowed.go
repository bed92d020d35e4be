// Package sharedip determines which workload currently owns an address that several workloads are
// allowed to use, such as a failover address. It learns this from their ARP and neighbor discovery
// messages.
package sharedip

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Announcements is a batch of address announcements from a network's workloads, in order.
type Announcements struct {
	All          []datapath.Announced
	Unresponsive func(netip.Addr, overlay.MAC) bool // reports whether a MAC has stopped answering for an address
}

// Taken returns the new shared addresses of each local endpoint that the announcements affect. An
// unsolicited announcement takes an address over. A reply wins it only if it has no responsive
// owner.
func (s Announcements) Taken(
	n overlay.Network, local []plan.Endpoint, remote []*overlay.Claim, now time.Time,
) map[overlay.EndpointID][]overlay.Taken {
	before := plan.AddressOwners(n, local, remote)
	byMAC := map[overlay.MAC]plan.Endpoint{}
	for _, e := range local {
		byMAC[e.MAC] = e
	}
	next := s.holders(n, byMAC, before, now)
	changed := map[overlay.EndpointID]bool{}
	for ip, h := range next {
		if e, local := byMAC[h.MAC]; !local || e.ID != h.Endpoint {
			continue
		}
		h.Quiet = h.Quiet || s.Unresponsive(ip, h.MAC)
		if old := before[ip]; h.Taken != old.Taken || h.Endpoint != old.Endpoint {
			next[ip], changed[h.Endpoint] = h, true
		}
	}
	out := map[overlay.EndpointID][]overlay.Taken{}
	for _, e := range local {
		if !changed[e.ID] {
			continue
		}
		taken := slices.DeleteFunc(slices.Clone(e.Taken), func(t overlay.Taken) bool {
			return next[t.IP].Endpoint == e.ID
		})
		for _, ip := range slices.SortedFunc(maps.Keys(next), netip.Addr.Compare) {
			if next[ip].Endpoint == e.ID {
				taken = append(taken, next[ip].Taken)
			}
		}
		out[e.ID] = taken
	}
	return out
}

// holders returns the owner of each address after the announcements.
func (s Announcements) holders(
	n overlay.Network, byMAC map[overlay.MAC]plan.Endpoint, before map[netip.Addr]plan.AddressOwner,
	now time.Time,
) map[netip.Addr]plan.AddressOwner {
	next := maps.Clone(before)
	for _, a := range s.All {
		e, local := byMAC[overlay.MAC(a.MAC)]
		if !local || !slices.Contains(e.Allow.Within(n.Allow).Addresses, a.IP) {
			continue
		}
		switch current := next[a.IP]; {
		case current.Endpoint == e.ID:
			current.Quiet = false
			next[a.IP] = current
		case a.Unsolicited || current.Turn == 0 || current.Quiet:
			turn := max(current.Turn+1, uint64(now.UnixMilli()))
			next[a.IP] = plan.AddressOwner{
				Taken: overlay.Taken{IP: a.IP, Turn: turn}, Endpoint: e.ID,
				MAC: e.MAC,
			}
		}
	}
	return next
}
