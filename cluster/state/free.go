package state

import (
	"cmp"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// FreeIPv4 is the number of IPv4 addresses still available to workloads in a network.
type FreeIPv4 struct {
	Network string // network name
	Free    uint64
}

// freeBatchSize is the number of networks examined per hold of the lock, which blocks Apply.
const freeBatchSize = 100

// FreeIPv4 returns up to limit networks with the fewest free addresses, fewest first. now is in
// Unix seconds.
func (s *State) FreeIPv4(limit int, now int64) (all []FreeIPv4) {
	ids := slices.Collect(maps.Keys(s.View().networks))
	for batch := range slices.Chunk(ids, freeBatchSize) {
		all = s.appendFree(all, batch, now)
	}

	slices.SortFunc(all, func(a, b FreeIPv4) int {
		return cmp.Or(cmp.Compare(a.Free, b.Free), cmp.Compare(a.Network, b.Network))
	})
	return all[:min(len(all), limit)]
}

func (s *State) appendFree(list []FreeIPv4, batch []overlay.NetworkID, now int64) []FreeIPv4 {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, id := range batch {
		n, pool := s.tables.networks.rows[id], s.tables.pools[id]
		if n == nil || pool == nil || n.def.HasRemoteIPAM() {
			continue // just removed, or managed by a third-party IPAM driver
		}
		subnets := n.subnets(true)
		if len(subnets) == 0 {
			continue
		}

		free := ipam.Free(subnets, &pool.used)
		for _, r := range n.cooling {
			if r.Until <= now && r.First.Is4() {
				free += r.addrs().Len()
			}
		}
		list = append(list, FreeIPv4{Network: n.def.Name, Free: free})
	}
	return list
}

// FullRange returns a subnet of the network that has usable addresses outside its IP range, if no
// subnet of that family has a free one inside. Those outside may be leased, yet idle.
func (s *State) FullRange(id overlay.NetworkID) (overlay.Subnet, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	n, pool := s.tables.networks.rows[id], s.tables.pools[id]
	if n == nil || pool == nil || n.def.HasRemoteIPAM() {
		return overlay.Subnet{}, false
	}
	for _, subnet := range n.def.Subnets {
		familyIsFull := ipam.Free(n.subnets(subnet.Prefix.Addr().Is4()), &pool.used) == 0
		excluded := ipam.Reserved(subnet)
		excluded.Add(ipam.Leasable(subnet))
		if familyIsFull && excluded.Free(ipam.PrefixRange(subnet.Prefix)) > 0 {
			return subnet, true
		}
	}
	return overlay.Subnet{}, false
}
