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
			all = append(all, exit{&c.Endpoints[i], z})
		}
	}
	return all
}

func (e exit) party(ip netip.Addr) policy.Party {
	return policy.Party{Kind: policy.Workload, Tags: e.Tags, Addr: ip}
}

// mayResolve reports whether the rules allow a lookup from any of the endpoint's addresses.
func (e exit) mayResolve(name string) bool {
	return slices.ContainsFunc(e.IPs, func(ip netip.Addr) bool { return policy.MayResolve(e.zone.Policy, e.party(ip), name) })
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
	if c := v.Client(id, ip); c != nil {
		for _, e := range c.Endpoints {
			if e.Network == id {
				return n.clients[e.ID]
			}
		}
	}
	return nil
}

// Admit implements dns.Gate. A name is refused only if each of the client's networks with egress
// refuses it.
func (m *Monitor) Admit(c *zone.Client, name string) dns.Admission {
	all := exits(c)
	allowed := len(all) == 0 || slices.ContainsFunc(all, func(e exit) bool {
		if !e.zone.Policy.Enforced() || e.mayResolve(name) {
			return true
		}
		n := m.network(e.Network)
		n.mu.Lock()
		origin := n.clients[e.ID].origin(name, time.Now())
		n.mu.Unlock()
		return origin != name && e.mayResolve(origin)
	})
	switch {
	case !allowed:
		return dns.Refuse
	case len(all) == 0 || !all[0].zone.Policy.Enforced() || slices.ContainsFunc(all[0].IPs, func(ip netip.Addr) bool {
		return policy.NamesDNSPort(all[0].zone.Policy, all[0].party(ip))
	}):
		return dns.Forward
	}
	return dns.ForwardFromHost
}

// Refused implements dns.Gate.
func (m *Monitor) Refused(c *zone.Client, name string) {
	for _, e := range exits(c) {
		f, n := e.lookup(m.view.Load(), name, flows.Denied), m.network(e.Network)
		n.mu.Lock()
		n.log.add(f, time.Now())
		n.mu.Unlock()
	}
}

// lookup returns the flow that stands for an endpoint's queries for a name.
func (e exit) lookup(v *view, name string, verdict flows.Verdict) flows.Flow {
	return flows.Flow{
		Network: e.Network, Verdict: verdict, Proto: flows.ProtoLookup, To: flows.Peer{Kind: flows.DNSName, Name: name},
		From: flows.Peer{Kind: policy.Workload, Name: e.Workload, Node: v.cluster().Names[v.Self()], Tags: e.Tags, Addr: e.IPs[0]},
	}
}

// Resolved implements dns.Gate. It opens the answer's addresses for the client.
func (m *Monitor) Resolved(c *zone.Client, name string, a dns.Answer) error {
	for _, e := range exits(c) {
		if e.zone.Policy == nil {
			continue
		}
		if err := m.resolved(e, name, a, time.Now()); err != nil && e.zone.Policy.Enforced() {
			return err
		}
	}
	return nil
}

func (m *Monitor) resolved(e exit, name string, a dns.Answer, now time.Time) error {
	v, n := m.view.Load(), m.network(e.Network)
	v.cluster() // it takes the daemon's locks, so not under n.mu
	n.mu.Lock()
	defer n.mu.Unlock()
	c := n.clients[e.ID]
	if c == nil {
		c = newClient(datapath.MAC(e.NIC.MAC))
		n.clients[e.ID] = c
	}
	grants := e.grants(name)
	if origin := c.origin(name, now); len(grants) == 0 && origin != name {
		name, grants = origin, e.grants(origin)
	}
	// A single label that resolves is usually a container on one of Docker's own networks.
	if !e.zone.Policy.Enforced() && strings.Contains(name, ".") && !e.mayResolve(name) {
		n.log.add(e.lookup(v, name, flows.Audited), now)
	}
	for target, ttl := range a.Aliases {
		c.rememberAlias(name, target, ttl, now)
	}
	var changes []datapath.ResolvedChange
	for ip, ttl := range a.Addrs {
		// A name never opens a node, a workload or a link-local address such as a metadata service.
		if !ip.IsGlobalUnicast() || v.peer(e.zone, ip, overlay.MAC{}).Kind != policy.Outside {
			continue
		}
		changes = append(changes, c.remember(name, ip, ttl, now)...)
		changes = e.open(changes, grants, ip, c.addrs[ip], c.addrs[ip].names[name], now)
	}
	if e.zone.PolicyVersion.Digest != n.opened {
		n.opened = "" // the client's table may be older than the one that Sync used
	}
	return m.change(e.Network, n, changes)
}

// open appends the changes that keep an address open until the given time.
func (e exit) open(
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

// change writes changes to the kernel. If that fails, the next Sync writes all addresses again. The
// caller holds n.mu.
func (m *Monitor) change(id overlay.NetworkID, n *network, changes []datapath.ResolvedChange) error {
	if len(changes) == 0 {
		return nil
	}
	err := m.cfg.Kernel.ChangeResolved(namespaceOf(id), changes)
	if err == nil {
		return nil
	}
	n.opened = ""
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

// reopen forgets the answers of detached endpoints. After a policy change, it opens the addresses
// that workloads may have cached or are still using, because they will not resolve them again.
func (m *Monitor) reopen(v *view, z *zone.Zone, n *network) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	now, attached, changed := time.Now(), map[overlay.EndpointID]bool{}, n.opened != z.PolicyVersion.Digest
	var changes []datapath.ResolvedChange
	for endpoint := range v.LocalIn(z.ID) {
		e, c := exit{endpoint, z}, n.clients[endpoint.ID]
		if attached[e.ID] = true; c == nil || !changed {
			continue
		}
		grants := map[string][]policy.NameGrant{}
		for ip, a := range c.addrs {
			for name, until := range a.names {
				if until = later(until, a.used.Add(minOpen)); !until.After(now) {
					continue
				}
				if _, known := grants[name]; !known {
					grants[name] = e.grants(name)
				}
				changes = e.open(changes, grants[name], ip, a, until, now)
			}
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
	n.opened = z.PolicyVersion.Digest
	return m.change(z.ID, n, changes)
}
