package state

import (
	"math"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// MaxWant is the limit for GrantLease.Want and len(GrantLease.Addrs).
const MaxWant = 1024

// GrantLease leases addresses of a network to a node, which makes the node a participant. Apply
// returns a [GrantResult].
type GrantLease struct {
	Network overlay.NetworkID `json:"network"`
	Node    overlay.NodeID    `json:"node"`
	// Want is the number of addresses to add per family, at most MaxWant. Fewer are granted if
	// fewer are left. If it is 0, ipam.GrantSize decides.
	Want int `json:"want"`
	// Addrs are specific addresses to add. If Want is 0, a node that has a lease gets only these.
	Addrs []netip.Addr `json:"addrs,omitempty"`
	// Spare marks a prefetch that no endpoint is waiting for. If few addresses are left, nothing is
	// granted and no error is returned.
	Spare bool `json:"spare,omitempty"`
	// Bare makes the node a participant without addresses, which is enough to serve ingress ports.
	// An existing lease is left unchanged.
	Bare bool  `json:"bare,omitempty"`
	Now  int64 `json:"now,omitempty"` // Unix seconds; cooldowns that end by then are over
}

func (c GrantLease) requirements() []requirement {
	return []requirement{{4, c.Bare, "joining a network without an address"}}
}

func (c GrantLease) apply(t *tables, index uint64) (ref, error) {
	out := ref{Node: c.Node, Network: c.Network}
	n, ok := t.networks.m[c.Network]
	if !ok {
		return ref{}, noNetwork(c.Network)
	}
	node, ok := t.nodes.m[c.Node]
	switch {
	case !ok:
		return ref{}, noNode(c.Node)
	case node.Availability != overlay.Active && !c.Bare:
		return ref{}, overlay.Errorf(overlay.Denied,
			"node %s does not accept new endpoints (availability %s); run `heddle node update --availability active %s`",
			node.Name, node.Availability, node.Name)
	case c.Want < 0 || c.Want > MaxWant || len(c.Addrs) > MaxWant:
		return ref{}, overlay.Errorf(overlay.Invalid, "invalid lease request: the number of addresses must be 0 to %d",
			MaxWant)
	}
	p := t.pools[c.Network]
	_, hadLease := n.leases[c.Node]
	var picked []ipam.Range
	if !c.Bare {
		var err error
		if picked, err = t.pick(c, n, p); err != nil {
			return ref{}, err
		}
	}
	if len(picked) == 0 && (hadLease || !c.Bare) { // the node already has everything it requested
		return out, nil
	}
	held := p.held[c.Node]
	var grants []overlay.GrantedRange
	for _, r := range picked {
		grants = append(grants, overlay.GrantedRange{First: r.First, Last: r.Last, Index: index})
	}
	next, err := t.lease(n, node, append(slices.Clip(held), grants...), index)
	if err != nil {
		return ref{}, err
	}
	next.cooling = p.endCooldown(n.cooling, picked, c.Now)
	p.hold(grants)
	t.networks.edit()[c.Network] = next
	if !hadLease {
		t.changed(key{table: tJoined, node: c.Node, network: c.Network})
	}
	t.addParticipant(c.Node, c.Network)
	return out, nil
}

// lease returns a copy of the network's row with a new lease for the node.
func (t *tables) lease(
	n *network, node overlay.Node, grants []overlay.GrantedRange, index uint64,
) (*network, error) {
	lease, err := t.sign(overlay.DomainLease, overlay.Lease{
		V: 1, Place: t.Place, Network: n.def.ID, Node: node.ID, Key: node.Key, Index: index,
		Grants: grants,
	})
	if err != nil {
		return nil, overlay.Errorf(overlay.Exhausted,
			"the lease of node %s in network %s has too many address ranges; detach workloads there, or use another network: %w",
			node.Name, n.def.Name, err)
	}
	next := *n
	next.leases = clonedWith(n.leases, node.ID, lease, true)
	t.pools[n.def.ID].held[node.ID] = grants
	t.changed(key{table: tLease, node: node.ID, network: n.def.ID})
	return &next, nil
}

func (t *tables) addParticipant(node overlay.NodeID, network overlay.NetworkID) {
	if t.leased[node] == nil {
		t.leased[node] = map[overlay.NetworkID]bool{}
	}
	t.leased[node][network] = true
}

// pick chooses the address ranges for a grant without allocating them.
func (t *tables) pick(c GrantLease, n *network, p *pool) ([]ipam.Range, error) {
	var picked ipam.Set
	for _, a := range c.Addrs {
		own, err := t.checkRequested(c.Node, n, a)
		if err != nil {
			return nil, err
		}
		if !own {
			picked.Add(ipam.Range{First: a, Last: a})
		}
	}
	if _, leased := n.leases[c.Node]; leased && c.Want == 0 && len(c.Addrs) > 0 {
		return picked.Ranges(), nil
	}
	for _, v4 := range []bool{true, false} {
		subnets := n.subnets(v4)
		if len(subnets) == 0 {
			continue
		}
		used := p.usedAt(n.cooling, c.Now)
		requested := false
		for _, r := range picked.Ranges() {
			used.Add(r)
			requested = requested || r.First.Is4() == v4
		}
		runs := ipam.Pick(subnets, used,
			c.want(ipam.Free(subnets, used), count(p.held[c.Node], v4)))
		for _, r := range n.cooling { // oldest first
			if len(runs) > 0 || requested || c.Spare {
				break
			}
			used.Remove(r.run())
			runs = ipam.Pick(subnets, used, 1)
		}
		if len(runs) == 0 && !requested && !c.Spare {
			return nil, errExhausted(n.def, v4)
		}
		for _, r := range runs {
			picked.Add(r)
		}
	}
	return picked.Ranges(), nil
}

// want returns how many addresses of one family to grant.
func (c GrantLease) want(free, held uint64) uint64 {
	switch {
	case c.Want > 0:
		return uint64(c.Want)
	case c.Spare && free < 8: // keep the last addresses for waiting endpoints
		return 0
	}
	return ipam.GrantSize(free, held)
}

func (r cooldown) run() ipam.Range { return ipam.Range{First: r.First, Last: r.Last} }

// usedAt returns the addresses that are unavailable at now, in Unix seconds.
func (p *pool) usedAt(cooling []cooldown, now int64) *ipam.Set {
	used := p.used.Clone()
	for _, r := range cooling {
		if r.Until <= now {
			used.Remove(r.run())
		}
	}
	return used
}

// endCooldown ends the cooldowns that have expired and those of the picked addresses, and returns
// the remaining ones. Picked addresses stay marked as used.
func (p *pool) endCooldown(cooling []cooldown, picked []ipam.Range, now int64) []cooldown {
	var taken ipam.Set
	for _, r := range picked {
		taken.Add(r)
	}
	var left []cooldown
	for _, r := range cooling {
		if r.Until <= now {
			p.used.Remove(r.run())
			continue
		}
		for _, part := range taken.Lowest(r.run(), math.MaxUint64) {
			left = append(left, cooldown{part.First, part.Last, r.Until})
		}
	}
	return left
}

func errExhausted(n overlay.Network, v4 bool) error {
	family := "IPv4"
	if !v4 {
		family = "IPv6"
	}
	return overlay.Errorf(overlay.Exhausted,
		"network %s has no %s address left: all are leased to nodes or used by services; add a subnet with `heddle network update %s --subnet CIDR`, or remove nodes that are gone with `heddle node rm`",
		n.Name, family, n.Name)
}

// checkRequested checks a specific address requested by a node, or by a service if node is "". own
// reports whether the node already holds it.
func (t *tables) checkRequested(node overlay.NodeID, n *network, a netip.Addr) (own bool, err error) {
	name, p := n.def.Name, t.pools[n.def.ID]
	s, ok := n.def.SubnetOf(a)
	if !ok {
		return false, overlay.Errorf(overlay.Invalid,
			"address %s is not in any subnet of network %s; see `heddle network inspect %s`",
			a, name, name)
	}
	if ipam.Reserved(s).Has(a) {
		return false, overlay.Errorf(overlay.Invalid,
			"address %s of network %s is reserved as the gateway, auxiliary, network or broadcast address; choose another",
			a, name)
	}
	if !p.used.Has(a) {
		return false, nil
	}
	if has(p.held[node], a) {
		return true, nil
	}
	if id, taken := p.vips[a]; taken {
		return false, overlay.Errorf(overlay.Exists,
			"address %s of network %s is the virtual IP of service %s; choose another",
			a, name, t.services.m[id].Name)
	}
	for id, grants := range p.held { // at most one matches
		if has(grants, a) {
			holder := t.nodes.m[id].Name
			return false, overlay.Errorf(overlay.Exists,
				"address %s of network %s is leased to node %s; choose another, or run `heddle node rm %s` if that node is gone",
				a, name, holder, holder)
		}
	}
	for id, grants := range n.fenced { // at most one matches
		if has(grants, a) {
			return false, overlay.Errorf(overlay.Exists,
				"address %s of network %s was leased to node %s, which was removed and may still use it; choose another",
				a, name, t.members.m[id].Name)
		}
	}
	return false, nil // cooling down, which an explicit request overrides
}

func has(grants []overlay.GrantedRange, a netip.Addr) bool {
	_, ok := overlay.Lease{Grants: grants}.Granted(a)
	return ok
}

// count returns the number of addresses of one family in grants.
func count(grants []overlay.GrantedRange, v4 bool) (n uint64) {
	for _, g := range grants {
		if l := (ipam.Range{First: g.First, Last: g.Last}).Len(); g.First.Is4() == v4 &&
			l < math.MaxUint64-n {
			n += l
		}
	}
	return n
}

// revokeLease removes the lease of a departing node. If the node consented, its addresses start
// their cooldown; otherwise they are fenced.
func (t *tables) revokeLease(id overlay.NetworkID, node overlay.NodeID, consent bool, now int64) {
	n, p := t.networks.m[id], t.pools[id]
	next := *n
	next.leases = clonedWith(n.leases, node, overlay.Signed{}, false)
	if consent {
		next.cooling = p.startCooldown(n.cooling, p.held[node], now)
	} else {
		next.fenced = clonedWith(n.fenced, node, p.held[node], true)
	}
	delete(p.held, node)
	delete(t.leased[node], id)
	t.networks.edit()[id] = &next
	t.changed(key{table: tLease, node: node, network: id})
}

// startCooldown appends grants to the cooling ranges. If now is 0, as in commands at feature level
// 1, the addresses are freed immediately.
func (p *pool) startCooldown(cooling []cooldown, grants []overlay.GrantedRange, now int64) []cooldown {
	cooling = slices.Clip(cooling)
	for _, g := range grants {
		if now == 0 {
			p.used.Remove(ipam.Range{First: g.First, Last: g.Last})
		} else {
			cooling = append(cooling, cooldown{g.First, g.Last, now + cooldownSeconds})
		}
	}
	return cooling
}
