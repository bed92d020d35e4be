package manifest

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/ipam"
	"github.com/heddle-net/heddle/overlay/policy"
)

// planNetworks creates and updates the networks. Those that need a subnet from the pools come last, so
// that they cannot get one that another declares.
func (p *planner) planNetworks() {
	var automatic []declaration[network]
	for _, name := range sortedKeys(p.networks) {
		d := p.networks[name]
		d.value.Parents = maps.Clone(d.value.Parents)
		for _, node := range sortedKeys(d.value.Parents) {
			if p.skipsNode(node, "its parent in network "+name) {
				delete(d.value.Parents, node)
			}
		}

		have, exists := p.current.networks[name]
		if !exists {
			p.specs[name] = d.value
		}

		switch {
		case p.add(p.checkNetwork(d, have)):
		case exists:
			p.add(p.updateNetwork(d, have))
		case needsSubnet(d.value):
			automatic = append(automatic, d)
		default:
			p.add(p.createNetwork(d))
		}
	}

	for _, d := range automatic {
		p.add(p.createNetwork(d))
	}
}

// hasSubnet reports whether the network lists a subnet of a family.
func hasSubnet(n network, ipv4 bool) bool {
	return slices.ContainsFunc(n.Subnets, func(s overlay.Subnet) bool { return s.Prefix.Addr().Is4() == ipv4 })
}

func hasFamily(n network, ipv4 bool) bool { return (ipv4 && n.IPv4) || (!ipv4 && n.IPv6) }

func needsSubnet(n network) bool {
	return (n.IPv4 && !hasSubnet(n, true)) || (n.IPv6 && !hasSubnet(n, false))
}

func findSubnet(n network, prefix netip.Prefix) (overlay.Subnet, bool) {
	i := slices.IndexFunc(n.Subnets, func(s overlay.Subnet) bool { return s.Prefix == prefix })
	if i < 0 {
		return overlay.Subnet{}, false
	}
	return n.Subnets[i], true
}

// checkNetwork checks a declaration against the rest of the cluster. have is zero for a new network.
func (p *planner) checkNetwork(d declaration[network], have overlay.Network) error {
	want := d.value
	if have.ID == "" && p.current.rows[want.Name].Scope == overlay.ScopeNode {
		return d.errorf("name", "this node has a node-local network of that name; choose another, or run `heddle network rm %s`", want.Name)
	}
	for _, node := range without(sortedKeys(want.Parents), []string{overlay.OtherNodes}) {
		if err := p.checkNode(d.table, "parent", node); err != nil {
			return err
		}
	}

	transit := p.current.params.TransitSubnet
	for _, s := range want.Subnets {
		if s.Prefix.Overlaps(transit) {
			return d.errorf("subnet", "%s overlaps the cluster's transit subnet %s; use another, or change transit-subnet in [cluster]",
				s.Prefix, transit)
		}
	}
	return nil
}

// createNetwork creates a network, with its policy if one is declared.
func (p *planner) createNetwork(d declaration[network]) error {
	spec := d.value
	if err := checkAllowed(spec); err != nil {
		return d.errorf("allow-address", "%s", flagsAsKeys.Replace(err.Error()))
	}

	first := p.policies[spec.Name].value.policy
	spec.Labels = with(maps.Clone(spec.Labels), overlay.LabelOwner, p.owner)
	if first != nil {
		spec.Labels[overlay.LabelPolicyOwner] = p.policyRecord(first)
	}
	if err := spec.Validate(); err != nil {
		return d.errorf("label", "%w, including those in which apply records what it has created", err)
	}

	create := requests(access.CheckWorkerCreate(p.current.params),
		overlay.Step{CreateNetwork: &overlay.NetworkWithPolicy{Spec: spec, Policy: first}})
	p.schedule(networkKind.change(Create, spec.Name, networkKind.diff(networkKind.defaults, spec), create))
	if first != nil {
		p.schedule(policyKind.change(Create, spec.Name, policy.Diff(nil, first), requests(errManagersOnly)))
	}
	return nil
}

// checkAllowed returns an error if a new network's allowed addresses do not fit its declared subnets.
func checkAllowed(spec network) error {
	subnets := slices.Clone(spec.Subnets)
	for i, s := range subnets {
		subnets[i].Gateway = cmp.Or(s.Gateway, ipam.Gateway(s))
	}
	return spec.Allow.In(subnets)
}

