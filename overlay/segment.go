package overlay

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
)

// HostLinks maps the names of a host's interfaces to their addresses.
type HostLinks map[string][]netip.Prefix

// Has reports whether any of the interfaces has the address.
func (l HostLinks) Has(a netip.Addr) bool {
	for _, addrs := range l {
		if slices.ContainsFunc(addrs, func(p netip.Prefix) bool { return p.Addr() == a }) {
			return true
		}
	}
	return false
}

// On adapts the spec to its parent interface on a host. It checks that the parent exists and that
// the spec has a subnet for each of the parent's address families that it uses, and reserves the
// host's own addresses.
func (s NetworkSpec) On(links HostLinks) (NetworkSpec, error) {
	parent := s.Parent()
	if parent == "" {
		return s, nil
	}
	addrs, exists := links[parent]
	if base, _, vlan := s.VLAN(); !exists && vlan {
		_, exists = links[base]
	}
	if !exists || parent == "lo" {
		names := slices.DeleteFunc(slices.Sorted(maps.Keys(links)),
			func(n string) bool { return n == "lo" })
		if i := strings.LastIndexByte(parent, '.'); i > 0 && slices.Contains(names, parent[:i]) {
			return s, Errorf(Invalid,
				"invalid -o parent=%s: not an interface on this host or a VLAN of %s; VLANs are named %s.1 to %s.%d", parent, parent[:i], parent[:i], parent[:i],
				maxVLAN)
		}
		return s, Errorf(NotFound, "parent interface %s for network %q not found on this host; use -o parent= with %s", parent, s.Name, joinWords(names, "or"))
	}
	if s.IsReachedByRoutes() || s.HasRemoteIPAM() { // an IPAM plugin knows the segment itself
		return s, nil
	}
	s.Subnets = slices.Clone(s.Subnets)
	for i, a := range addrs {
		v4 := a.Addr().Is4()
		if a.Addr().IsLinkLocalUnicast() || !v4 && !s.IPv6 || v4 && !s.IPv4 {
			continue
		}
		if !slices.ContainsFunc(s.Subnets, func(n Subnet) bool {
			return n.Prefix.Addr().Is4() == v4
		}) {
			return s, Errorf(Invalid,
				"network %q needs the subnet and router of the segment on %s; add --subnet %s --gateway ROUTER, and an --ip-range that nothing else allocates from", s.Name, parent, a.Masked())
		}
		for j, n := range s.Subnets {
			if usable(n.Prefix, a.Addr()) && n.Gateway != a.Addr() {
				s.Subnets[j].Aux = maps.Clone(n.Aux)
				if s.Subnets[j].Aux == nil {
					s.Subnets[j].Aux = map[string]netip.Addr{}
				}
				s.Subnets[j].Aux[fmt.Sprintf("this-host-%d", i+1)] = a.Addr()
			}
		}
	}
	return s, nil
}

// Moved returns the spec of a node-local network with its parent replaced by the one in to. It
// returns s unchanged unless s has a parent and to has only a default entry.
func (s NetworkSpec) Moved(to Parents) NetworkSpec {
	if link := to[OtherNodes]; len(to) == 1 && link != "" && s.IsOnHostSegment() &&
		s.Parent() != "" {
		s.Options = maps.Clone(s.Options)
		s.Options["parent"] = link
	}
	return s
}

// Ways returns the `ip route` commands that the site's router needs to reach the workloads behind
// this host.
func (s NetworkSpec) Ways(links HostLinks) (all []string) {
	if !s.IsReachedByRoutes() || s.Parent() == "" {
		return nil
	}
	for _, n := range s.Subnets {
		via := "AN ADDRESS OF " + s.Parent()
		for _, a := range links[s.Parent()] {
			if a.Addr().Is4() == n.Prefix.Addr().Is4() && !a.Addr().IsLinkLocalUnicast() {
				via = a.Addr().String()
				break
			}
		}
		all = append(all, fmt.Sprintf("ip route add %s via %s", n.Prefix, via))
	}
	return all
}
