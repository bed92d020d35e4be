package overlay

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
)

// HostLinks are a host's links, by name, with their addresses.
type HostLinks map[string][]netip.Prefix

// Has says whether one of the links has an address.
func (l HostLinks) Has(a netip.Addr) bool {
	for _, addrs := range l {
		if slices.ContainsFunc(addrs, func(p netip.Prefix) bool { return p.Addr() == a }) {
			return true
		}
	}
	return false
}

// On fits a network to the host's link that it is to stand on: that must be there, the subnet be
// the one that is there, and no workload get the host's own address.
func (s NetworkSpec) On(links HostLinks) (NetworkSpec, error) {
	parent := s.Parent()
	if parent == "" {
		return s, nil
	}
	addrs, there := links[parent]
	if base, _, vlan := s.VLAN(); !there && vlan {
		_, there = links[base]
	}
	if !there || parent == "lo" {
		names := slices.DeleteFunc(slices.Sorted(maps.Keys(links)),
			func(n string) bool { return n == "lo" })
		if i := strings.LastIndexByte(parent, '.'); i > 0 && slices.Contains(names, parent[:i]) {
			return s, Errorf(Invalid,
				"-o parent=%s is neither a link of this host nor a VLAN of %s; those are written %s.1 to %s.%d", parent, parent[:i], parent[:i], parent[:i],
				maxVLAN)
		}
		return s, Errorf(NotFound, "this host has no link %s that network %q could stand on; use -o parent= with %s", parent, s.Name, list(names, "or"))
	}
	if s.IsReachedByRoutes() || s.HasRemoteIPAM() { // an IPAM driver knows the segment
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
				"network %q is on the segment of %s, whose subnet and router it needs; add --subnet %s --gateway ROUTER, and --ip-range with a part of it that nobody else gives out", s.Name, parent, a.Masked())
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

// Moved is a network of one node on another link of it, where an update names one and
// it stood on one.
func (s NetworkSpec) Moved(to Parents) NetworkSpec {
	if link := to[OtherNodes]; len(to) == 1 && link != "" && s.IsOnHostSegment() &&
		s.Parent() != "" {
		s.Options = maps.Clone(s.Options)
		s.Options["parent"] = link
	}
	return s
}

// Ways are the routes that the site's router needs to reach workloads behind this host, as its
// administrator types them.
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
