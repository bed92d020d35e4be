package dashboard

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// Limits of the service map.
const (
	maxEdges     = 2000
	maxAddresses = 8 // listed for one edge
)

// edge is an arrow on the service map: all traffic from one group to one port of another.
type edge struct {
	edgeEnds
	ID        string
	Published []string `json:",omitempty"` // the host ports that forward to Port
	// Verdict is the worst among the replicas, or "" if no policy has logged the edge. Partly is set if
	// the policy allows it for other replicas.
	Verdict flows.Verdict `json:",omitempty"`
	Partly  bool          `json:",omitempty"`
	Refused bool          `json:",omitempty"` // a replica does not listen on the port
	Failing bool          `json:",omitempty"` // its connections or lookups keep failing
	load
	Seen      bool         `json:",omitempty"` // false for a published port without traffic
	Idle      int          `json:",omitempty"` // seconds since it was seen
	Addresses []netip.Addr `json:",omitempty"` // some of those of an end that is outside
}

type edgeEnds struct {
	From, To string // group IDs
	Port     string // as in "5432/tcp"
}

// load is the current traffic of an edge.
type load struct {
	Open    int     `json:",omitempty"` // TCP connections
	Started float64 `json:",omitempty"` // TCP connections or UDP packets per second
	Bytes   uint64  `json:",omitempty"` // per second, in both directions of the open connections
}

// graph is the service map.
type graph struct {
	directory
	measured map[flowEnds]measuredFlow
	edges    map[edgeEnds]*edge
	failing  map[problem.Subject]string // the group of each failing destination
}

// graphOf returns the service map for a snapshot. Rates are computed against the previous one, before.
func graphOf(now, before Snapshot) graph {
	logged := latestVerdicts(now)
	g := graph{directory: newDirectory(now, logged), edges: map[edgeEnds]*edge{}, failing: map[problem.Subject]string{}}
	g.measured = g.measuredFlows(now.Traffic, before.Traffic)

	g.addPublishedPorts(now)
	for _, f := range g.measured {
		g.addFlow(f)
	}
	g.addVerdicts(logged, now.At)
	g.addFailures(now.Problems)
	g.addRefusals(now.Endpoints)
	return g
}

// addRefusals marks the edges that lead to a closed port.
func (g graph) addRefusals(endpoints []overlay.Endpoint) {
	isClosed := map[edgeEnds]bool{}
	for _, e := range endpoints {
		for _, port := range g.marks.refused[subjectOf(e)] {
			isClosed[edgeEnds{To: g.ofEndpoint[e.ID], Port: port}] = true
		}
	}
	for _, e := range g.edges {
		e.Refused = isClosed[edgeEnds{To: e.To, Port: e.Port}]
	}
}

// edge returns the edge between two groups, and adds it and them if necessary.
func (g graph) edge(from, to *group, port string) *edge {
	ends := edgeEnds{from.ID, to.ID, port}
	if g.edges[ends] == nil {
		g.edges[ends] = &edge{edgeEnds: ends, ID: fmt.Sprintf("%s %s %s", from.ID, to.ID, port)}
		g.groups[from.ID], g.groups[to.ID] = from, to
	}
	return g.edges[ends]
}

// see records that an edge had traffic some time ago. outside is the address of its end outside
// the networks, if any.
func (e *edge) see(ago time.Duration, outside netip.Addr) {
	if idle := int(max(ago, 0).Seconds()); !e.Seen || idle < e.Idle {
		e.Seen, e.Idle = true, idle
	}
	if i, found := slices.BinarySearchFunc(e.Addresses, outside, netip.Addr.Compare); !found && outside.IsValid() {
		e.Addresses = slices.Insert(e.Addresses, i, outside)
		e.Addresses = e.Addresses[:min(len(e.Addresses), maxAddresses)]
	}
}

// addPublishedPorts adds an edge for each published port, whether or not it has traffic.
func (g graph) addPublishedPorts(s Snapshot) {
	add := func(to *group, ports []overlay.Publish) {
		for _, p := range ports {
			e := g.edge(&outsideClients, to, overlay.PortRange(p.Target, p.Size())+"/"+p.Proto)
			hostPort := overlay.PortRange(p.Port, p.Size())
			if i, found := slices.BinarySearch(e.Published, hostPort); !found {
				e.Published = slices.Insert(e.Published, i, hostPort)
			}
		}
	}

	for _, row := range s.Services {
		add(g.groups[serviceGroupID(row.ID)], overlay.ServiceSpec{Ports: row.Ports, Publish: row.Publish}.Follow())
	}
	for _, reading := range s.Traffic {
		for id, ports := range reading.Published {
			if to := g.groupOf(id); to != nil {
				add(to, ports)
			}
		}
	}
}

