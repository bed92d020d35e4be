package model

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Port is one of the two ports on which every workload, and the outside host, answers.
type Port string

const (
	TCP Port = "80/tcp"
	UDP Port = "90/udp"
)

var ports = []Port{TCP, UDP}

// Route is the way in which a path finds its destination.
type Route string

const (
	Direct    Route = "direct"     // from a workload to another one's address
	VirtualIP Route = "virtual IP" // from a workload to a service
	Published Route = "published"  // from a client to a port of a node
	Outbound  Route = "egress"     // from a workload to Outside
	Lookup    Route = "DNS"        // a workload resolves the name of a workload or service
)

// The external clients of published ports. An allowlist has only the first.
const (
	Customer = "customer"
	Stranger = "stranger"
)

// Path is something that the test tries continually.
type Path struct {
	Route    Route
	From, To string
	Network  string // of a direct path, a virtual IP or a lookup
	Port     Port
	HostPort string // of a published port
}

func (p Path) String() string {
	return strings.Join(strings.Fields(fmt.Sprintf("%s %s -> %s %s %s %s", p.Route, p.From, p.To, p.HostPort, p.Port, p.Network)), " ")
}

// Promise says when a path must work.
type Promise int

const (
	NoPromise  Promise = iota
	Eventually         // once after each change
	Always
)

// Expectation is what must and must not happen on a path.
type Expectation struct {
	Promise Promise
	// Allowed lists those who may receive its packets. If it is empty, the path is denied.
	Allowed []string
	// Source is the gateway whose address its packets must have, or "" for any address.
	Source string
	// Intact has the receivers whose open connections must survive. Each value describes the way
	// to the receiver: a connection may break when it changes.
	Intact map[string]string
	// Avoided has the unreachable backends in spite of which the promise holds.
	Avoided []string
	// Reset has the receivers whose open connections must be reset.
	Reset []string
	// Relayed is set if a fault forces some of its packets through a relay.
	Relayed bool
}

// Equal reports whether two expectations are the same.
func (e Expectation) Equal(o Expectation) bool {
	sameFailover := e.Relayed == o.Relayed && slices.Equal(e.Avoided, o.Avoided) && slices.Equal(e.Reset, o.Reset)
	return sameFailover && e.Promise == o.Promise && e.Source == o.Source && slices.Equal(e.Allowed, o.Allowed) && maps.Equal(e.Intact, o.Intact)
}

// Meet returns what can be expected while the cluster is somewhere between two states.
func (e Expectation) Meet(o Expectation) Expectation {
	if e.Equal(o) {
		return e
	}

	both := Expectation{Intact: map[string]string{}, Relayed: e.Relayed || o.Relayed}
	both.Avoided = slices.DeleteFunc(slices.Clone(e.Avoided), func(backend string) bool { return !slices.Contains(o.Avoided, backend) })
	both.Allowed = slices.Compact(slices.Sorted(slices.Values(slices.Concat(e.Allowed, o.Allowed))))
	if e.Source == o.Source {
		both.Source = e.Source
	}
	for receiver, way := range e.Intact {
		if other, ok := o.Intact[receiver]; ok && other == way {
			both.Intact[receiver] = way
		}
	}

	// No connection fails while a backend that works enters or leaves its service.
	mayFail := slices.ContainsFunc(both.Allowed, func(receiver string) bool {
		_, isIntact := both.Intact[receiver]
		return !isIntact && !slices.Contains(both.Avoided, receiver)
	})
	seeksRelay := o.Relayed && !e.Relayed
	if !mayFail && !seeksRelay && e.Source == o.Source {
		both.Promise = min(e.Promise, o.Promise)
	}
	return both
}

// Expectations has an entry for every path of a cluster.
type Expectations map[Path]Expectation

// Meet returns the paths that both states have, and what holds in between.
func (all Expectations) Meet(other Expectations) Expectations {
	both := Expectations{}
	for path, e := range all {
		if o, ok := other[path]; ok {
			both[path] = e.Meet(o)
		}
	}
	return both
}

// Expectations returns what must hold once the cluster has settled in this state.
func (c *Cluster) Expectations() Expectations {
	all := c.expectIfInformed()
	if c.beforeFault == nil {
		return all
	}

	// An impaired node has missed the changes since the fault began.
	outdated := c.beforeFault.clone()
	outdated.Hosts = c.Hosts
	missed := outdated.expectIfInformed()

	// Its old ports lead to backends that have the new policy.
	mixed := c.clone()
	mixed.Services = outdated.Services
	throughOldPorts := mixed.expectIfInformed()

	for path, e := range all {
		if c.betweenInformedNodes(path) || c.Shuts(path) {
			continue
		}

		either := Expectation{Allowed: e.Allowed, Source: e.Source}
		if old, ok := missed[path]; ok {
			either = e.Meet(old).Meet(throughOldPorts[path])
		}
		either.Allowed = slices.DeleteFunc(slices.Clone(either.Allowed), func(receiver string) bool {
			isInformed := receiver == Outside || c.Informed(c.Workloads[receiver].Host)
			return c.Informed(c.Entry(path)) && isInformed && !slices.Contains(e.Allowed, receiver)
		})
		all[path] = either
	}
	c.isolateRemoved(all)
	return all
}

