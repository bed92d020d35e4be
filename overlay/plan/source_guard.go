package plan

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// notRouted are the ranges that no workload may route for: loopback, link-local, multicast and
// heddle's own.
var notRouted = []netip.Prefix{
	netip.MustParsePrefix("0.0.0.0/8"), netip.MustParsePrefix("127.0.0.0/8"),
	netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("224.0.0.0/3"),
	netip.MustParsePrefix("::/8"), netip.MustParsePrefix("fe80::/10"),
	netip.MustParsePrefix("ff00::/8"), netip.MustParsePrefix("fd68:6564:646c::/48"),
}

// sourceGuard completes guard with the endpoint's addresses and the additional ones that its network
// allows it.
func sourceGuard(n Network, e Endpoint, guard datapath.SourceGuard) datapath.SourceGuard {
	allowed := e.Allow.Within(n.Allow)
	guard.IPs = slices.Concat(e.IPs, allowed.Addresses)
	guard.Sources = allowed.Sources
	if len(guard.Sources) == 0 {
		return guard
	}

	for _, s := range n.Subnets {
		guard.Except = append(guard.Except, s.Prefix)
	}
	guard.Except = append(guard.Except, notRouted...)
	if !slices.ContainsFunc(notRouted, n.transit.Overlaps) {
		guard.Except = append(guard.Except, n.transit)
	}
	return guard
}

// addGuardProof makes the bridge check that frames have passed their source guard, if a policy or a
// bandwidth limit depends on that.
func addGuardProof(c *datapath.Config, ns datapath.NS, n Network, local []Endpoint) {
	proof := datapath.GuardProof{NS: ns, Owner: datapath.Owner(n.ID)}
	if n.Policy != nil { // it identifies senders by the MAC that the source guard has checked
		proof.Prefix = PortName("")
	}
	for _, e := range local {
		if e.Bandwidth.Out.Rate != 0 {
			proof.ShapedPorts = proof.ShapedPorts.With(PortName(e.ID))
		}
	}

	if proof.Prefix != "" || !proof.ShapedPorts.IsEmpty() {
		c.PutTable(proof)
	}
}

// AddressOwner is the endpoint that currently has a shared address.
type AddressOwner struct {
	overlay.Taken
	Node     overlay.NodeID // "" for this node
	Endpoint overlay.EndpointID
	MAC      overlay.MAC
}

// AddressOwners returns the current owner of each of a network's shared addresses, according to
// local endpoints and remote claims.
func AddressOwners(n overlay.Network, local []Endpoint, remote []*overlay.Claim) map[netip.Addr]AddressOwner {
	if len(n.Allow.Addresses) == 0 {
		return nil
	}

	owners := map[netip.Addr]AddressOwner{}
	consider := func(candidate AddressOwner) {
		if !slices.Contains(n.Allow.Addresses, candidate.IP) {
			return
		}
		if current, exists := owners[candidate.IP]; !exists || candidate.supersedes(current) {
			owners[candidate.IP] = candidate
		}
	}

	isLocal := map[overlay.EndpointID]bool{}
	for _, e := range local {
		isLocal[e.ID] = true
		for _, t := range e.Taken {
			if slices.Contains(e.Allow.Addresses, t.IP) {
				consider(AddressOwner{Taken: t, Endpoint: e.ID, MAC: e.MAC})
			}
		}
	}

	for _, claim := range remote {
		r := &claim.Record
		for _, t := range r.Taken {
			if !isLocal[r.Endpoint] {
				consider(AddressOwner{Taken: t, Node: r.Owner, Endpoint: r.Endpoint, MAC: r.MAC})
			}
		}
	}
	return owners
}

// supersedes reports whether o took the address after other did. The endpoint ID breaks a tie.
func (o AddressOwner) supersedes(other AddressOwner) bool {
	return cmp.Or(cmp.Compare(o.Turn, other.Turn), cmp.Compare(o.Endpoint, other.Endpoint)) > 0
}

// addSharedAddrs adds a neighbor entry that points each shared address at its current holder.
func addSharedAddrs(c *datapath.Config, ns datapath.NS, n Network, local []Endpoint) {
	if n.Driver != overlay.DriverOverlay {
		return // the bridge resolves it dynamically
	}

	holders := AddressOwners(n.Network, local, n.Remote)
	for _, ip := range n.Allow.Addresses {
		if holder, exists := holders[ip]; exists {
			c.Neighbors = append(c.Neighbors, datapath.Neighbor{
				NS: ns, Link: BridgeName, IP: ip,
				MAC: datapath.MAC(holder.MAC), Owner: datapath.Owner(holder.Endpoint), Movable: true,
			})
		}
	}
}
