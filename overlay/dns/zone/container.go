package zone

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/observed"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// EngineResolver has the names that a container engine itself resolves for one container. They are
// only those of this host.
type EngineResolver interface {
	Addrs(name string) []netip.Addr
	// Name returns "" for an unknown address. Docker's names have the form CONTAINER.NETWORK.
	Name(netip.Addr) string
}

// Container is a client that may also be in networks of its engine's own drivers, called bridges
// here (decision 102).
type Container struct {
	*Client
	Interfaces [][]netip.Prefix // the addresses of each interface that has any
	Resolver   EngineResolver
	Podman     bool // the engine merges the answers of all networks, whereas Docker takes the first
}

// HasBridge reports whether the container has an interface that is not heddle's.
func (c Container) HasBridge() bool { return slices.ContainsFunc(c.Interfaces, c.isBridge) }

func (c Container) isBridge(prefixes []netip.Prefix) bool {
	return !slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return c.zoneWith(p.Addr()) != nil })
}

// interfaceNear returns the addresses of the interface in whose subnet ip is, and the one in that subnet.
func (c Container) interfaceNear(ip netip.Addr) ([]netip.Prefix, netip.Addr) {
	for _, prefixes := range c.Interfaces {
		for _, p := range prefixes {
			if p.Contains(ip) {
				return prefixes, p.Addr()
			}
		}
	}
	return nil, netip.Addr{}
}

func (c Container) ownAddrNear(ip netip.Addr) netip.Addr {
	_, own := c.interfaceNear(ip)
	return own
}

// IsOnBridge reports whether ip is in a subnet of one of the container's bridges.
func (c Container) IsOnBridge(ip netip.Addr) bool {
	prefixes, _ := c.interfaceNear(ip)
	return prefixes != nil && c.isBridge(prefixes)
}

// neighbors returns the engine's answer for name, if that is from a bridge.
func (c Container) neighbors(name string) []netip.Addr {
	if !c.HasBridge() {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(c.Resolver.Addrs(name)), func(ip netip.Addr) bool { return !c.IsOnBridge(ip) })
}

// Resolve returns the addresses that name would have if the engine knew the workloads of all hosts. All
// address families follow one decision.
func (c Container) Resolve(name string) []netip.Addr {
	if m := c.find(name); m.isPublic && m.isService() {
		return m.ips
	}

	neighbors, awaitsAlias := c.neighbors(name), c.AwaitsAlias(name)
	if c.AwaitsOrder(name) {
		c = c.withOrder()
	}
	ours := c.find(name)
	if awaitsAlias && ours.known && !ours.isService() && overlap(c.Resolver.Addrs(name), c.addrsIn(ours.zone)) {
		ours.ips = c.includingSelf(ours.zone, ours.name, ours.ips)
	}
	if len(neighbors) == 0 {
		return ours.ips
	}
	if len(ours.ips) == 0 && ours.isService() {
		if _, areExcluded := c.replicas(neighbors, ours); areExcluded {
			return nil
		}
	}
	if len(ours.ips) == 0 || ours.isPublic { // an exact name precedes a workload's wildcard
		return neighbors
	}

	own := c.ownAddrNear(neighbors[0])
	c = c.withOrder(own)
	if !c.Podman && !c.precedes(own, name, ours) {
		return ours.ips
	}

	replicas, areReplicas := c.replicas(neighbors, ours)
	switch {
	case c.Podman && areReplicas:
		return ours.ips
	case c.Podman:
		return append(neighbors, ours.ips...)
	case len(replicas) > 0:
		return replicas
	}
	return c.withoutDrained(neighbors, ours)
}

// withoutDrained removes the bridge addresses of drained replicas, if another of the neighbors serves. The
// container keeps its own, as in includingSelf.
func (c Container) withoutDrained(neighbors []netip.Addr, m match) []netip.Addr {
	var kept []netip.Addr
	anyServes := false
	for _, ip := range neighbors {
		isOwn := c.ownAddrNear(ip) == ip
		if isOwn && c.isStandby(m.zone, m.name) {
			continue
		}

		r := c.recordOfNeighbor(ip, m)
		isDrained := r != nil && health.Parse(r.Health).Drained
		anyServes = anyServes || r == nil || c.nameRank(m.zone, r).Serves()
		if !isDrained || isOwn {
			kept = append(kept, ip)
		}
	}
	if !anyServes {
		return neighbors
	}
	return kept
}

// recordOfNeighbor returns the record under which the container at a bridge address has m's name, or nil.
func (c Container) recordOfNeighbor(ip netip.Addr, m match) *overlay.Record {
	other := c.table.byObserved[ip]
	if other == nil {
		return nil
	}
	for r := range m.zone.recordsNamed(m.name) {
		if r.Owner == c.table.self && overlap(r.IPs, other.addrsIn(m.zone)) {
			return r
		}
	}
	return nil
}

// precedes reports whether Docker finds name in the bridge that has the address own before it comes to m.
func (c Container) precedes(own netip.Addr, name string, m match) bool {
	bridge, bridgePosition := c.engine.Find(own)
	network, position := c.engine.Find(c.addrsIn(m.zone)...)
	if isLink := bridge.Links[name] != ""; isLink != (network.Links[name] != "") {
		return isLink
	}
	return bridgePosition <= position
}

