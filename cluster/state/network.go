package state

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// CreateNetwork accepts a spec: it takes the subnets that the spec leaves open from the
// pools, the gateways, and a VNI. Apply answers a [NetworkResult].
type CreateNetwork struct {
	ID   overlay.NetworkID   `json:"id"` // drawn by the caller
	Spec overlay.NetworkSpec `json:"spec"`
	// Avoid is what nodes route: automatic subnets stay out of it.
	Avoid []netip.Prefix `json:"avoid,omitempty"`
}

func (c CreateNetwork) later() []need {
	return []need{
		{3, c.Spec.Encrypted, "making an encrypted network"},
		{5, c.Spec.Shared, "making a network of each node for all"},
		{6, !c.Spec.Allow.IsZero(), allowing},
	}
}

// allowing is what NetworkSpec.Allow and its changes do.
const allowing = "allowing workloads other addresses than their own"

func (c CreateNetwork) apply(t *tables, index uint64) (ref, error) {
	if !overlay.ValidID(string(c.ID)) {
		return ref{}, overlay.Errorf(overlay.Invalid, "%.32q is no network ID", string(c.ID))
	}
	spec, err := t.complete(c)
	if err != nil {
		return ref{}, err
	}
	if other, taken := t.netName[spec.Name]; taken {
		return ref{}, overlay.Errorf(overlay.Exists,
			"network %q exists already (%s); take another name, or remove that one with `heddle network rm %s`",
			spec.Name, other.Short(), spec.Name)
	}
	if _, taken := t.networks.m[c.ID]; taken {
		return ref{}, overlay.Errorf(overlay.Exists, "network ID %s is taken; draw another",
			c.ID.Short())
	}
	vni, ok := t.nextVNI()
	if !ok {
		return ref{}, overlay.Errorf(overlay.Exhausted,
			"all %d VNIs are in use; remove networks that nobody needs",
			overlay.MaxVNI-overlay.MinVNI+1)
	}
	t.NextVNI = vni + 1
	t.networks.edit()[c.ID] = &network{
		def:    overlay.Network{ID: c.ID, NetworkSpec: spec, VNI: vni, Created: index},
		leases: map[overlay.NodeID]overlay.Signed{},
		fenced: map[overlay.NodeID][]overlay.GrantedRange{},
	}
	t.index(c.ID)
	t.changed(key{table: tNetwork, network: c.ID})
	return ref{Network: c.ID}, nil
}

// complete is the command's spec with subnets and gateways filled in, checked.
func (t *tables) complete(c CreateNetwork) (overlay.NetworkSpec, error) {
	if c.Spec.Scope() != "cluster" {
		return c.Spec, overlay.Errorf(overlay.Invalid,
			"driver %s makes networks of a single node, which managers do not keep; use -d overlay",
			c.Spec.Driver)
	}
	return ipam.Complete(c.Spec, func(v4 bool, beside []netip.Prefix) (netip.Prefix, error) {
		length, name, example := t.Params.PoolBits4, "IPv4", "10.20.0.0/16"
		if !v4 {
			length, name, example = t.Params.PoolBits6, "IPv6", "fd00:20::/64"
		}
		p, ok := ipam.NextSubnet(t.Params.Pools, v4, length, &t.subnets.taken,
			slices.Concat(beside, c.Avoid))
		if !ok {
			return p, overlay.Errorf(overlay.Exhausted,
				"no %s subnet is free in the address pools beside what nodes route; name one with --subnet %s, or add a pool with `heddle update --default-addr-pool`",
				name, example)
		}
		return p, nil
	})
}

// nextVNI is the first free VNI from where the last search ended, so that one that was freed
// rests as long as possible.
func (t *tables) nextVNI() (uint32, bool) {
	vni := t.NextVNI
	for range len(t.vnis) + 1 {
		if vni < overlay.MinVNI || vni > overlay.MaxVNI {
			vni = overlay.MinVNI
		}
		if !t.vnis[vni] {
			return vni, true
		}
		vni++
	}
	return 0, false
}

// index enters a network's row into the look-ups.
func (t *tables) index(id overlay.NetworkID) {
	n := t.networks.m[id]
	t.netName[n.def.Name] = id
	t.vnis[n.def.VNI] = true
	p := &pool{
		held: map[overlay.NodeID][]overlay.GrantedRange{},
		vips: map[netip.Addr]overlay.ServiceID{}, services: map[overlay.ServiceID]bool{},
	}
	for _, s := range n.def.Subnets {
		t.subnets.add(s.Prefix, id)
		for _, r := range ipam.Reserved(s).Ranges() {
			p.used.Add(r)
		}
	}
	for _, grants := range n.fenced {
		p.hold(grants)
	}
	for _, r := range n.resting {
		p.used.Add(ipam.Range{First: r.First, Last: r.Last})
	}
	t.pools[id] = p
}

