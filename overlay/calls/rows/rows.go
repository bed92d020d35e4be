// Package rows builds the results of list and inspect calls from the cluster state and endpoint
// records. Managers and the nodes' caches both use it, so they give the same results. The package
// is pure.
package rows

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// Endpoints returns the live endpoints of a network, sorted by node and name. It omits claims whose
// owner is not in nodes.
func Endpoints(
	n overlay.Network, nodes map[overlay.NodeID]overlay.Node, claims []*overlay.Claim,
) []overlay.Endpoint {
	endpoints := []overlay.Endpoint{}
	for _, c := range claims {
		if owner, ok := nodes[c.Record.Owner]; ok && !c.Record.Deleted {
			endpoints = append(endpoints, endpointRow(n, owner, &c.Record))
		}
	}
	Sort(endpoints)
	return endpoints
}

func endpointRow(n overlay.Network, owner overlay.Node, r *overlay.Record) overlay.Endpoint {
	e := overlay.Endpoint{
		ID:          r.Endpoint,
		Name:        r.Workload,
		Node:        owner.ID,
		NodeName:    owner.Name,
		NetworkID:   n.ID,
		NetworkName: n.Name,
		Driver:      n.Driver,
		Scope:       n.Scope(),
		MAC:         r.MAC,
		State:       overlay.EndpointReady,
		Service:     r.Service,
		Labels:      r.Labels,
		Tags:        r.Tags,
		IgnoredTags: r.IgnoredTags,
		Health:      health.Actual(r.Health),
		Host:        r.Host,
		Device:      r.Device,
	}
	if len(r.Names) > 1 {
		e.Aliases = r.Names[1:] // the first is the workload's name
	}

	for _, ip := range r.IPs {
		subnet, _ := n.SubnetOf(ip)
		prefix := netip.PrefixFrom(ip, subnet.Prefix.Bits())
		if ip.Is4() {
			e.IPv4 = prefix
		} else {
			e.IPv6 = prefix
		}
	}
	return e
}

// Sort sorts endpoints by node, name and network.
func Sort(endpoints []overlay.Endpoint) {
	slices.SortFunc(endpoints, func(a, b overlay.Endpoint) int {
		return cmp.Or(cmp.Compare(a.NodeName, b.NodeName), cmp.Compare(a.Name, b.Name),
			cmp.Compare(a.NetworkName, b.NetworkName))
	})
}

// Network returns a network's row, without the fields that are specific to one node.
func Network(
	n overlay.Network, nodes map[overlay.NodeID]overlay.Node,
	leases map[overlay.NodeID]overlay.Signed, claims []*overlay.Claim,
) overlay.NetworkRow {
	if n.Driver != overlay.DriverOverlay {
		n.VNI = 0 // allocated, but unused
	}
	row := overlay.NetworkRow{
		ID:            n.ID,
		Name:          n.Name,
		Driver:        n.Driver,
		Scope:         n.Scope(),
		VNI:           n.VNI,
		IPAM:          overlay.IPAMRow{Driver: n.IPAM.Driver, Options: n.IPAM.Options},
		EnableIPv4:    n.IPv4,
		EnableIPv6:    n.IPv6,
		Internal:      n.Internal,
		Encrypted:     n.Encrypted,
		Labels:        n.Labels,
		Options:       n.Options,
		Parents:       parentsByName(n.Parents, nodes),
		Participants:  []overlay.ParticipantRow{},
		Endpoints:     Endpoints(n, nodes, claims),
		MTU:           n.MTU(),
		Multicast:     n.HasMulticast(),
		MulticastRate: n.MulticastRate(),
		Allow:         n.Allow,
		Notes:         driverNotes(n),
		Policy:        n.Policy.Summary(),
	}

	for _, s := range n.Subnets {
		row.IPAM.Config = append(row.IPAM.Config, overlay.IPAMConfigRow{
			Subnet:             s.Prefix,
			Gateway:            s.Gateway,
			IPRange:            s.Range,
			AuxiliaryAddresses: s.Aux,
			Addresses:          ipam.Reserved(s).Free(ipam.Leasable(s)),
			InUse:              countInUse(row.Endpoints, s.Prefix),
		})
	}

	for _, id := range slices.Sorted(maps.Keys(leases)) {
		addParticipant(&row, n, id, nodes[id], leases[id])
	}
	return row
}

// parentsByName returns parents with the IDs of known nodes replaced by their names.
func parentsByName(parents overlay.Parents, nodes map[overlay.NodeID]overlay.Node) map[string]string {
	if len(parents) == 0 {
		return nil
	}
	byName := map[string]string{}
	for id, link := range parents {
		byName[cmp.Or(nodes[overlay.NodeID(id)].Name, id)] = link
	}
	return byName
}

// addParticipant counts a node's lease in the row's subnets, and lists the node as a participant, or in
// a note if the policy excludes it.
func addParticipant(
	row *overlay.NetworkRow, n overlay.Network, id overlay.NodeID, node overlay.Node, signed overlay.Signed,
) {
	var lease overlay.Lease
	_ = signed.Decode(overlay.DomainLease, &lease) // verified on receipt

	participant := overlay.ParticipantRow{Node: id, Name: node.Name}
	for i, s := range n.Subnets {
		leased := countLeased(lease, s.Prefix)
		row.IPAM.Config[i].Leased += leased
		inFirstFamily := s.Prefix.Addr().BitLen() == n.Subnets[0].Prefix.Addr().BitLen()
		if inFirstFamily {
			participant.Leased += int(leased)
		}
	}

	if !n.Policy.AdmitsNode(node) {
		row.Notes = append(row.Notes, fmt.Sprintf(
			"the policy excludes node %s, which participated before; %d addresses stay reserved in case it is admitted again",
			participant.Name, participant.Leased))
		return
	}
	row.Participants = append(row.Participants, participant)
}

func countInUse(endpoints []overlay.Endpoint, p netip.Prefix) (n uint64) {
	for _, e := range endpoints {
		if p.Contains(e.IPv4.Addr()) || p.Contains(e.IPv6.Addr()) {
			n++
		}
	}
	return n
}

func countLeased(l overlay.Lease, p netip.Prefix) (n uint64) {
	for _, g := range l.Grants {
		if p.Contains(g.First) {
			n += ipam.Range{First: g.First, Last: g.Last}.Len()
		}
	}
	return n
}