// replicas reports whether the neighbors on a bridge also hold the name in m's network. If the name means
// more there, namely a service or replicas on other hosts, it returns those addresses.
func (c Container) replicas(neighbors []netip.Addr, m match) (wider []netip.Addr, areReplicas bool) {
	bridge, _ := c.engine.Find(c.ownAddrNear(neighbors[0]))
	holders := m.holders()

	var twins []netip.Addr // the neighbors' addresses in m's network
	for _, ip := range neighbors {
		addrs := c.twinOf(ip, bridge, m.zone)
		if len(addrs) == 0 || holders[addrs[0]] == (holder{}) && !c.awaitsName(addrs[0], m) {
			return nil, false
		}
		twins = append(twins, addrs...)
	}
	if m.zone.service(m.name) != nil {
		return m.ips, true
	}

	var best answer
	hasPeers := false
	for r := range m.zone.recordsNamed(m.name) {
		isPeer := r.Owner != c.table.self && c.isInProjectOf(r, twins[0], bridge, m.zone)
		if isPeer || overlap(twins, r.IPs) {
			best.add(c.nameRank(m.zone, r), r.IPs)
		}
		hasPeers = hasPeers || isPeer
	}
	if !hasPeers {
		return nil, true
	}
	if overlap(twins, c.addrsIn(m.zone)) {
		return c.includingSelf(m.zone, m.name, best.ips), true
	}
	return best.ips, true
}

// twinOf returns the addresses in z of the container that has ip on a bridge.
func (c Container) twinOf(ip netip.Addr, bridge observed.EngineNetwork, z *Zone) []netip.Addr {
	if other := c.table.byObserved[ip]; other != nil {
		return other.addrsIn(z)
	}
	network, _ := c.engine.Find(c.addrsIn(z)...)
	if network.Name == "" {
		return nil
	}

	// It may have started so recently that only the engine knows.
	container, found := strings.CutSuffix(c.Resolver.Name(ip), "."+bridge.Name)
	if !found {
		return nil
	}
	return c.Resolver.Addrs(container + "." + network.Name)
}

// awaitsName reports whether Docker has given m's name to the container at ip, which it has not yet
// described to heddle.
func (c Container) awaitsName(ip netip.Addr, m match) bool {
	if other := c.table.Client(m.zone.ID, ip); other != nil && other.isReported() {
		return false
	}
	network, _ := c.engine.Find(c.addrsIn(m.zone)...)
	return network.Name != "" && slices.Contains(c.Resolver.Addrs(m.name+"."+network.Name), ip)
}

// isInProjectOf reports whether r may be a replica of the local container at twin. Unrelated Compose
// projects often use the same service names.
func (c Container) isInProjectOf(r *overlay.Record, twin netip.Addr, bridge observed.EngineNetwork, z *Zone) bool {
	project := r.Labels[composelabel.Project]
	if project == "" {
		return true
	}

	local := c.table.Client(z.ID, twin)
	if local == nil || !local.isReported() { // its labels are unknown, but Compose names networks PROJECT_NAME
		return strings.HasPrefix(bridge.Name, project+"_")
	}
	return !slices.ContainsFunc(local.Endpoints, func(e Endpoint) bool {
		return e.Labels[composelabel.Project] != "" && e.Labels[composelabel.Project] != project
	})
}

// holder identifies a workload across networks.
type holder struct {
	node     overlay.NodeID
	workload string
}

// holders returns the workloads behind the name, whatever their health, by address.
func (m match) holders() map[netip.Addr]holder {
	all := map[netip.Addr]holder{}
	if s := m.zone.service(m.name); s != nil {
		for _, b := range s.Backends {
			for _, ip := range b.IPs {
				all[ip] = holder{node: b.Node, workload: b.Workload}
			}
		}
		return all
	}

	for r := range m.zone.recordsNamed(m.name) {
		for _, ip := range r.IPs {
			all[ip] = holder{node: r.Owner, workload: r.Workload}
		}
	}
	return all
}

func overlap(a, b []netip.Addr) bool {
	return slices.ContainsFunc(a, func(ip netip.Addr) bool { return slices.Contains(b, ip) })
}

// indexObserved indexes a client by the addresses that it was seen to have, including those on bridges.
func (t *Table) indexObserved(c *Client, w observed.Workload) {
	for _, n := range w.Engine.Networks {
		for _, ip := range n.Addrs {
			t.byObserved[ip] = c
		}
	}
	for _, i := range w.Kernel.Interfaces {
		for _, p := range i.Prefixes {
			if !i.Heddle && t.byObserved[p.Addr()] == nil {
				t.byObserved[p.Addr()] = c
			}
		}
	}
}

// IsPodman reports whether the client is a container that Podman has attached through netavark.
func (c *Client) IsPodman() bool {
	return slices.ContainsFunc(c.Endpoints, func(e Endpoint) bool { return e.Podman })
}