// Entry returns the first node on a path.
func (c *Cluster) Entry(p Path) string {
	if p.Route == Published {
		return p.To
	}
	return c.Workloads[p.From].Host
}

func (c *Cluster) betweenInformedNodes(p Path) bool {
	to, isWorkload := c.Workloads[p.To]
	return isWorkload && c.Informed(c.Workloads[p.From].Host) && c.Informed(to.Host)
}

// Informed reports whether a node hears of changes. The NATed node needs one of three relays.
func (c *Cluster) Informed(host string) bool {
	mayLackRelay := host == NATedNode && len(c.Impaired()) >= 3
	return c.Hosts[host].Fault == Healthy && !mayLackRelay
}

func (c *Cluster) expectIfInformed() Expectations {
	all := Expectations{}
	for _, name := range c.Running() {
		for _, network := range c.Workloads[name].Networks() {
			c.expectInNetwork(all, name, network)
		}
		c.expectOutbound(all, name)
		c.expectWorkloadPorts(all, name)
		c.expectBridgeName(all, name)
	}
	for name := range servicePorts {
		c.expectIngress(all, name)
	}
	return all
}

// receiver is a possible end of a path.
type receiver struct {
	name        string
	mayReceive  bool // some policy on the way allows it
	mustReceive bool // all of them do, and the underlay works
	way         string
	isOut       bool // it keeps its open connections, but gets no new ones
	isAvoided   bool
	isReset     bool
	isRelayed   bool
}

// expect combines the receivers among which a path is balanced. It always works if each one does.
func expect(receivers ...receiver) Expectation {
	e := Expectation{Intact: map[string]string{}}
	mayFail := false
	for _, r := range receivers {
		if r.mustReceive {
			e.Intact[r.name] = r.way
		}
		if r.isReset {
			e.Reset = append(e.Reset, r.name)
		}
		if r.isOut {
			continue
		}
		if r.mayReceive {
			e.Allowed = append(e.Allowed, r.name)
		}
		if r.isAvoided {
			e.Avoided = append(e.Avoided, r.name)
			continue
		}
		e.Relayed = e.Relayed || r.isRelayed
		mayFail = mayFail || !r.mustReceive
	}
	if len(e.Allowed) > 0 && !mayFail {
		e.Promise = Always
	}
	return e
}

// peer returns a workload as the receiver of another one's packets.
func (c *Cluster) peer(from, to, network string, port Port) receiver {
	src, dst := c.Workloads[from], c.Workloads[to]
	allowed := c.Networks[network].Policy.passes(src.Endpoints[network].Tag, dst.Endpoints[network].Tag, port)
	return c.across(src.Host, network, receiver{name: to, mayReceive: allowed || from == to, mustReceive: allowed && c.runs(dst)})
}

func (c *Cluster) expectInNetwork(all Expectations, from, network string) {
	// After its node's reboot, a device reconnects only once it has sent something. This lookup makes
	// it do so even if it is alone in its network.
	if c.Workloads[from].Kind == Device {
		all[Path{Route: Lookup, From: from, To: from, Network: network}] = c.expectLookup(from, from, true)
	}

	for _, to := range c.Running() {
		if to == from || !c.Workloads[to].in(network) {
			continue
		}
		for _, port := range ports {
			all[Path{Route: Direct, From: from, To: to, Network: network, Port: port}] = expect(c.peer(from, to, network, port))
		}
		// A name keeps its last answer, even if the workload is out of service.
		here, there := c.Workloads[from].Host, c.Workloads[to].Host
		isListed := c.connected(here, there) && !c.mayLackRecords(here, there)
		all[Path{Route: Lookup, From: from, To: to, Network: network}] = c.expectLookup(from, to, isListed)
	}

	for name, s := range c.Services {
		if !slices.Contains(s.Networks, network) {
			continue
		}
		for _, port := range ports {
			if port == UDP && s.TCPOnly {
				continue
			}
			all[Path{Route: VirtualIP, From: from, To: name, Network: network, Port: port}] = c.expectBalanced(c.Workloads[from].Host, name, network,
				func(backend string) receiver { return c.peer(from, backend, network, port) })
		}
		all[Path{Route: Lookup, From: from, To: name, Network: network}] = c.expectLookup(from, name, true)
	}
}

// expectLookup promises an answer unless the daemon that would give it is stopped or locked.
func (c *Cluster) expectLookup(from, name string, isListed bool) Expectation {
	e := Expectation{Allowed: []string{name}}
	if h := c.Hosts[c.Workloads[from].Host]; isListed && h.Fault != DaemonStopped && !h.Locked {
		e.Promise = Always
	}
	return e
}

// expectBalanced covers a service's backends, as a node sees them.
func (c *Cluster) expectBalanced(node, service, network string, reach func(backend string) receiver) Expectation {
	var receivers []receiver
	for _, name := range c.knownBackends(service, network) {
		r := reach(name)
		r.isOut, r.isAvoided = c.isOut(node, name, network), c.avoids(node, name, network)
		receivers = append(receivers, r)
	}
	return expect(receivers...)
}

