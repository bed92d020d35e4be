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
	if err := s.checkParentExists(links); err != nil {
		return s, err
	}
	if s.IsReachedByRoutes() || s.HasRemoteIPAM() { // an IPAM plugin knows the segment itself
		return s, nil
	}

	s.Subnets = slices.Clone(s.Subnets)
	for i, prefix := range links[parent] {
		addr := prefix.Addr()
		usesFamily := (addr.Is4() && s.IPv4) || (!addr.Is4() && s.IPv6)
		if addr.IsLinkLocalUnicast() || !usesFamily {
			continue
		}

		sameFamily := func(subnet Subnet) bool { return subnet.Prefix.Addr().Is4() == addr.Is4() }
		if !slices.ContainsFunc(s.Subnets, sameFamily) {
			return s, Errorf(Invalid,
				"network %q needs the subnet and router of the segment on %s; add --subnet %s --gateway ROUTER, and an --ip-range that nothing else allocates from",
				s.Name, parent, prefix.Masked())
		}

		for j, subnet := range s.Subnets {
			if isUsableAddr(subnet.Prefix, addr) && subnet.Gateway != addr {
				s.Subnets[j].Aux = cloneMap(subnet.Aux)
				s.Subnets[j].Aux[fmt.Sprintf("this-host-%d", i+1)] = addr
			}
		}
	}
	return s, nil
}

// checkParentExists returns an error unless the parent is one of the links, or a VLAN of one. The
// loopback interface cannot be a parent.
func (s NetworkSpec) checkParentExists(links HostLinks) error {
	parent := s.Parent()
	_, exists := links[parent]
	if base, _, isVLAN := s.VLAN(); !exists && isVLAN {
		_, exists = links[base]
	}
	if exists && parent != "lo" {
		return nil
	}

	names := slices.DeleteFunc(slices.Sorted(maps.Keys(links)), func(name string) bool { return name == "lo" })
	if dot := strings.LastIndexByte(parent, '.'); dot > 0 && slices.Contains(names, parent[:dot]) {
		base := parent[:dot]
		return Errorf(Invalid,
			"invalid -o parent=%s: not an interface on this host or a VLAN of %s; VLANs are named %s.1 to %s.%d",
			parent, base, base, base, maxVLAN)
	}
	return Errorf(NotFound, "parent interface %s for network %q not found on this host; use -o parent= with %s",
		parent, s.Name, joinWords(names, "or"))
}

// Moved returns the spec of a node-local network with its parent replaced by the one in to. It
// returns s unchanged unless s has a parent and to has only a default entry.
func (s NetworkSpec) Moved(to Parents) NetworkSpec {
	link := to[OtherNodes]
	hasOnlyDefault := len(to) == 1 && link != ""
	if hasOnlyDefault && s.IsOnHostSegment() && s.Parent() != "" {
		s.Options = maps.Clone(s.Options)
		s.Options["parent"] = link
	}
	return s
}

// Ways returns the static routes that the site's router needs to reach this host's workloads in an
// ipvlan l3 or l3s network, as one `ip route add` command for each subnet. It returns nil for other
// networks.
func (s NetworkSpec) Ways(links HostLinks) (commands []string) {
	if !s.IsReachedByRoutes() || s.Parent() == "" {
		return nil
	}

	for _, subnet := range s.Subnets {
		via := "AN ADDRESS OF " + s.Parent()
		for _, p := range links[s.Parent()] {
			if p.Addr().Is4() == subnet.Prefix.Addr().Is4() && !p.Addr().IsLinkLocalUnicast() {
				via = p.Addr().String()
				break
			}
		}
		commands = append(commands, fmt.Sprintf("ip route add %s via %s", subnet.Prefix, via))
	}
	return commands
}
