package manifest

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

type (
	floatingIP = overlay.FloatingAddress
	egressIP   = overlay.EgressIPRequest
)

var addressKind = kind[floatingIP]{
	table: "address", noun: "floating IP", limit: overlay.MaxFloating, identity: []string{"address"},
	keys: []key[floatingIP]{
		valueKey("address", text, func(f *floatingIP) *netip.Addr { return &f.Address }, parseFloatingIP),
		valueKey("interface", text, func(f *floatingIP) *string { return &f.Interface }, parseText),
		mapKey("node-label", func(f *floatingIP) *map[string]string { return &f.NodeLabels }),
	},
	remedies: map[string]string{"name": `did you mean "address"?`, "ip": `did you mean "address"?`},
	finish:   (*floatingIP).Validate,
}

var egressKind = kind[egressIP]{
	table: "egress", noun: "egress IP", limit: overlay.MaxEgressIPs, identity: []string{"name"},
	keys: []key[egressIP]{
		valueKey("name", text, func(e *egressIP) *string { return &e.Name }, parseName("egress IP")),
		valueKey("network", text, func(e *egressIP) *string { return &e.Network }, parseName("network")),
		setKey("address", list, func(e *egressIP) *[]netip.Addr { return &e.Addresses }, overlay.ParseAddr),
		valueKey("node", text, func(e *egressIP) *string { return &e.Node }, parseName("node")),
		setKey("tag", filter, func(e *egressIP) *[]string { return &e.Tags }, parseText),
		setKey("to", filter, func(e *egressIP) *[]netip.Prefix { return &e.To }, parseAddrOrSubnet),
	},
	finish: func(e *egressIP) error {
		if e.Network == "" {
			return errors.New(`missing key "network"; add network = "..."`)
		}
		return e.Validate()
	},
}

func parseFloatingIP(option, s string) (netip.Addr, error) {
	a, err := overlay.ParseAddr(option, s)
	if err != nil {
		return a, err
	}
	return a, floatingIP{Address: a}.Validate()
}

func parseAddrOrSubnet(option, s string) (netip.Prefix, error) {
	if a, err := overlay.ParseAddr(option, s); err == nil {
		return netip.PrefixFrom(a, a.BitLen()), nil
	}
	return parseSubnet(option, s)
}

// floatingIPsOf returns the floating IPs that an egress IP follows.
func floatingIPsOf(e egressIP) []string {
	if e.Node != "" {
		return nil
	}
	return toStrings(e.Addresses)
}

// planAddresses creates the declared floating IPs, and those that egress IPs need.
func (p *planner) planAddresses() {
	wanted := maps.Clone(p.addresses)
	for _, name := range sortedKeys(p.egressIPs) {
		d := p.egressIPs[name]
		for i, a := range floatingIPsOf(d.value) {
			if _, exists := p.current.addresses[a]; !exists && !wanted.has(a) {
				wanted = with(wanted, a, declaration[floatingIP]{value: floatingIP{Address: d.value.Addresses[i]}, table: d.table})
			}
		}
	}

	count := len(p.current.addresses)
	for _, name := range sortedKeys(wanted) {
		d := wanted[name]
		if have, exists := p.current.addresses[name]; exists {
			p.add(addressKind.checkReached(d.table, have, d.value,
				fmt.Sprintf("run `heddle address rm %s`, which interrupts its traffic, and apply again", name)))
			continue
		}

		count++
		p.add(p.createAddress(d, count))
	}
}

// createAddress creates a floating IP, after which the cluster has count of them.
func (p *planner) createAddress(d declaration[floatingIP], count int) error {
	f := d.value
	switch {
	case p.current.nodeAddrs[f.Address]:
		return d.errorf("address", "%s is the address of a node; choose an unused address", f.Address)
	case count > overlay.MaxFloating:
		return d.errorf("address", "the cluster would have more than %d floating IPs; first remove one with `heddle address rm`",
			overlay.MaxFloating)
	}

	f.Owner = p.owner
	p.schedule(addressKind.change(Create, f.Address.String(), addressKind.diff(floatingIP{}, f),
		requests(errManagersOnly, overlay.Step{CreateAddress: &f})))
	return nil
}

