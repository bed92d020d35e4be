//go:build linux

package monitor

import (
	"errors"
	"io/fs"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/policy"
)

// exit is an endpoint through which a workload can reach the outside.
type exit struct {
	*zone.Endpoint
	zone *zone.Zone
}

// exits returns a client's endpoints in networks that are not internal, in default route order.
func exits(c *zone.Client) (all []exit) {
	for i, e := range c.Endpoints {
		j := slices.IndexFunc(c.Zones(), func(z *zone.Zone) bool { return z.ID == e.Network })
		if z := c.Zones()[j]; !z.Internal && len(e.IPs) > 0 {
			all = append(all, exit{Endpoint: &c.Endpoints[i], zone: z})
		}
	}
	return all
}

func (e exit) party(ip netip.Addr) policy.Party {
	return policy.Party{Kind: policy.Workload, Tags: e.Tags, IgnoredTags: e.IgnoredTags, Addr: ip}
}

// mayResolve reports whether the rules allow a lookup from any of the endpoint's addresses.
func (e exit) mayResolve(name string) bool {
	return slices.ContainsFunc(e.IPs, func(ip netip.Addr) bool {
		return policy.MayResolve(e.zone.Policy, e.party(ip), name)
	})
}

// namesDNSPort reports whether a rule lets the endpoint use a DNS server of its own choice.
func (e exit) namesDNSPort() bool {
	return slices.ContainsFunc(e.IPs, func(ip netip.Addr) bool {
		return policy.NamesDNSPort(e.zone.Policy, e.party(ip))
	})
}

// grants returns the dns: selectors that match a name for any of the endpoint's addresses.
func (e exit) grants(name string) (all []policy.NameGrant) {
	for _, ip := range e.IPs {
		for _, g := range policy.NameGrants(e.zone.Policy, e.party(ip), name) {
			if !slices.Contains(all, g) {
				all = append(all, g)
			}
		}
	}
	return all
}

// clientAt returns the answers of the local endpoint that has an address, or nil.
func (n *network) clientAt(v *view, id overlay.NetworkID, ip netip.Addr) *client {
	c := v.Client(id, ip)
	if c == nil {
		return nil
	}
	for _, e := range c.Endpoints {
		if e.Network == id {
			return n.clients[e.ID]
		}
	}
	return nil
}

// Admit implements dns.Gate. A name is refused only if each of the client's networks with egress
// refuses it.
func (m *Monitor) Admit(c *zone.Client, name string) dns.Admission {
	all := exits(c)
	if len(all) == 0 {
		return dns.Forward
	}
	if !slices.ContainsFunc(all, func(e exit) bool { return m.admits(e, name) }) {
		return dns.Refuse
	}

	// A chained resolver's queries would leave by the workload's default route, where the policy drops them.
	// The engine's order decides, because a workload could change its routes to choose its own resolver.
	first := slices.IndexFunc(all, func(e exit) bool { return c.Engine().IsFirst(e.IPs...) })
	if first >= 0 && all[first].zone.Policy.Enforced() && !all[first].namesDNSPort() {
		return dns.ForwardFromHost
	}
	return dns.Forward
}

// admits reports whether an endpoint may look up a name, or the name whose CNAME led to it.
func (m *Monitor) admits(e exit, name string) bool {
	if !e.zone.Policy.Enforced() || e.mayResolve(name) {
		return true
	}

	n := m.network(e.Network)
	n.mu.Lock()
	origin := n.clients[e.ID].origin(name, time.Now())
	n.mu.Unlock()
	return origin != name && e.mayResolve(origin)
}

// Refused implements dns.Gate.
func (m *Monitor) Refused(c *zone.Client, name string) {
	for _, e := range exits(c) {
		f := e.lookupFlow(m.view.Load(), name, flows.Denied)
		n := m.network(e.Network)
		n.mu.Lock()
		n.log.add(f, time.Now())
		n.mu.Unlock()
	}
}

// lookupFlow returns the flow that stands for an endpoint's queries for a name.
func (e exit) lookupFlow(v *view, name string, verdict flows.Verdict) flows.Flow {
	node := v.cluster().Names[v.Self()]
	return flows.Flow{
		Network: e.Network,
		Verdict: verdict,
		From:    flows.Peer{Kind: policy.Workload, Name: e.Workload, Node: node, Tags: e.Tags, IgnoredTags: e.IgnoredTags, Addr: e.IPs[0]},
		To:      flows.Peer{Kind: flows.DNSName, Name: name},
		Proto:   flows.ProtoLookup,
	}
}

// Resolved implements dns.Gate. It opens the answer's addresses for the client.
func (m *Monitor) Resolved(c *zone.Client, name string, answer dns.Answer) error {
	for _, e := range exits(c) {
		if e.zone.Policy == nil {
			continue
		}
		if err := m.openAnswer(e, name, answer, time.Now()); err != nil && e.zone.Policy.Enforced() {
			return err
		}
	}
	return nil
}