// flowEnds identifies the traffic between two endpoints, or between one and a virtual IP or an
// outside address.
type flowEnds struct {
	client, server string     // the ID of an endpoint or a service, or "" for the outside
	outside        netip.Addr // zero for the sum of many addresses
	proto          string
	port           uint16
}

// measuredFlow is what the nodes have counted between two ends.
type measuredFlow struct {
	flowEnds
	load
	idle time.Duration
}

// measuredFlows returns the flows in the readings. One that both ends report is returned once.
func (d directory) measuredFlows(now, before []traffic.Reading) map[flowEnds]measuredFlow {
	sampled := map[string]bool{}
	for _, reading := range now {
		for _, id := range reading.Sampled {
			sampled[string(id)] = true
		}
	}

	previous := byNode(before)
	all := map[flowEnds]measuredFlow{}
	for _, reading := range now {
		for i, l := range loads(reading, previous[reading.Node]) {
			e := reading.Edges[i]
			ends, ok := d.flowEnds(e)
			if !ok {
				continue
			}
			// Only the client's node can tell probes from real connections, and only the server's can
			// see the sockets of a VM's or a device's connections.
			if e.Inbound && (sampled[ends.client] || d.isDown[overlay.EndpointID(ends.client)]) {
				l.Started = 0
				if l.Open == 0 {
					continue
				}
			}

			f := measuredFlow{ends, l, e.Idle}
			if other, seen := all[ends]; seen {
				f = f.mergedWith(other)
			}
			all[ends] = f
		}
	}
	return all
}

// mergedWith combines two reports of the same flow.
func (f measuredFlow) mergedWith(other measuredFlow) measuredFlow {
	f.Open = max(f.Open, other.Open)
	f.Started = max(f.Started, other.Started)
	f.Bytes = max(f.Bytes, other.Bytes)
	f.idle = min(f.idle, other.idle)
	return f
}

// loads returns the load of each of a reading's edges since the node's last reading.
func loads(reading, last traffic.Reading) []load {
	key := func(e traffic.Edge) traffic.Edge {
		return traffic.Edge{Endpoint: e.Endpoint, Peer: e.Peer, Inbound: e.Inbound, Proto: e.Proto, Port: e.Port}
	}
	lastTotals := map[traffic.Edge]traffic.Edge{}
	for _, e := range last.Edges {
		lastTotals[key(e)] = e
	}

	elapsed := reading.At.Sub(last.At)
	all := make([]load, len(reading.Edges))
	for i, e := range reading.Edges {
		all[i].Open = e.Open
		old, known := lastTotals[key(e)]
		mayBeOlder := !known && len(last.Edges) == traffic.MaxEdges // the last reading was truncated
		if last.At.IsZero() || elapsed <= 0 || mayBeOlder || e.Started < old.Started {
			continue
		}
		all[i].Started = float64(e.Started-old.Started) / elapsed.Seconds()
		all[i].Bytes = perSecond(e.Sent+e.Received, old.Sent+old.Received, elapsed)
	}
	return all
}

// flowEnds returns the ends of a node's edge, and reports whether it belongs on the map.
func (d directory) flowEnds(e traffic.Edge) (ends flowEnds, ok bool) {
	network, known := d.network[e.Endpoint]
	peer := d.owner[scopedAddr{network, e.Peer}]
	ends = flowEnds{client: string(e.Endpoint), server: peer, proto: e.Proto, port: e.Port}
	if e.Inbound {
		ends.client, ends.server = ends.server, ends.client
	}
	if peer == "" {
		ends.outside = e.Peer
		return ends, known && d.isOutside(network, e.Peer)
	}

	// A connection to a virtual IP is shown with the backend's port, like any other.
	for _, p := range d.services[ends.server].Ports {
		if p.Proto == e.Proto && p.Port == e.Port {
			ends.port = p.Target
		}
	}
	return ends, known
}

