//go:build linux

// Package meter samples the traffic counters and the connections of a node's workloads.
package meter

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/linux/sockdiag"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// Kernel provides the counters and connections that a Meter samples.
type Kernel interface {
	LinkTraffic(datapath.NS) (map[string]datapath.LinkTraffic, error)
	ReceivedPackets(datapath.NS) (map[string]uint64, error)
	Connections(datapath.NS) ([]sockdiag.Connection, error)
	ServerPorts(datapath.NS) (map[uint16]bool, error)
	SampleFlows(ns datapath.NS, link string) (hostinfo.Sampler, error)
}

// Meter keeps one hour of traffic history. It is safe for concurrent use.
type Meter struct {
	kernel    Kernel
	endpoints func(context.Context) ([]overlay.Endpoint, error) // returns the local endpoints
	sampling  sampling
	wasRead   wake.Signal // starts the timer of the sampling

	mu      sync.Mutex
	last    map[overlay.EndpointID]traffic.Counters // the values at the last sample
	history map[overlay.NetworkID]traffic.History
}

// New returns a Meter for the endpoints that the given function lists.
func New(k Kernel, endpoints func(context.Context) ([]overlay.Endpoint, error)) *Meter {
	return &Meter{
		kernel:    k,
		endpoints: endpoints,
		sampling:  sampling{kernel: k},
		wasRead:   wake.New(),
		history:   map[overlay.NetworkID]traffic.History{},
	}
}

// Run samples the counters every minute, and the edges while they are read, until ctx is done.
func (m *Meter) Run(ctx context.Context) error {
	minute := time.NewTicker(time.Minute)
	defer minute.Stop()
	defer func() { m.sampling.tick(nil, time.Now()) }() // closes the samplers

	m.recordMinute(ctx)
	var nextSample <-chan time.Time // nil while nothing is sampled
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-minute.C:
			m.recordMinute(ctx)
		case <-m.wasRead:
			nextSample = time.After(sampleInterval)
		case now := <-nextSample:
			nextSample = nil
			endpoints, _ := m.endpoints(ctx) // none if the agent has stopped
			if m.sampling.tick(endpoints, now) {
				nextSample = time.After(sampleInterval)
			}
		}
	}
}

func (m *Meter) recordMinute(ctx context.Context) {
	if endpoints, err := m.endpoints(ctx); err == nil {
		m.record(endpoints, m.count(endpoints))
	}
}

// record appends one minute to each network's history.
func (m *Meter) record(endpoints []overlay.Endpoint, sample []traffic.Counters) {
	m.mu.Lock()
	defer m.mu.Unlock()

	previous := m.last
	m.last = map[overlay.EndpointID]traffic.Counters{}
	for _, c := range sample {
		m.last[c.Endpoint] = c
	}
	if previous == nil {
		return // the first sample is only a baseline
	}

	byNetwork := increaseByNetwork(endpoints, previous, m.last)
	for id := range m.history { // a network without workloads records zeros
		if _, ok := byNetwork[id]; !ok {
			byNetwork[id] = traffic.Counters{}
		}
	}

	for id, increase := range byNetwork {
		h := m.history[id]
		h.Network = id
		h.Received = appendMinute(h.Received, increase.Received)
		h.Sent = appendMinute(h.Sent, increase.Sent)
		m.history[id] = h
		if slices.Max(h.Received)+slices.Max(h.Sent) == 0 {
			delete(m.history, id)
		}
	}
}

// increaseByNetwork returns the traffic of each network's endpoints between two samples.
func increaseByNetwork(
	endpoints []overlay.Endpoint, before, after map[overlay.EndpointID]traffic.Counters,
) map[overlay.NetworkID]traffic.Counters {
	byNetwork := map[overlay.NetworkID]traffic.Counters{}
	for _, e := range endpoints {
		from, to := before[e.ID], after[e.ID]
		if to.Received < from.Received || to.Sent < from.Sent { // the interface was recreated
			from = traffic.Counters{}
		}

		sum := byNetwork[e.NetworkID]
		sum.Received += to.Received - from.Received
		sum.Sent += to.Sent - from.Sent
		byNetwork[e.NetworkID] = sum
	}
	return byNetwork
}

// appendMinute returns a copy of the last hour of minutes, with a new one added.
func appendMinute(minutes []uint64, bytes uint64) []uint64 {
	minutes = append(minutes, bytes)
	return slices.Clone(minutes[max(0, len(minutes)-traffic.HistoryMinutes):])
}

