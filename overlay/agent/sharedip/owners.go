// Package sharedip determines which workload currently owns an address that several workloads are
// allowed to use, such as a failover address. It learns this from their ARP and neighbor discovery
// messages.
package sharedip

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Announcements is a batch of address announcements from a network's workloads, in order.
type Announcements struct {
	All []datapath.Announced
	// MayRenew lets an unsolicited announcement give the owner a new turn. Another node's takeover may
	// still be on its way here, and would otherwise win although it was earlier.
	MayRenew bool
	// Unresponsive reports whether a MAC address has stopped answering for an IP address.
	Unresponsive func(netip.Addr, overlay.MAC) bool
}

// Taken returns the new shared addresses of each local endpoint that the announcements affect. An
// unsolicited announcement takes an address over, unless another node has done so since its arrival. A
// reply wins it only if it has no responsive owner.
func (a Announcements) Taken(
	n overlay.Network, local []plan.Endpoint, remote []*overlay.Claim, known *KnownTurns,
) map[overlay.EndpointID][]overlay.Taken {
	before := plan.AddressOwners(n, local, remote)
	byMAC := map[overlay.MAC]plan.Endpoint{}
	for _, e := range local {
		byMAC[e.MAC] = e
	}
	owners := a.ownersAfter(n, byMAC, before, known)

	changed := map[overlay.EndpointID]bool{}
	for ip, owner := range owners {
		if e, isLocal := byMAC[owner.MAC]; !isLocal || e.ID != owner.Endpoint {
			continue
		}

		owner.Quiet = owner.Quiet || a.Unresponsive(ip, owner.MAC)
		if old := before[ip]; owner.Taken != old.Taken || owner.Endpoint != old.Endpoint {
			owners[ip] = owner
			changed[owner.Endpoint] = true
		}
	}

	updates := map[overlay.EndpointID][]overlay.Taken{}
	for _, e := range local {
		if changed[e.ID] {
			updates[e.ID] = sharedAddrsOf(e, owners)
		}
	}
	return updates
}

// sharedAddrsOf returns an endpoint's shared addresses, with new entries for those that it now owns.
func sharedAddrsOf(e plan.Endpoint, owners map[netip.Addr]plan.AddressOwner) []overlay.Taken {
	addrs := slices.DeleteFunc(slices.Clone(e.Taken), func(t overlay.Taken) bool {
		return owners[t.IP].Endpoint == e.ID
	})
	for _, ip := range slices.SortedFunc(maps.Keys(owners), netip.Addr.Compare) {
		if owners[ip].Endpoint == e.ID {
			addrs = append(addrs, owners[ip].Taken)
		}
	}
	return addrs
}

// ownersAfter returns the owner of each address after the announcements.
func (a Announcements) ownersAfter(
	n overlay.Network, byMAC map[overlay.MAC]plan.Endpoint, before map[netip.Addr]plan.AddressOwner,
	known *KnownTurns,
) map[netip.Addr]plan.AddressOwner {
	owners, hasNewTurn := maps.Clone(before), map[netip.Addr]bool{}
	for _, announced := range a.All {
		e, isLocal := byMAC[overlay.MAC(announced.MAC)]
		if !isLocal || !slices.Contains(e.Allow.Within(n.Allow).Addresses, announced.IP) {
			continue
		}

		current := owners[announced.IP]
		if announced.Unsolicited && current.Node != "" && known.isAfter(current.Taken, announced.Arrived) {
			continue
		}

		arrived := uint64(announced.Arrived.UnixMilli())
		isOwner := current.Endpoint == e.ID
		isRenewal := announced.Unsolicited && a.MayRenew
		switch {
		case isOwner && announced.Unsolicited && hasNewTurn[announced.IP]:
			// Adding one for each frame would put the turn of a burst into the future.
			current.Turn = max(current.Turn, arrived)
			owners[announced.IP] = current
		case isOwner && !isRenewal:
			current.Quiet = false
			owners[announced.IP] = current
		case announced.Unsolicited || current.Turn == 0 || current.Quiet:
			// A reply only fills a vacancy. It must lose to a takeover whose record is still on its way here.
			turn := current.Turn + 1
			if announced.Unsolicited {
				turn, hasNewTurn[announced.IP] = max(turn, arrived), true
			}
			owners[announced.IP] = plan.AddressOwner{
				Taken:    overlay.Taken{IP: announced.IP, Turn: turn},
				Endpoint: e.ID,
				MAC:      e.MAC,
			}
		}
	}
	return owners
}