// addFlow adds a flow to the edge between the groups of its ends.
func (g graph) addFlow(f measuredFlow) {
	owner := func(id string) *group {
		return cmp.Or(g.groupOf(overlay.EndpointID(id)), g.groups[serviceGroupID(overlay.ServiceID(id))])
	}
	from := cmp.Or(owner(f.client), &outsideClients)
	to := owner(f.server)
	if to == nil {
		to = g.destinationFrom(g.network[overlay.EndpointID(f.client)], f.outside)
	}

	e := g.edge(from, to, fmt.Sprintf("%d/%s", f.port, f.proto))
	e.see(f.idle, f.outside)
	e.Started += f.Started
	if _, isVIP := g.services[f.server]; !isVIP { // otherwise the backend reports them
		e.Open += f.Open
		e.Bytes += f.Bytes
	}
}

// latestVerdicts returns the most recent log entry for each pair of addresses and port, oldest first.
// It omits those that the policy's current mode could not produce, and the lookups of missing workloads.
func latestVerdicts(s Snapshot) []flows.Flow {
	modes := map[overlay.NetworkID]overlay.PolicyMode{}
	for _, n := range s.Networks {
		modes[n.ID] = n.Policy.Mode
	}

	all := flows.Merge(0, flows.Report{Flows: s.Flows}, flows.Report{Flows: s.Denials}).Flows
	var isInside map[insideName]bool
	if len(all) > 0 {
		isInside = insideNames(s)
	}
	var latest []flows.Flow
	seen := map[flows.Key]bool{}
	for _, f := range slices.Backward(all) {
		anyVerdict := f
		anyVerdict.Verdict, anyVerdict.To.Names = "", nil
		mode := modes[f.Network]
		isObsolete := mode == "" || (f.Verdict == flows.Audited && mode != overlay.PolicyAudit) ||
			(f.Verdict == flows.Denied && mode != overlay.PolicyEnforce) ||
			(f.To.Kind == flows.DNSName && isInside[insideName{f.Network, f.To.Name}])
		if !isObsolete && !seen[anyVerdict.Key()] {
			seen[anyVerdict.Key()] = true
			latest = append(latest, f)
		}
	}
	slices.Reverse(latest)
	return latest
}

// addVerdicts adds the edges of recently logged flows, and gives the edges their verdicts.
func (g graph) addVerdicts(logged []flows.Flow, now time.Time) {
	for _, f := range slices.Backward(logged) {
		from, to := g.ends(f)
		if from == nil || to == nil {
			continue
		}

		// A connection is logged when it starts, so an old entry still explains a long one.
		if now.Sub(f.Last) > traffic.EdgeLifetime {
			if e := g.edges[edgeEnds{from.ID, to.ID, f.Service()}]; e != nil && e.Seen && e.Verdict == "" {
				e.Verdict = f.Verdict
			}
			continue
		}

		var outside netip.Addr
		switch {
		case from.Kind == kindClients:
			outside = f.From.Addr
		case to.Kind == kindExternal:
			outside = f.To.Addr
		}
		e := g.edge(from, to, f.Service())
		e.see(now.Sub(f.Last), outside)
		e.addVerdict(f.Verdict)
	}
}

func (e *edge) addVerdict(v flows.Verdict) {
	isMixed := e.Verdict != "" && (e.Verdict == flows.Allowed) != (v == flows.Allowed)
	e.Partly = e.Partly || isMixed
	if e.Verdict == "" || e.Verdict == flows.Allowed || v == flows.Denied {
		e.Verdict = v
	}
}

// addGraph adds the groups, and the edges up to their limit. Failures, published ports and busy edges come
// first, so that a port scan cannot displace them.
func (l lists) addGraph(g graph) {
	for id, row := range g.groups {
		l.add("groups", id, row)
	}

	edges := slices.SortedFunc(maps.Values(g.edges), func(a, b *edge) int {
		switch {
		case a.Failing && !b.Failing:
			return -1
		case b.Failing && !a.Failing:
			return 1
		}
		return cmp.Or(len(b.Published)-len(a.Published), b.Open-a.Open, cmp.Compare(b.Started, a.Started),
			a.Idle-b.Idle, cmp.Compare(a.ID, b.ID))
	})
	for _, e := range edges[:min(len(edges), maxEdges)] {
		e.Started = math.Round(e.Started*10) / 10
		l.add("edges", e.ID, e)
	}
}
