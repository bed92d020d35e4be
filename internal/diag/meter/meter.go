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
	minutes map[overlay.NetworkID]traffic.History
}

// New returns a Meter for the endpoints that the given function lists.
func New(k Kernel, endpoints func(context.Context) ([]overlay.Endpoint, error)) *Meter {
	return &Meter{
		kernel: k, endpoints: endpoints, minutes: map[overlay.NetworkID]traffic.History{},
	}
}

// Run samples the counters every minute until ctx is done.
func (m *Meter) Run(ctx context.Context) error {
	minute := time.NewTicker(time.Minute)
	defer minute.Stop()
	for {
		if all, err := m.endpoints(ctx); err == nil {
			m.record(all, m.count(all))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-minute.C:
		}
	}
}

// record appends one minute to each network's history.
func (m *Meter) record(all []overlay.Endpoint, now []traffic.Counters) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before := m.last
	m.last = map[overlay.EndpointID]traffic.Counters{}
	for _, t := range now {
		m.last[t.Endpoint] = t
	}
	if before == nil {
		return
	}
	byNetwork := map[overlay.NetworkID]traffic.Counters{}
	for _, e := range all {
		t, previous := m.last[e.ID], before[e.ID]
		if t.Received < previous.Received || t.Sent < previous.Sent { // the interface was recreated
			previous = traffic.Counters{}
		}
		sum := byNetwork[e.NetworkID]
		sum.Received += t.Received - previous.Received
		sum.Sent += t.Sent - previous.Sent
		byNetwork[e.NetworkID] = sum
	}
	for id := range m.minutes { // a network without workloads records zeros
		if _, ok := byNetwork[id]; !ok {
			byNetwork[id] = traffic.Counters{}
		}
	}
	for id, p := range byNetwork {
		h := m.minutes[id]
		h.Network = id
		h.Received, h.Sent = appendMinute(h.Received, p.Received), appendMinute(h.Sent, p.Sent)
		m.minutes[id] = h
		if slices.Max(h.Received)+slices.Max(h.Sent) == 0 {
			delete(m.minutes, id)
		}
	}
}

func appendMinute(previous []uint64, bytes uint64) []uint64 {
	previous = append(previous, bytes)
	return slices.Clone(previous[max(0, len(previous)-traffic.HistoryMinutes):])
}

// count reads the counters of the endpoints' interfaces, skipping those that no longer exist.
func (m *Meter) count(all []overlay.Endpoint) (out []traffic.Counters) {
	links := map[string]map[string]datapath.LinkTraffic{}
	for _, e := range all {
		if e.Interface == "" || e.State != overlay.EndpointReady {
			continue
		}
		if e.VM {
			e.Namespace = "" // its tap is on the host
		}
		if links[e.Namespace] == nil {
			links[e.Namespace], _ = m.kernel.LinkTraffic(datapath.NS{Path: e.Namespace})
		}
		if t, ok := links[e.Namespace][e.Interface]; ok {
			if e.VM { // the tap receives what the VM sends
				t.ReceivedBytes, t.SentBytes = t.SentBytes, t.ReceivedBytes
			}
			out = append(out, traffic.Counters{
				Endpoint: e.ID, Received: t.ReceivedBytes, Sent: t.SentBytes,
			})
		}
	}
	return out
}

// Read returns the current counters and connections, and the last hour's history.
func (m *Meter) Read(ctx context.Context) (t traffic.Reading, err error) {
	all, err := m.endpoints(ctx)
	if err != nil {
		return t, err
	}
	t.At, t.Endpoints, t.Conversations = time.Now(), m.count(all), m.conversations(all)
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, h := range m.minutes {
		t.History = append(t.History, h)
	}
	slices.SortFunc(t.History, func(a, b traffic.History) int {
		return strings.Compare(string(a.Network), string(b.Network))
	})
	return t, nil
}

// pair is a local endpoint and a remote address.
type pair struct {
	endpoint overlay.EndpointID
	peer     netip.Addr
}

// conversations returns the endpoints' TCP connections, summed per pair, with the busiest first.
func (m *Meter) conversations(all []overlay.Endpoint) []traffic.Conversation {
	at := map[string]map[netip.Addr]overlay.EndpointID{}
	for _, e := range all {
		if at[e.Namespace] == nil {
			at[e.Namespace] = map[netip.Addr]overlay.EndpointID{}
		}
		at[e.Namespace][e.IPv4.Addr()] = e.ID
		at[e.Namespace][e.IPv6.Addr()] = e.ID
	}
	found := map[pair]traffic.Conversation{}
	for namespace, endpoints := range at {
		connections, _ := m.kernel.Connections(datapath.NS{Path: namespace})
		for _, c := range connections {
			id, ours := endpoints[c.Local.Addr()]
			if !ours {
				continue
			}
			to := pair{id, c.Peer.Addr()}
			row := found[to]
			row.Endpoint, row.Peer = to.endpoint, to.peer
			row.Connections++
			row.Sent += c.Sent
			row.Received += c.Received
			found[to] = row
		}
	}
	out := make([]traffic.Conversation, 0, len(found))
	for _, row := range found {
		out = append(out, row)
	}
	slices.SortFunc(out, func(a, b traffic.Conversation) int {
		return cmp.Or(cmp.Compare(b.Sent+b.Received, a.Sent+a.Received),
			strings.Compare(string(a.Endpoint), string(b.Endpoint)), a.Peer.Compare(b.Peer))
	})
	return out[:min(len(out), traffic.MaxConversations)]
}
