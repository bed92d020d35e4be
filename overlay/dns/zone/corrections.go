package zone

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// PodmanDomain is the search domain of Podman's resolver.
const PodmanDomain = "dns.podman"

// Correction says how the answer of a resolver that knows nothing of services must change for a name
// (decision 114).
type Correction struct {
	Name string // in lower case; it may be a wildcard
	// Addrs maps the addresses of the local workloads that may have the name to those that a client should
	// get, or to the zero Addr for none.
	Addrs map[netip.Addr]netip.Addr
	// Exclusive is set if no other address is right, such as the public one of a service's alias.
	Exclusive bool
}

// engineNames holds the names that a container engine may resolve to local workloads.
type engineNames struct {
	workloads map[string][]*Client
	disputed  []string // heddle may omit one of their workloads
}

// Corrections returns the corrections that the client needs without the daemon, sorted by name.
func (c *Client) Corrections() (all []Correction) {
	c.table.engineNamesOnce.Do(c.table.indexEngineNames)
	byName := map[string]Correction{}
	names := slices.Clone(c.table.engineNames.disputed)
	for _, n := range c.engine.Networks {
		names = slices.AppendSeq(names, maps.Keys(n.Links))
	}

	for _, z := range c.zones {
		for _, name := range c.table.engineNames.disputed {
			names = append(names, name+"."+strings.ToLower(z.Name))
		}
		for _, domain := range z.aliasDomains {
			names = append(names, domain)
			if wildcard := "*." + domain; z.hasService(wildcard) {
				byName[wildcard] = Correction{Name: wildcard, Exclusive: true}
				byName[domain] = Correction{Name: domain} // the wildcard does not include it
			}
		}
	}

	for _, name := range names {
		correction, isNeeded := c.correction(name)
		if !isNeeded {
			continue
		}
		byName[name] = correction
		if c.IsPodman() && len(correction.Addrs) > 0 {
			correction.Name += "." + PodmanDomain
			byName[correction.Name] = correction
		}
	}

	for _, name := range slices.Sorted(maps.Keys(byName)) {
		all = append(all, byName[name])
	}
	return all
}

func (c *Client) correction(name string) (_ Correction, isNeeded bool) {
	m := c.find(name)
	if !m.known {
		return Correction{}, false
	}
	workloads := c.table.engineNames.workloads[m.name]
	if overlay.IsWildcard(m.name) {
		workloads = c.table.engineNames.workloads[name]
	}

	selected := m.ips
	if s := m.zone.service(m.name); s != nil {
		selected = backendAddrs(s)
	}
	var substitutes []netip.Addr
	for _, w := range workloads {
		if overlap(w.addrsIn(m.zone), selected) {
			substitutes = append(substitutes, w.addrsIn(m.zone)...)
		}
	}
	substitutes = append(substitutes, slices.SortedFunc(slices.Values(m.ips), netip.Addr.Compare)...)

	correction := Correction{Name: name, Addrs: map[netip.Addr]netip.Addr{}, Exclusive: m.isPublic && m.isService()}
	holders := m.holders()
	for _, w := range workloads {
		own := w.addrsIn(m.zone)
		isReplica := len(own) > 0 && holders[own[0]] != holder{}
		for _, ip := range c.engineAddrsOf(w, isReplica) {
			correction.Addrs[ip] = ip
			if !overlap(own, selected) {
				correction.Addrs[ip], isNeeded = firstInFamilyOf(ip, substitutes), true
			}
		}
	}
	return correction, isNeeded || correction.Exclusive
}

// engineAddrsOf returns the addresses of w that c's engine may answer with. Those on a bridge count only
// for a replica, because any other neighbor keeps its name there.
func (c *Client) engineAddrsOf(w *Client, isReplica bool) (ips []netip.Addr) {
	if !c.IsPodman() { // Podman's resolver does not serve heddle's networks
		for _, z := range c.zones {
			ips = append(ips, w.addrsIn(z)...)
		}
	}
	if !isReplica {
		return ips
	}

	for _, p := range w.Endpoints[0].bridgeAddrs() {
		if p.Addr().IsGlobalUnicast() && slices.ContainsFunc(c.Endpoints[0].bridgeAddrs(), p.Overlaps) {
			ips = append(ips, p.Addr())
		}
	}
	return ips
}

func firstInFamilyOf(ip netip.Addr, all []netip.Addr) netip.Addr {
	for _, other := range all {
		if other.Is4() == ip.Is4() {
			return other
		}
	}
	return netip.Addr{}
}

func (t *Table) indexEngineNames() {
	serviceNames := t.localBackendNames()
	workloads, disputed := map[string][]*Client{}, map[string]bool{}
	for i := range t.local {
		e := &t.local[i]
		w := t.ClientIn(e.Namespace)
		if w == nil || e.Host || e.ManagedNS != "" {
			continue
		}

		names := append([]string{e.Workload}, e.Aliases...)
		if len(e.bridgeAddrs()) > 0 { // its aliases there are unknown
			names = append(names, serviceNames[e.ID]...)
		}
		isAttaching := !e.Published && !overlay.IsDetaching(e.Health)
		isDrained := t.excluded[t.self] || health.Parse(e.Health).Drained
		for _, name := range names {
			name = strings.ToLower(name)
			if overlay.IsWildcard(name) {
				continue
			}
			if !slices.Contains(workloads[name], w) {
				workloads[name] = append(workloads[name], w)
			}
			if !isAttaching && t.disputes(name, w, isDrained) {
				disputed[name] = true
			}
		}
	}
	t.engineNames = engineNames{workloads: workloads, disputed: slices.Collect(maps.Keys(disputed))}
}

// localBackendNames returns the names and aliases of the services of each local backend.
func (t *Table) localBackendNames() map[overlay.EndpointID][]string {
	names := map[overlay.EndpointID][]string{}
	for _, z := range t.zones {
		for _, s := range z.services {
			for _, b := range s.Backends {
				if b.Node == t.self {
					names[b.Endpoint] = append(names[b.Endpoint], s.DNSNames()...)
				}
			}
		}
	}
	return names
}

// disputes reports whether a service or a drain may take a name from a workload in any network.
func (t *Table) disputes(name string, w *Client, isDrained bool) bool {
	for _, z := range t.zones {
		own := w.addrsIn(z)
		switch s := z.service(name); {
		case s != nil:
			if !overlap(own, backendAddrs(s)) {
				return true
			}
		case z.ServiceWithAlias(name) != nil: // by a wildcard
			return true
		case isDrained && len(own) > 0:
			if ips, known := w.workloadAddrs(z, name); known && !overlap(own, ips) {
				return true
			}
		}
	}
	return false
}
