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
)

// Endpoints returns the live endpoints of a network, sorted by node and name. It omits claims whose
// owner is not in nodes.
func Endpoints(
	n overlay.Network, nodes map[overlay.NodeID]overlay.Node, claims []*overlay.Claim,
) []overlay.Endpoint {
	out := []overlay.Endpoint{}
	for _, c := range claims {
		node, known := nodes[c.Record.Owner]
		if c.Record.Deleted || !known {
			continue
		}
		e := overlay.Endpoint{
			ID: c.Record.Endpoint, Name: c.Record.Workload, Node: node.ID, NodeName: node.Name,
			NetworkID: n.ID, NetworkName: n.Name, Driver: n.Driver, Scope: n.Scope(),
			MAC: c.Record.MAC, State: overlay.EndpointReady, Service: c.Record.Service,
			Labels: c.Record.Labels, Tags: c.Record.Tags,
			Health: c.Record.Health, Device: c.Record.Device,
		}
		if len(c.Record.Names) > 1 {
			e.Aliases = c.Record.Names[1:] // the first is the workload's name
		}
		for _, ip := range c.Record.IPs {
			s, _ := n.SubnetOf(ip)
			if p := netip.PrefixFrom(ip, s.Prefix.Bits()); ip.Is4() {
				e.IPv4 = p
			} else {
				e.IPv6 = p
			}
		}
		out = append(out, e)
	}
	Sort(out)
	return out
}

// Sort sorts endpoints by node, name and network.
func Sort(e []overlay.Endpoint) {
	slices.SortFunc(e, func(a, b overlay.Endpoint) int {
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
	r := overlay.NetworkRow{
		ID: n.ID, Name: n.Name, Driver: n.Driver, Scope: n.Scope(), VNI: n.VNI, EnableIPv4: n.IPv4,
		EnableIPv6: n.IPv6,
		Internal:   n.Internal, Encrypted: n.Encrypted, Labels: n.Labels, Options: n.Options,
		MTU: n.MTU(), Allow: n.Allow, Endpoints: Endpoints(n, nodes, claims),
		Participants: []overlay.ParticipantRow{}, Notes: notes(n), Policy: n.Policy.Summary(),
		Multicast: n.HasMulticast(), MulticastRate: n.MulticastRate(),
	}
	for id, link := range n.Parents {
		if r.Parents == nil {
			r.Parents = map[string]string{}
		}
		r.Parents[cmp.Or(nodes[overlay.NodeID(id)].Name, id)] = link
	}
	r.IPAM.Driver = n.IPAM.Driver
	for _, s := range n.Subnets {
		r.IPAM.Config = append(r.IPAM.Config, overlay.IPAMConfigRow{
			Subnet: s.Prefix, Gateway: s.Gateway, IPRange: s.Range, AuxiliaryAddresses: s.Aux,
			Addresses: ipam.Reserved(s).Free(ipam.Leasable(s)),
			InUse:     inUse(r.Endpoints, s.Prefix),
		})
	}
	for _, id := range slices.Sorted(maps.Keys(leases)) {
		p := overlay.ParticipantRow{Node: id, Name: nodes[id].Name}
		var l overlay.Lease
		_ = leases[id].Decode(overlay.DomainLease, &l) // verified on receipt
		for i, s := range n.Subnets {
			held := leased(l, s.Prefix)
			r.IPAM.Config[i].Leased += held
			if s.Prefix.Addr().BitLen() == n.Subnets[0].Prefix.Addr().BitLen() {
				p.Leased += int(held)
			}
		}
		if n.Policy.AdmitsNode(nodes[id]) {
			r.Participants = append(r.Participants, p)
		} else {
			r.Notes = append(r.Notes, fmt.Sprintf("the policy excludes node %s, which participated before; %d addresses stay reserved in case it is admitted again", p.Name, p.Leased))
		}
	}
	return r
}

func inUse(endpoints []overlay.Endpoint, p netip.Prefix) (n uint64) {
	for _, e := range endpoints {
		if p.Contains(e.IPv4.Addr()) || p.Contains(e.IPv6.Addr()) {
			n++
		}
	}
	return n
}

func leased(l overlay.Lease, p netip.Prefix) (n uint64) {
	for _, g := range l.Grants {
		if p.Contains(g.First) {
			n += ipam.Range{First: g.First, Last: g.Last}.Len()
		}
	}
	return n
}