// count reads the counters of the endpoints' interfaces, skipping those that no longer exist.
func (m *Meter) count(endpoints []overlay.Endpoint) (sample []traffic.Counters) {
	links := map[datapath.NS]map[string]datapath.LinkTraffic{} // by namespace and interface
	for _, e := range endpoints {
		l, ok := linkOf(e)
		if !ok {
			continue
		}

		if links[l.ns] == nil {
			links[l.ns], _ = m.kernel.LinkTraffic(l.ns)
		}
		totals, ok := links[l.ns][l.name]
		if !ok {
			continue
		}

		counters := traffic.Counters{Endpoint: e.ID, Received: totals.ReceivedBytes, Sent: totals.SentBytes}
		if e.VM { // the tap receives what the VM sends
			counters.Received, counters.Sent = counters.Sent, counters.Received
		}
		sample = append(sample, counters)
	}
	return sample
}

// Read returns the current counters and connections, and the last hour's history. It also starts
// or prolongs the sampling of new connections.
func (m *Meter) Read(ctx context.Context) (reading traffic.Reading, err error) {
	endpoints, err := m.endpoints(ctx)
	if err != nil {
		return reading, err
	}
	reading.At = time.Now()
	reading.Endpoints = m.count(endpoints)
	reading.Published = publishedPorts(endpoints)

	open := m.connections(endpoints)
	reading.Conversations = conversations(open)
	m.sampling.read(&reading, endpoints, open)
	m.wasRead.Send()

	m.mu.Lock()
	defer m.mu.Unlock()
	for _, h := range m.history {
		reading.History = append(reading.History, h)
	}
	slices.SortFunc(reading.History, func(a, b traffic.History) int {
		return strings.Compare(string(a.Network), string(b.Network))
	})
	return reading, nil
}

func publishedPorts(endpoints []overlay.Endpoint) map[overlay.EndpointID][]overlay.Publish {
	ports := map[overlay.EndpointID][]overlay.Publish{}
	for _, e := range endpoints {
		if len(e.Publish) > 0 {
			ports[e.ID] = overlay.Ranges(e.Publish)
		}
	}
	return ports
}

// connection is an established TCP connection of a local endpoint.
type connection struct {
	sockdiag.Connection
	inbound bool // the endpoint is the server
}

// connections returns the established TCP connections of each endpoint.
func (m *Meter) connections(endpoints []overlay.Endpoint) map[overlay.EndpointID][]connection {
	byNamespace := map[string]map[netip.Addr]overlay.EndpointID{}
	for _, e := range endpoints {
		if byNamespace[e.Namespace] == nil {
			byNamespace[e.Namespace] = map[netip.Addr]overlay.EndpointID{}
		}
		byNamespace[e.Namespace][e.IPv4.Addr()] = e.ID
		byNamespace[e.Namespace][e.IPv6.Addr()] = e.ID
	}

	open := map[overlay.EndpointID][]connection{}
	for namespace, byAddr := range byNamespace {
		ns := datapath.NS{Path: namespace}
		all, _ := m.kernel.Connections(ns)
		if len(all) == 0 {
			continue
		}
		listening, err := m.kernel.ServerPorts(ns)
		if err != nil {
			continue
		}

		for _, c := range all {
			if id, ok := byAddr[c.Local.Addr()]; ok {
				open[id] = append(open[id], connection{c, isInbound(c, listening)})
			}
		}
	}
	return open
}

// firstEphemeralPort is the start of Linux's default ip_local_port_range.
const firstEphemeralPort = 32768

// isInbound reports whether the local end of a connection is the server. A server that is shutting
// down has closed its listener, but is still recognized by its port.
func isInbound(c sockdiag.Connection, listening map[uint16]bool) bool {
	return listening[c.Local.Port()] || (c.Local.Port() < firstEphemeralPort && c.Peer.Port() >= firstEphemeralPort)
}

// pair is a local endpoint and a remote address.
type pair struct {
	endpoint overlay.EndpointID
	peer     netip.Addr
}

// conversations sums up the connections of each pair, and returns the busiest first.
func conversations(open map[overlay.EndpointID][]connection) []traffic.Conversation {
	sums := map[pair]traffic.Conversation{}
	for id, connections := range open {
		for _, c := range connections {
			key := pair{endpoint: id, peer: c.Peer.Addr()}
			row := sums[key]
			row.Endpoint, row.Peer = key.endpoint, key.peer
			row.Connections++
			row.Sent += c.Sent
			row.Received += c.Received
			sums[key] = row
		}
	}

	rows := make([]traffic.Conversation, 0, len(sums))
	for _, row := range sums {
		rows = append(rows, row)
	}
	slices.SortFunc(rows, func(a, b traffic.Conversation) int {
		return cmp.Or(
			cmp.Compare(b.Sent+b.Received, a.Sent+a.Received),
			strings.Compare(string(a.Endpoint), string(b.Endpoint)),
			a.Peer.Compare(b.Peer),
		)
	})
	return rows[:min(len(rows), traffic.MaxConversations)]
}
