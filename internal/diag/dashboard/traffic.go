package dashboard

import (
	"cmp"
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
	previous, out := byNode(before), map[overlay.EndpointID]rate{}
	for _, t := range now {
		was, took := previous[t.Node], t.At.Sub(previous[t.Node].At)
		counted := map[overlay.EndpointID]traffic.Counters{}
		for _, e := range was.Endpoints {
			counted[e.Endpoint] = e
		}
		for _, e := range t.Endpoints {
			if b, ok := counted[e.Endpoint]; ok {
				r := rate{perSecond(e.Received, b.Received, took), perSecond(e.Sent, b.Sent, took)}
				if r != (rate{}) {
					out[e.Endpoint] = r
				}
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
func perSecond(now, before uint64, took time.Duration) uint64 {
	if now < before || took <= 0 {
		return 0
	}
	return uint64(float64(now-before) / took.Seconds())
}

// conversation is one line on the map. From is an endpoint. To is an endpoint, a service or an
// external address.
type conversation struct {
	From, To       string
	Connections    int
	Sent, Received uint64 // bytes per second, as seen by From
}

// maxConversations limits the number of lines on the map.
const maxConversations = 300

// conversations returns the connected pairs, with the busiest first. If both ends report a pair,
// the larger values are used.
func conversations(p, before Snapshot) []conversation {
	index := indexAddresses(p)
	previous, found := byNode(before.Traffic), map[[2]string]conversation{}
	for _, t := range p.Traffic {
		was, counted := previous[t.Node], map[traffic.Conversation]traffic.Conversation{}
		for _, c := range was.Conversations {
			counted[pairOf(c)] = c
		}
		took := t.At.Sub(was.At)
		for _, c := range t.Conversations {
			b := counted[pairOf(c)]
			line := conversation{
				string(c.Endpoint), index.peerOf(c), c.Connections,
				perSecond(c.Sent, b.Sent, took), perSecond(c.Received, b.Received, took),
			}
			if line.To < line.From && index.endpoints[line.To] {
				line = conversation{line.To, line.From, line.Connections, line.Received, line.Sent}
			}
			key := [2]string{line.From, line.To}
			other := found[key]
			line.Connections = max(line.Connections, other.Connections)
			line.Sent = max(line.Sent, other.Sent)
			line.Received = max(line.Received, other.Received)
			found[key] = line
		}
	}
	out := make([]conversation, 0, len(found))
	for _, c := range found {
		out = append(out, c)
	}
	slices.SortFunc(out, func(a, b conversation) int {
		return cmp.Or(cmp.Compare(b.Sent+b.Received, a.Sent+a.Received),
			strings.Compare(a.From, b.From), strings.Compare(a.To, b.To))
	})
	return out[:min(len(out), maxConversations)]
}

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
	owner     map[scopedAddr]string
	network   map[overlay.EndpointID]overlay.NetworkID
	endpoints map[string]bool
}

func indexAddresses(p Snapshot) addressIndex {
	out := addressIndex{map[scopedAddr]string{}, map[overlay.EndpointID]overlay.NetworkID{}, map[string]bool{}}
	for _, s := range p.Services {
		for _, ip := range s.VIPs {
			out.owner[scopedAddr{s.NetworkID, ip}] = string(s.ID)
		}
	}
	for _, e := range p.Endpoints {
		out.network[e.ID], out.endpoints[string(e.ID)] = e.NetworkID, true
		for _, ip := range []netip.Prefix{e.IPv4, e.IPv6} {
			if ip.IsValid() {
				out.owner[scopedAddr{e.NetworkID, ip.Addr()}] = string(e.ID)
			}
		}
	}
	return out
}

// peerOf returns the ID of a conversation's remote end, or its address if it is external.
func (p addressIndex) peerOf(c traffic.Conversation) string {
	return cmp.Or(p.owner[scopedAddr{p.network[c.Endpoint], c.Peer}], c.Peer.String())
}

// history is the bytes transferred in each recent minute, oldest first.
type history struct{ Received, Sent []uint64 }

// histories returns the history of each network and node, by ID.
func histories(all []traffic.Reading) map[string]history {
	out := map[string]history{}
	for _, t := range all {
		for _, h := range t.History {
			for _, id := range []string{string(h.Network), string(t.Node)} {
				previous := out[id]
				out[id] = history{sum(previous.Received, h.Received), sum(previous.Sent, h.Sent)}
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
