//go:build linux

// Package meter samples the traffic counters and TCP connections of a node's workloads.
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
	"github.com/heddle-net/heddle/datapath/linux/sockdiag"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// Kernel provides the counters and connections that a Meter samples.
type Kernel interface {
	LinkTraffic(datapath.NS) (map[string]datapath.LinkTraffic, error)
	Connections(datapath.NS) ([]sockdiag.Connection, error)
}

// Meter keeps one hour of traffic history. It is safe for concurrent use.
type Meter struct {
	kernel    Kernel
	endpoints func(context.Context) ([]overlay.Endpoint, error) // returns the local endpoints

	mu      sync.Mutex
	last    map[overlay.EndpointID]traffic.Counters // the values at the last sample
	history map[overlay.NetworkID]traffic.History
}

// New returns a Meter for the endpoints that the given function lists.
func New(k Kernel, endpoints func(context.Context) ([]overlay.Endpoint, error)) *Meter {
	return &Meter{kernel: k, endpoints: endpoints, history: map[overlay.NetworkID]traffic.History{}}
}

// Run samples the counters every minute until ctx is done.
func (m *Meter) Run(ctx context.Context) error {
	minute := time.NewTicker(time.Minute)
	defer minute.Stop()

	for {
		if endpoints, err := m.endpoints(ctx); err == nil {
			m.record(endpoints, m.count(endpoints))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-minute.C:
		}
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
	links := map[string]map[string]datapath.LinkTraffic{} // by namespace and interface
	for _, e := range endpoints {
		if e.Interface == "" || e.State != overlay.EndpointReady {
			continue
		}

		if e.VM {
			e.Namespace = "" // its tap is on the host
		}
		if links[e.Namespace] == nil {
			links[e.Namespace], _ = m.kernel.LinkTraffic(datapath.NS{Path: e.Namespace})
		}
		link, ok := links[e.Namespace][e.Interface]
		if !ok {
			continue
		}

		counters := traffic.Counters{Endpoint: e.ID, Received: link.ReceivedBytes, Sent: link.SentBytes}
		if e.VM { // the tap receives what the VM sends
			counters.Received, counters.Sent = counters.Sent, counters.Received
		}
		sample = append(sample, counters)
	}
	return sample
}

// Read returns the current counters and connections, and the last hour's history.
func (m *Meter) Read(ctx context.Context) (reading traffic.Reading, err error) {
	endpoints, err := m.endpoints(ctx)
	if err != nil {
		return reading, err
	}
	reading.At = time.Now()
	reading.Endpoints = m.count(endpoints)
	reading.Conversations = m.conversations(endpoints)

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

// pair is a local endpoint and a remote address.
type pair struct {
	endpoint overlay.EndpointID
	peer     netip.Addr
}

// conversations returns the endpoints' TCP connections, summed per pair, with the busiest first.
func (m *Meter) conversations(endpoints []overlay.Endpoint) []traffic.Conversation {
	byNamespace := map[string]map[netip.Addr]overlay.EndpointID{}
	for _, e := range endpoints {
		if byNamespace[e.Namespace] == nil {
			byNamespace[e.Namespace] = map[netip.Addr]overlay.EndpointID{}
		}
		byNamespace[e.Namespace][e.IPv4.Addr()] = e.ID
		byNamespace[e.Namespace][e.IPv6.Addr()] = e.ID
	}

	sums := map[pair]traffic.Conversation{}
	for namespace, byAddr := range byNamespace {
		connections, _ := m.kernel.Connections(datapath.NS{Path: namespace})
		for _, c := range connections {
			id, ok := byAddr[c.Local.Addr()]
			if !ok {
				continue
			}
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