func (p *planner) updateNetwork(d declaration[network], have overlay.Network) error {
	want := d.value
	recreate := fmt.Sprintf("to recreate the network, detach its workloads, remove its services, run `heddle network rm %s`, and apply again", want.Name)
	for _, s := range have.Subnets {
		if _, declared := findSubnet(want, s.Prefix); !declared && hasSubnet(want, s.Prefix.Addr().Is4()) {
			return d.errorf("subnet", "cannot remove subnet %s in place; list it too, or %s", s.Prefix, recreate)
		}
	}
	for _, key := range []string{"ipv4", "ipv6"} {
		ipv4 := key == "ipv4"
		if hasFamily(want, ipv4) && !hasFamily(have.NetworkSpec, ipv4) && !hasSubnet(want, ipv4) {
			return d.errorf(key, "an existing network gets no subnet from the address pools; add one of that family to the key subnet")
		}
	}

	// The update assumes the driver, so a change of it has to be refused first.
	sameDriver := have.NetworkSpec
	sameDriver.Driver = want.Driver
	if err := networkKind.checkReached(d.table, have.NetworkSpec, sameDriver, recreate); err != nil {
		return err
	}

	u := networkUpdate(have.NetworkSpec, want)
	next, err := ipam.Update(have.NetworkSpec, u)
	if err != nil {
		return d.errorf("", "%s", flagsAsKeys.Replace(err.Error()))
	}
	if err := networkKind.checkReached(d.table, next, withAllocated(want, next), recreate); err != nil {
		return err
	}
	p.specs[want.Name] = next

	diff := networkKind.diff(have.NetworkSpec, next)
	if len(diff) == 0 {
		return nil
	}
	denial := access.CheckWorkerChange(p.current.params, have)
	if !u.Allow.IsZero() {
		denial = errManagersOnly
	}
	p.schedule(networkKind.change(Update, want.Name, diff, requests(denial, overlay.Step{Ref: string(have.ID), UpdateNetwork: &u})))
	return nil
}

// networkUpdate returns the update that comes closest to want.
func networkUpdate(have, want network) (u overlay.NetworkUpdate) {
	u.Labels, u.DropLabels = relabel(have.Labels, want.Labels)
	u.Parents = changedValues(have.Parents, want.Parents)
	u.Allow, u.Disallow = want.Allow.Without(have.Allow), have.Allow.Without(want.Allow)
	for _, s := range want.Subnets {
		if _, exists := findSubnet(have, s.Prefix); !exists {
			u.Subnets = append(u.Subnets, s)
		}
	}

	if have.HasMulticast() != want.HasMulticast() {
		u.Multicast.Enable = new(want.HasMulticast())
	}
	if have.MulticastRate() != want.MulticastRate() {
		u.Multicast.Rate = want.MulticastRate() // even the default, or the managers would restore an earlier rate
	}
	return u
}

// withAllocated returns want with the subnets and gateways that it leaves to the managers, in the
// order of the actual network.
func withAllocated(want, actual network) network {
	var subnets []overlay.Subnet
	for _, s := range actual.Subnets {
		if declared, ok := findSubnet(want, s.Prefix); ok {
			declared.Gateway = cmp.Or(declared.Gateway, s.Gateway)
			s = declared
		}
		subnets = append(subnets, s)
	}
	want.Subnets = subnets
	return want
}

// prunesNetwork reports whether a network is an orphan.
func (p *planner) prunesNetwork(n overlay.Network) bool {
	return n.Labels[overlay.LabelOwner] == p.owner && !p.networks.has(n.Name)
}

// pruneNetworks removes networks together with their policies. Removing a policy first would open a
// network that then fails to go.
func (p *planner) pruneNetworks() {
	dependents := p.dependents()
	for _, name := range sortedKeys(p.current.networks) {
		n := p.current.networks[name]
		if !p.prunesNetwork(n) {
			continue
		}

		remove := requests(access.CheckWorkerReplace(p.current.params, n), overlay.Step{Ref: string(n.ID), RemoveNetwork: true})
		c := networkKind.change(Remove, name, nil, remove)
		if err := checkUnused(p.current.rows[name], dependents[name]); err != nil {
			p.refuseRemoval(c, err.Error())
			continue
		}
		p.scheduleRemoval(c)
	}
}

func checkUnused(row overlay.NetworkRow, dependents []string) error {
	if len(dependents) > 0 {
		return errors.New("it still has " + overlay.Several(dependents) + "; remove that first")
	}

	var workloads []string
	for _, e := range row.Endpoints {
		workloads = append(workloads, e.NodeName+"/"+e.Name)
	}
	if len(workloads) > 0 {
		return errors.New("it is in use by " + overlay.Several(workloads) + "; detach them first")
	}
	return nil
}

// dependents returns, by network, the objects in it that pruning would not remove.
func (p *planner) dependents() map[string][]string {
	byNetwork := map[string][]string{}
	add := func(network, title string) { byNetwork[network] = append(byNetwork[network], title) }

	for name, d := range p.services {
		add(d.value.Network, "service "+name)
	}
	for name, s := range p.current.services {
		if s.owner != p.owner {
			add(s.Network, "service "+name)
		}
	}
	for _, e := range p.remainingEgressIPs() {
		add(e.Network, "egress IP "+e.Name)
	}
	for name, n := range p.current.networks {
		if p.policies.has(name) || (n.Policy != nil && !p.ownsPolicy(n)) {
			add(name, "a policy")
		}
	}

	for network, titles := range byNetwork {
		byNetwork[network] = slices.Compact(slices.Sorted(slices.Values(titles)))
	}
	return byNetwork
}