// crossesPolicies says whether traffic between a workload and Outside passes the policy of some,
// and of all, of its networks. The model does not predict which one has the default route.
func (c *Cluster) crossesPolicies(w Workload, passes func(p Policy, tag string) bool) (some, all bool) {
	all = true
	for network, e := range w.Endpoints {
		ok := passes(c.Networks[network].Policy, e.Tag)
		some, all = some || ok, all && ok
	}
	return some, all
}

// EgressGateway returns the gateway of the egress IP that selects a workload, or "".
func (c *Cluster) EgressGateway(workload string) string {
	for network, e := range c.Workloads[workload].Endpoints {
		if egress := c.Networks[network].Egress; egress.Gateway != "" && (egress.Tag == "" || e.HasTag(egress.Tag)) {
			return egress.Gateway
		}
	}
	return ""
}

// defaultRoute describes everything that may decide which network has a workload's default route.
func (c *Cluster) defaultRoute(workload string) string {
	if c.Workloads[workload].Bridge == FirstBridge {
		return FirstBridge
	}
	networks := c.Workloads[workload].Networks()
	if len(networks) == 1 {
		return networks[0]
	}
	return fmt.Sprint(networks, c.Networks[Blue].Egress, c.Networks[Green].Egress, c.EgressGateway(workload))
}

func (c *Cluster) expectOutbound(all Expectations, from string) {
	w := c.Workloads[from]
	if w.Kind == Device {
		return
	}

	gateway := c.EgressGateway(from)
	hasGateway := gateway == "" || c.connected(w.Host, gateway) && !c.mayLackEntries(w.Host, gateway)
	if gateway == Floating {
		hasGateway = len(c.Impaired()) == 0
	}

	for _, port := range ports {
		may, must := c.crossesPolicies(w, func(p Policy, tag string) bool { return p.passes(tag, Outside, port) })
		e := expect(receiver{name: Outside, mayReceive: may, mustReceive: must && hasGateway, way: c.defaultRoute(from) + gateway})
		if !w.BypassesEgress {
			e.Source = gateway
		}
		if gateway == Floating { // it moves whenever its node misses a vote, which ends connections
			e.Promise, e.Intact = min(e.Promise, Eventually), nil
		}
		if w.Bridge == FirstBridge {
			e = expect(overBridge(Outside))
		}
		all[Path{Route: Outbound, From: from, To: Outside, Port: port}] = e
	}
}

// behindPort returns a workload as the receiver of connections to a published port.
func (c *Cluster) behindPort(name string) receiver {
	w := c.Workloads[name]
	may, must := c.crossesPolicies(w, func(p Policy, tag string) bool { return p.passes(Outside, tag, TCP) })
	return receiver{name: name, mayReceive: may, mustReceive: must && c.runs(w), way: c.defaultRoute(name)}
}

func (c *Cluster) expectWorkloadPorts(all Expectations, name string) {
	w := c.Workloads[name]
	r := c.behindPort(name)
	if w.Bridge == FirstBridge {
		r = overBridge(name)
	}
	for _, e := range w.Endpoints {
		if e.Port != "" && w.Host != NATedNode {
			all[Path{Route: Published, From: Customer, To: w.Host, HostPort: e.Port, Port: TCP}] = expect(r)
		}
	}
}

// expectIngress covers a service's port, also while the port or the service does not exist.
func (c *Cluster) expectIngress(all Expectations, service string) {
	if !c.Features.Has(Services, Ingress) {
		return
	}

	s := c.Services[service]
	for _, node := range Nodes {
		if node == NATedNode || c.Hosts[node].Fault == PoweredOff {
			continue
		}
		for _, client := range []string{Customer, Stranger} {
			path := Path{Route: Published, From: client, To: node, HostPort: servicePorts[service], Port: TCP}
			if !s.admits(client, node) {
				all[path] = Expectation{}
				continue
			}
			all[path] = c.expectBalanced(node, service, s.Networks[0], func(backend string) receiver {
				r := c.across(node, s.Networks[0], c.behindPort(backend))
				r.way += " through " + s.Networks[0]
				r.mustReceive = r.mustReceive && !s.mayBeClosed
				return r
			})
		}
	}
}

func (s Service) admits(client, node string) bool {
	isListed := s.IngressNodes == nil || slices.Contains(s.IngressNodes, node)
	return s.Port != "" && !s.Unpublished && isListed && (client == Customer || !s.Allowlist)
}

// Shuts reports whether an informed node turns a client away from a service's port. No other
// host's fault may change that.
func (c *Cluster) Shuts(p Path) bool {
	for service, port := range servicePorts {
		if p.HostPort == port {
			return c.Informed(p.To) && !c.Services[service].admits(p.From, p.To)
		}
	}
	return false
}

// HasRule reports whether a rule of the network's policy allows a direct path, in any mode.
func (c *Cluster) HasRule(p Path) bool {
	tag := func(name string) string { return c.Workloads[name].Endpoints[p.Network].Tag }
	return c.Networks[p.Network].Policy.hasRule(tag(p.From), tag(p.To), p.Port)
}
