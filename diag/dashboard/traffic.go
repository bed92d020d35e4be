package dashboard

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// rate is in bytes per second.
type rate struct{ Received, Sent uint64 }

// rates returns the rate of each active endpoint between two readings.
func rates(now, before []traffic.Reading) map[overlay.EndpointID]rate {
	previous := byNode(before)
	out := map[overlay.EndpointID]rate{}
	for _, reading := range now {
		last := previous[reading.Node]
		elapsed := reading.At.Sub(last.At)
		lastCounters := map[overlay.EndpointID]traffic.Counters{}
		for _, e := range last.Endpoints {
			lastCounters[e.Endpoint] = e
		}

		for _, e := range reading.Endpoints {
			old, ok := lastCounters[e.Endpoint]
			if !ok {
				continue
			}
			r := rate{
				Received: perSecond(e.Received, old.Received, elapsed),
				Sent:     perSecond(e.Sent, old.Sent, elapsed),
			}
			if r != (rate{}) {
				out[e.Endpoint] = r
			}
		}
	}
	return out
}

func byNode(all []traffic.Reading) map[overlay.NodeID]traffic.Reading {
	out := map[overlay.NodeID]traffic.Reading{}
	for _, t := range all {
		out[t.Node] = t
	}
	return out
}

// perSecond returns a counter's rate, or 0 if it was reset.
func perSecond(now, before uint64, elapsed time.Duration) uint64 {
	if now < before || elapsed <= 0 {
		return 0
	}
	return uint64(float64(now-before) / elapsed.Seconds())
}

// conversation is one line in the view by host. From is an endpoint. To is an endpoint, a service or an
// external address.
type conversation struct {
	From, To       string
	Connections    int
	Sent, Received uint64  // bytes per second, as seen by From
	Started        float64 `json:",omitempty"` // TCP connections and UDP packets per second
}

// maxConversations limits the number of lines in the view by host.
const maxConversations = 300

// conversations returns the connected pairs, with the busiest first. If both ends report a pair,
// the larger values are used.
func conversations(now, before Snapshot, g graph) []conversation {
	previous := byNode(before.Traffic)
	byEnds := map[[2]string]conversation{}
	for _, reading := range now.Traffic {
		for _, c := range g.conversationsOn(reading, previous[reading.Node]) {
			ends := [2]string{c.From, c.To}
			other := byEnds[ends]
			c.Connections = max(c.Connections, other.Connections)
			c.Sent = max(c.Sent, other.Sent)
			c.Received = max(c.Received, other.Received)
			byEnds[ends] = c
		}
	}

	for _, f := range g.measured {
		if ends, ok := g.lineOf(f.flowEnds); ok && f.Started > 0 {
			c := byEnds[ends]
			c.From, c.To = ends[0], ends[1]
			c.Started += f.Started
			byEnds[ends] = c
		}
	}

	out := slices.Collect(maps.Values(byEnds))
	slices.SortFunc(out, func(a, b conversation) int {
		return cmp.Or(cmp.Compare(b.Sent+b.Received, a.Sent+a.Received), cmp.Compare(b.Started, a.Started),
			strings.Compare(a.From, b.From), strings.Compare(a.To, b.To))
	})
	return out[:min(len(out), maxConversations)]
}

// conversationsOn returns the conversations that one node reports, with their rates since its last
// reading. One between two endpoints starts at the lower ID, so that both nodes describe it alike.
func (index addressIndex) conversationsOn(reading, last traffic.Reading) (out []conversation) {
	elapsed := reading.At.Sub(last.At)
	lastCounters := map[traffic.Conversation]traffic.Conversation{}
	for _, c := range last.Conversations {
		lastCounters[pairOf(c)] = c
	}

	for _, c := range reading.Conversations {
		old := lastCounters[pairOf(c)]
		line := conversation{
			From:        string(c.Endpoint),
			To:          index.peerOf(c),
			Connections: c.Connections,
			Sent:        perSecond(c.Sent, old.Sent, elapsed),
			Received:    perSecond(c.Received, old.Received, elapsed),
		}
		if line.To < line.From && index.isEndpoint[line.To] {
			line.From, line.To = line.To, line.From
			line.Sent, line.Received = line.Received, line.Sent
		}
		out = append(out, line)
	}
	return out
}

// lineOf returns the ends of a flow's conversation, and reports whether it has one.
func (index addressIndex) lineOf(f flowEnds) (ends [2]string, ok bool) {
	from, to := f.client, f.server
	if from == "" || (to < from && index.isEndpoint[to]) {
		from, to = to, from
	}
	return [2]string{from, cmp.Or(to, f.outside.String())}, to != "" || f.outside.IsValid()
}

// pairOf returns a conversation without its counters, as a map key.
func pairOf(c traffic.Conversation) traffic.Conversation {
	return traffic.Conversation{Endpoint: c.Endpoint, Peer: c.Peer}
}

// scopedAddr is an address within a network. Different networks may use the same subnet.
type scopedAddr struct {
	network overlay.NetworkID
	ip      netip.Addr
}

// addressIndex maps addresses to the IDs of endpoints and services.
type addressIndex struct {
	owner      map[scopedAddr]string
	network    map[overlay.EndpointID]overlay.NetworkID
	isEndpoint map[string]bool
}

func indexAddresses(snapshot Snapshot) addressIndex {
	index := addressIndex{
		owner:      map[scopedAddr]string{},
		network:    map[overlay.EndpointID]overlay.NetworkID{},
		isEndpoint: map[string]bool{},
	}

	for _, s := range snapshot.Services {
		for _, ip := range s.VIPs {
			index.owner[scopedAddr{s.NetworkID, ip}] = string(s.ID)
		}
	}
	for _, e := range snapshot.Endpoints {
		index.network[e.ID] = e.NetworkID
		index.isEndpoint[string(e.ID)] = true
		for _, ip := range []netip.Prefix{e.IPv4, e.IPv6} {
			if ip.IsValid() {
				index.owner[scopedAddr{e.NetworkID, ip.Addr()}] = string(e.ID)
			}
		}
	}
	return index
}

// peerOf returns the ID of a conversation's remote end, or its address if it is external.
func (index addressIndex) peerOf(c traffic.Conversation) string {
	return cmp.Or(index.owner[scopedAddr{index.network[c.Endpoint], c.Peer}], c.Peer.String())
}

// history is the bytes transferred in each recent minute, oldest first.
type history struct{ Received, Sent []uint64 }

// histories returns the history of each network and node, by ID.
func histories(all []traffic.Reading) map[string]history {
	out := map[string]history{}
	for _, reading := range all {
		for _, h := range reading.History {
			for _, id := range []string{string(h.Network), string(reading.Node)} {
				previous := out[id]
				out[id] = history{Received: sum(previous.Received, h.Received), Sent: sum(previous.Sent, h.Sent)}
			}
		}
	}
	return out
}

// sum adds two series that end at the same minute.
func sum(a, b []uint64) []uint64 {
	if len(a) < len(b) {
		a, b = b, a
	}
	out := slices.Clone(a)
	for i, v := range b {
		out[len(a)-len(b)+i] += v
	}
	return out
}