func (p *pool) hold(grants []overlay.GrantedRange) {
	for _, g := range grants {
		p.used.Add(ipam.Range{First: g.First, Last: g.Last})
	}
}

// RemoveNetwork removes a network with its leases. The caller has checked that it has no
// endpoints; one with services stays. Apply answers a [NetworkResult] whose Network has nothing but
// its ID.
type RemoveNetwork struct {
	ID overlay.NetworkID `json:"id"`
}

func (c RemoveNetwork) apply(t *tables, _ uint64) (ref, error) {
	n, ok := t.networks.m[c.ID]
	if !ok {
		return ref{}, noNetwork(c.ID)
	}
	if err := t.unserved(n); err != nil {
		return ref{}, err
	}
	for _, node := range slices.Sorted(maps.Keys(n.leases)) {
		delete(t.leased[node], c.ID)
		t.changed(key{table: tLease, node: node, network: c.ID})
	}
	delete(t.networks.edit(), c.ID)
	delete(t.netName, n.def.Name)
	delete(t.vnis, n.def.VNI)
	delete(t.pools, c.ID)
	for _, s := range n.def.Subnets {
		t.subnets.remove(s.Prefix, c.ID)
	}
	t.changed(key{table: tNetwork, network: c.ID})
	return ref{Network: c.ID}, nil
}

// UpdateNetwork changes what can change in a network: its name, labels, and subnets that are added.
// Apply answers a [NetworkResult].
type UpdateNetwork struct {
	ID         overlay.NetworkID `json:"id"`
	Name       string            `json:"name,omitempty"`       // "" leaves it as it is
	Labels     map[string]string `json:"labels,omitempty"`     // to set
	DropLabels []string          `json:"dropLabels,omitempty"` // to take away
	// Subnets are to be added; a gateway that is not named is chosen.
	Subnets  []overlay.Subnet  `json:"subnets,omitempty"`
	Parents  overlay.Parents   `json:"parents,omitempty"` // to set; level 5
	Allow    overlay.Allowance `json:"allow,omitzero"`    // to add; level 6
	Disallow overlay.Allowance `json:"disallow,omitzero"` // to take away; level 6
}

func (c UpdateNetwork) later() []need {
	return []need{
		{5, c.Name != "", "renaming a network"},
		{5, len(c.Parents) > 0, "naming the parents of a network"},
		{6, !c.Allow.IsZero() || !c.Disallow.IsZero(), allowing},
	}
}

func (c UpdateNetwork) apply(t *tables, _ uint64) (ref, error) {
	n, ok := t.networks.m[c.ID]
	if !ok {
		return ref{}, noNetwork(c.ID)
	}
	if other, taken := t.netName[c.Name]; taken && other != c.ID {
		return ref{}, overlay.Errorf(overlay.Exists,
			"network %s can't be renamed: there is a network %q already (%s); take another name",
			n.def.Name, c.Name, other.Short())
	}
	spec, err := ipam.Update(n.def.NetworkSpec, overlay.NetworkUpdate{
		Name: c.Name, Labels: c.Labels, DropLabels: c.DropLabels, Subnets: c.Subnets,
		Parents: c.Parents, Allow: c.Allow, Disallow: c.Disallow,
	})
	if err != nil {
		return ref{}, err
	}
	kept, err := t.keepBack(n, c.Allow.Addresses)
	if err != nil {
		return ref{}, err
	}
	next := *n
	next.resting = t.pools[c.ID].wake(n.resting, kept, 0)
	next.def.NetworkSpec = spec
	delete(t.netName, n.def.Name)
	t.netName[spec.Name] = c.ID
	t.networks.edit()[c.ID] = &next
	for _, s := range spec.Subnets[len(n.def.Subnets):] {
		t.subnets.add(s.Prefix, c.ID)
		for _, r := range ipam.Reserved(s).Ranges() {
			t.pools[c.ID].used.Add(r)
		}
	}
	t.changed(key{table: tNetwork, network: c.ID})
	return ref{Network: c.ID}, nil
}

// keepBack takes addresses that workloads can be allowed out of those that are leased. Who holds
// one gives it up first.
func (t *tables) keepBack(n *network, addrs []netip.Addr) (kept []ipam.Range, err error) {
	for _, a := range addrs {
		s, there := n.def.SubnetOf(a)
		if !there || ipam.Reserved(s).Has(a) { // a subnet that comes with it has no leases yet
			continue
		}
		if _, err := t.asked("", n, a); err != nil {
			return nil, err
		}
		kept = append(kept, ipam.Range{First: a, Last: a})
	}
	for _, r := range kept {
		t.pools[n.def.ID].used.Add(r)
	}
	return kept, nil
}