func (p *planner) planEgressIPs() {
	count := len(p.current.egressIPs)
	for _, name := range sortedKeys(p.egressIPs) {
		d := p.egressIPs[name]
		if have, exists := p.current.egressIPs[name]; exists {
			if slices.Contains(p.current.removedNodes[d.value.Node], have.Node) {
				have.Node = d.value.Node
				p.warnf("egress IP %s drops its traffic, because node %s was removed from the cluster; declare another node, run `heddle egress rm %[1]s`, and apply again",
					name, have.Node)
			}
			p.add(egressKind.checkReached(d.table, have, d.value,
				fmt.Sprintf("run `heddle egress rm %s` and apply again; in between, its workloads use their nodes' addresses", name)))
			continue
		}

		count++
		if !p.add(p.checkEgressIP(d, count)) {
			p.createEgressIP(d.value)
		}
	}
}

// checkEgressIP checks a new egress IP, with which the cluster would have count of them.
func (p *planner) checkEgressIP(d declaration[egressIP], count int) error {
	e := d.value
	n, err := p.networkOf(d.table, e.Network)
	switch {
	case err != nil:
		return err
	case n.Driver != overlay.DriverOverlay || n.Internal:
		return d.errorf("network", "network %s does not support egress IPs; use an overlay network that is not internal", n.Name)
	case count > overlay.MaxEgressIPs:
		return d.errorf("", "the cluster would have more than %d egress IPs; first remove one with `heddle egress rm`", overlay.MaxEgressIPs)
	}

	for _, a := range e.Addresses {
		if !hasFamily(n, a.Is4()) {
			return d.errorf("address", "network %s has no subnet in the family of %s; use an %s address", n.Name, a, n.Families()[0])
		}
	}
	if e.Node != "" {
		return p.checkNode(d.table, "node", e.Node)
	}
	return nil
}

func (p *planner) createEgressIP(e egressIP) {
	e.Owner = p.owner
	p.schedule(egressKind.change(Create, e.Name, egressKind.diff(egressIP{}, e),
		requests(errManagersOnly, overlay.Step{CreateEgressIP: &e})))
}

// remainingEgressIPs returns the egress IPs that pruning would not remove.
func (p *planner) remainingEgressIPs() (all []egressIP) {
	for _, name := range sortedKeys(p.egressIPs) {
		all = append(all, p.egressIPs[name].value)
	}
	for _, name := range sortedKeys(p.current.egressIPs) {
		if e := p.current.egressIPs[name]; e.Owner != p.owner && !p.egressIPs.has(name) {
			all = append(all, e)
		}
	}
	return all
}

func (p *planner) pruneEgressIPs() {
	for _, name := range sortedKeys(p.current.egressIPs) {
		if p.current.egressIPs[name].Owner == p.owner && !p.egressIPs.has(name) {
			p.scheduleRemoval(egressKind.change(Remove, name, nil, requests(errManagersOnly, overlay.Step{Ref: name, RemoveEgressIP: true})))
		}
	}
}

func (p *planner) pruneAddresses() {
	isImplied := map[string]bool{} // by a declared egress IP
	usedBy := map[string]string{}
	for _, e := range p.remainingEgressIPs() {
		for _, a := range floatingIPsOf(e) {
			isImplied[a] = isImplied[a] || p.egressIPs.has(e.Name)
			usedBy[a] = e.Name
		}
	}

	for _, name := range sortedKeys(p.current.addresses) {
		if p.current.addresses[name].Owner != p.owner || p.addresses.has(name) || isImplied[name] {
			continue
		}

		c := addressKind.change(Remove, name, nil, requests(errManagersOnly, overlay.Step{Ref: name, RemoveAddress: true}))
		if user := usedBy[name]; user != "" {
			p.refuseRemoval(c, fmt.Sprintf("egress IP %s uses it; run `heddle egress rm %[1]s` first", user))
			continue
		}
		p.scheduleRemoval(c)
	}
}
