package zone

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/composelabel"
)

// Conflict is a name that means different workloads in two networks of a container.
type Conflict struct {
	Name          string
	Winner, Loser string // networks; a bridge of Podman is given as its subnet
	Merged        bool   // the container gets the addresses from both, and Winner is heddle's network
}

// BridgeNames holds the lower-case names in each of Docker's networks. A network that is absent may
// have any name.
type BridgeNames map[string]map[string]bool

// Conflicts returns the names that are ambiguous for the container.
func (c Container) Conflicts(listed BridgeNames) (all []Conflict) {
	var bridges []netip.Prefix
	for _, prefixes := range c.Interfaces {
		if c.isBridge(prefixes) {
			bridges = append(bridges, prefixes[0])
			c = c.withOrder(prefixes[0].Addr())
		}
	}
	if len(bridges)+len(c.zones) < 2 {
		return nil
	}
	c = c.withOrder()

	for _, name := range c.allNames() {
		first := c.find(name)
		if len(first.ips) == 0 || first.isPublic {
			continue
		}
		for _, z := range c.zonesWithName(name) {
			if z != first.zone && !first.sharesHolder(match{zone: z, name: name}) {
				all = append(all, Conflict{Name: name, Winner: first.zone.Name, Loser: z.Name})
			}
		}
		for _, own := range bridges {
			if conflict, found := c.conflictWithBridge(own, name, first, listed); found {
				all = append(all, conflict)
			}
		}
	}
	return all
}

// conflictWithBridge compares m with the holders of name on the bridge where the container has own.
func (c Container) conflictWithBridge(own netip.Prefix, name string, m match, listed BridgeNames) (_ Conflict, found bool) {
	bridge, _ := c.engine.Find(own.Addr())
	names, isListed := listed[bridge.Name]

	var neighbors []netip.Addr
	switch {
	case c.Podman:
		neighbors = slices.DeleteFunc(c.neighbors(name), func(ip netip.Addr) bool { return !own.Contains(ip) })
	case bridge.Name != "" && (names[name] || !isListed):
		neighbors = c.neighbors(name + "." + bridge.Name)
	}
	if len(neighbors) == 0 || c.meansOnlyReplicas(neighbors, m) || meansOwnComposeService(bridge.Name, m) {
		return Conflict{}, false
	}

	switch {
	case c.Podman:
		return Conflict{Name: name, Winner: m.zone.Name, Loser: own.Masked().String(), Merged: true}, true
	case c.precedes(own.Addr(), name, m):
		return Conflict{Name: name, Winner: bridge.Name, Loser: m.zone.Name}, true
	}
	return Conflict{Name: name, Winner: m.zone.Name, Loser: bridge.Name}, true
}

// meansOnlyReplicas reports whether m has nothing but the neighbors on a bridge, and their replicas.
func (c Container) meansOnlyReplicas(neighbors []netip.Addr, m match) bool {
	expected, areReplicas := c.replicas(neighbors, m)
	if !areReplicas {
		return false
	}

	bridge, _ := c.engine.Find(c.ownAddrNear(neighbors[0]))
	for _, ip := range neighbors {
		expected = slices.Concat(expected, c.twinOf(ip, bridge, m.zone))
	}
	return !slices.ContainsFunc(m.ips, func(ip netip.Addr) bool { return !slices.Contains(expected, ip) })
}

// meansOwnComposeService reports whether m is the name of a Compose service, or of one of its containers, in
// the project of a bridge, and has nothing but containers of that service. The one on the bridge may not be
// in m's network yet.
func meansOwnComposeService(bridge string, m match) (isOwn bool) {
	if m.zone.service(m.name) != nil {
		return false
	}
	for r := range m.zone.recordsNamed(m.name) {
		project, service := r.Labels[composelabel.Project], strings.ToLower(r.Labels[composelabel.Service])
		isGivenByCompose := m.name == service || strings.HasPrefix(m.name, project+"-"+service+"-")
		if isOwn = project != "" && strings.HasPrefix(bridge, project+"_") && isGivenByCompose; !isOwn {
			break
		}
	}
	return isOwn
}

// sharesHolder reports whether any workload is behind both names.
func (m match) sharesHolder(other match) bool {
	ours := map[holder]bool{}
	for _, h := range m.holders() {
		ours[h] = true
	}
	for _, h := range other.holders() {
		if ours[h] {
			return true
		}
	}
	return false
}

// allNames returns the sorted names of the workloads and services in the client's networks.
func (c *Client) allNames() []string {
	names := map[string]bool{}
	for _, z := range c.zones {
		for name := range z.serviceByName {
			names[name] = true
		}
		for r := range c.table.Members(z.ID) {
			names[strings.ToLower(r.Workload)] = true
			for _, alias := range r.Names {
				names[strings.ToLower(alias)] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(names))
}
