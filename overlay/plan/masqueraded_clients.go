package plan

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
)

// clientFilters returns the filters for those published ports of a network on which its policy would admit a
// masqueraded client although it denies some real addresses. See datapath.MasqueradedClients.
func clientFilters(policy *datapath.Policy, part *part) (all []datapath.ClientFilter) {
	mayAdmitHost := func(r datapath.PolicyRule) bool {
		inner := uplinkInner(part.network)
		return needsFilter(r.From, inner[0]) || needsFilter(r.From, inner[1])
	}
	if policy.Audit || !slices.ContainsFunc(policy.Rules, mayAdmitHost) {
		return nil
	}
	ports := uplinkPorts(&part.config, policy.NS)
	if len(ports) == 0 {
		return nil
	}

	members := map[netip.Addr]*datapath.PolicyMember{}
	for m := range policy.AllMembers() {
		for _, a := range m.Addrs {
			if members[a] == nil {
				members[a] = m
			}
		}
	}

	for _, port := range ports {
		var filters []datapath.ClientFilter
		for _, b := range port.To {
			rules := rulesTo(policy.Rules, b.At.Addr(), members[b.At.Addr()])
			for _, f := range backendFilters(rules, port, b.At.Port()) {
				if !slices.ContainsFunc(filters, f.Equal) {
					filters = append(filters, f)
				}
			}
		}
		all = append(all, filters...)
	}
	return all
}

// uplinkPorts returns the ports that a network's namespace forwards. A backend without an address
// stands for those on unknown nodes.
func uplinkPorts(c *datapath.Config, ns datapath.NS) []datapath.PortForward {
	published, _ := datapath.TableIn[datapath.PublishedPorts](c, ns)
	ports := slices.Concat(published.Workloads.Ports, published.Services.Ports)
	for _, n := range c.Incomplete {
		for _, p := range n.Ports {
			p.Inner.To = []datapath.Backend{{At: netip.AddrPortFrom(netip.Addr{}, p.Target)}}
			ports = append(ports, p.Inner)
		}
	}
	return ports
}

// rulesTo returns the rules that lead to a backend. If its member is unknown, any of them may.
func rulesTo(rules []datapath.PolicyRule, backend netip.Addr, member *datapath.PolicyMember) []datapath.PolicyRule {
	selects := func(s datapath.Selector) bool {
		switch s.Kind {
		case datapath.SelectTag:
			return member == nil || slices.Contains(member.Tags, s.Name)
		case datapath.SelectPrefix:
			return member == nil || hasAddr(s, backend)
		}
		return s.Kind == datapath.SelectMember
	}
	return slices.DeleteFunc(slices.Clone(rules), func(r datapath.PolicyRule) bool { return !slices.ContainsFunc(r.To, selects) })
}

// backendFilters returns a filter for each part of a port range that needs one. target is the backend's first port.
func backendFilters(rules []datapath.PolicyRule, port datapath.PortForward, target uint16) (all []datapath.ClientFilter) {
	end := int(target) + max(1, int(port.Count))
	for first := int(target); first < end; {
		from, next := clientsOf(rules, policyProtocols[port.Proto], first, end)
		if needsFilter(from, port.At) {
			at := netip.AddrPortFrom(port.At, port.Port+uint16(first)-target)
			all = append(all, datapath.ClientFilter{Proto: port.Proto, At: at, Count: uint16(next - first), From: from})
		}
		first = next
	}
	return all
}

// clientsOf returns the selectors of the addresses that may connect to a port, and the next port, up to
// end, for which they may differ.
func clientsOf(rules []datapath.PolicyRule, proto uint8, port, end int) (from []datapath.Selector, next int) {
	next = end
	for _, r := range rules {
		for _, p := range r.Ports {
			switch {
			case p.Proto != 0 && p.Proto != proto:
			case p.Last == 0:
				from = append(from, r.From...)
			case port < int(p.First):
				next = min(next, int(p.First))
			case port <= int(p.Last):
				from, next = append(from, r.From...), min(next, int(p.Last)+1)
			}
		}
	}

	isWorkload := func(s datapath.Selector) bool { return s.Kind == datapath.SelectTag || s.Kind == datapath.SelectMember }
	return slices.DeleteFunc(from, isWorkload), next
}

// needsFilter reports whether selectors match the host's end of an uplink, but not every client.
func needsFilter(from []datapath.Selector, inner netip.Addr) bool {
	if slices.Contains(from, datapath.Selector{Kind: datapath.SelectHost}) {
		return !slices.Contains(from, datapath.Selector{Kind: datapath.SelectOutside})
	}
	return slices.ContainsFunc(from, func(s datapath.Selector) bool {
		return s.Kind != datapath.SelectOutsidePrefix && hasAddr(s, inner.Prev())
	})
}

// hasAddr reports whether an address is in a selector's prefix, and in none of its exceptions.
func hasAddr(s datapath.Selector, a netip.Addr) bool {
	return s.Prefix.Contains(a) && !slices.ContainsFunc(s.Except.All(), func(p netip.Prefix) bool { return p.Contains(a) })
}
