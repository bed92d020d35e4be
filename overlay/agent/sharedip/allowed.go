// Package sharedip finds out which workload has an address that several of a network are allowed, as
// those that share a virtual address between them. Each says so itself, by ARP or neighbour
// discovery.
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

// Said is what workloads of a network have said of addresses, in its order.
type Said struct {
	All   []datapath.Announced
	Quiet func(netip.Addr, overlay.MAC) bool // who has not answered for an address for a while
}

// Taken is what those of this node's endpoints have whose addresses change by what was said: who
// says unasked that it has one takes it over, who answers gets one that nobody answers for.
func (s Said) Taken(
	n overlay.Network, local []plan.Endpoint, remote []*overlay.Claim, now time.Time,
) map[overlay.EndpointID][]overlay.Taken {
	before := plan.Holders(n, local, remote)
	here := map[overlay.MAC]plan.Endpoint{}
	for _, e := range local {
		here[e.MAC] = e
	}
	next := s.holders(n, here, before, now)
	changed := map[overlay.EndpointID]bool{}
	for ip, h := range next {
		if e, local := here[h.MAC]; !local || e.ID != h.Endpoint {
			continue
		}
		h.Quiet = h.Quiet || s.Quiet(ip, h.MAC)
		if was := before[ip]; h.Taken != was.Taken || h.Endpoint != was.Endpoint {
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

// holders are who has the addresses after what was said.
func (s Said) holders(
	n overlay.Network, here map[overlay.MAC]plan.Endpoint, before map[netip.Addr]plan.Holder,
	now time.Time,
) map[netip.Addr]plan.Holder {
	next := maps.Clone(before)
	for _, a := range s.All {
		e, local := here[overlay.MAC(a.MAC)]
		if !local || !slices.Contains(e.Allow.Within(n.Allow).Addresses, a.IP) {
			continue
		}
		switch is := next[a.IP]; {
		case is.Endpoint == e.ID:
			is.Quiet = false
			next[a.IP] = is
		case a.Unasked || is.Turn == 0 || is.Quiet:
			turn := max(is.Turn+1, uint64(now.UnixMilli()))
			next[a.IP] = plan.Holder{
				Taken: overlay.Taken{IP: a.IP, Turn: turn}, Endpoint: e.ID,
				MAC: e.MAC,
			}
		}
	}
	return next
}