// openAnswer records an answer that one endpoint has received, and opens the addresses that its rules
// allow.
func (m *Monitor) openAnswer(e exit, name string, answer dns.Answer, now time.Time) error {
	v := m.view.Load()
	n := m.network(e.Network)
	v.cluster() // the first call takes the daemon's locks, so it must not be under n.mu

	n.mu.Lock()
	defer n.mu.Unlock()
	c := n.clients[e.ID]
	if c == nil {
		c = newClient(datapath.MAC(e.NIC.MAC))
		c.openedFor = e.Tags
		n.clients[e.ID] = c
	}

	// A CNAME target without a rule of its own counts as the name that led to it.
	grants := e.grants(name)
	if origin := c.origin(name, now); len(grants) == 0 && origin != name {
		name = origin
		grants = e.grants(origin)
	}

	// A single label that resolves is usually a container on one of Docker's own networks.
	if !e.zone.Policy.Enforced() && strings.Contains(name, ".") && !e.mayResolve(name) {
		n.log.add(e.lookupFlow(v, name, flows.Audited), now)
	}
	for target, ttl := range answer.Aliases {
		c.rememberAlias(name, target, ttl, now)
	}

	var changes []datapath.ResolvedChange
	for ip, ttl := range answer.Addrs {
		// A name never opens a node, a workload or a link-local address such as a metadata service.
		if !ip.IsGlobalUnicast() || v.peer(e.zone, ip, overlay.MAC{}).Kind != policy.Outside {
			continue
		}
		changes = append(changes, c.remember(name, ip, ttl, now)...)
		a := c.addrs[ip]
		changes = e.appendOpen(changes, grants, ip, a, a.names[name], now)
	}

	if e.zone.PolicyVersion.Digest != n.openedFor {
		n.openedFor = "" // the client's table may be older than the one that Sync used
	}
	return m.writeChanges(e.Network, n, changes)
}

// appendOpen appends the changes that keep an address open until the given time.
func (e exit) appendOpen(
	changes []datapath.ResolvedChange, grants []policy.NameGrant, ip netip.Addr, a *address, until, now time.Time,
) []datapath.ResolvedChange {
	for _, g := range grants {
		if g.Covers(ip) {
			key := datapath.ResolvedKey{Client: datapath.MAC(e.NIC.MAC), Addr: ip, Name: nameID(g)}
			changes = append(changes, a.keepOpen(key, until, now))
		}
	}
	return changes
}

func nameID(g policy.NameGrant) uint32 {
	if g.Private {
		return datapath.NameID(g.Pattern + datapath.PrivateSuffix)
	}
	return datapath.NameID(g.Pattern)
}

// writeChanges writes changes to the kernel. If that fails, the next Sync writes all addresses again. The
// caller holds n.mu.
func (m *Monitor) writeChanges(id overlay.NetworkID, n *network, changes []datapath.ResolvedChange) error {
	if len(changes) == 0 {
		return nil
	}
	err := m.cfg.Kernel.ChangeResolved(namespaceOf(id), changes)
	if err == nil {
		return nil
	}

	n.openedFor = ""
	for _, c := range n.clients {
		for _, a := range c.addrs {
			for id := range a.open {
				a.open[id] = time.Time{}
			}
		}
	}

	if errors.Is(err, fs.ErrNotExist) || datapath.FaultOf(err) == datapath.NoNamespace {
		return nil // the policy is not installed yet, so nothing is dropped
	}
	return err
}

// reopen forgets the answers of detached endpoints. After a change of the policy or of tags, it opens
// the addresses that workloads may have cached or are still using, because they will not resolve
// them again.
func (m *Monitor) reopen(v *view, z *zone.Zone, n *network) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	now := time.Now()
	policyChanged := n.openedFor != z.PolicyVersion.Digest

	var changes []datapath.ResolvedChange
	attached := map[overlay.EndpointID]bool{}
	for endpoint := range v.LocalIn(z.ID) {
		attached[endpoint.ID] = true
		if c := n.clients[endpoint.ID]; c != nil && (policyChanged || !slices.Equal(c.openedFor, endpoint.Tags)) {
			c.openedFor = endpoint.Tags
			changes = exit{Endpoint: endpoint, zone: z}.appendReopen(changes, c, now)
		}
	}

	for id, c := range n.clients {
		if attached[id] {
			continue
		}
		for ip := range c.addrs { // the next endpoint may have the same MAC
			changes = append(changes, c.forget(ip)...)
		}
		delete(n.clients, id)
	}

	n.openedFor = z.PolicyVersion.Digest
	return m.writeChanges(z.ID, n, changes)
}

// appendReopen appends the changes that open the addresses whose answers are still valid, or that the
// client has recently used.
func (e exit) appendReopen(changes []datapath.ResolvedChange, c *client, now time.Time) []datapath.ResolvedChange {
	grants := map[string][]policy.NameGrant{} // cached by name
	for ip, a := range c.addrs {
		for name, expires := range a.names {
			until := later(expires, a.lastPacket.Add(minOpen))
			if !until.After(now) {
				continue
			}

			if _, cached := grants[name]; !cached {
				grants[name] = e.grants(name)
			}
			changes = e.appendOpen(changes, grants[name], ip, a, until, now)
		}
	}
	return changes
}
