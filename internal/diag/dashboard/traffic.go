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

// rate is in bytes a second.
type rate struct{ Received, Sent uint64 }

// rates are those of endpoints between two readings.
func rates(now, before []traffic.Reading) map[overlay.EndpointID]rate {
	had, out := byNode(before), map[overlay.EndpointID]rate{}
	for _, t := range now {
		was, took := had[t.Node], t.At.Sub(had[t.Node].At)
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

// perSecond is 0 where a counter began anew.
func perSecond(now, before uint64, took time.Duration) uint64 {
	if now < before || took <= 0 {
		return 0
	}
	return uint64(float64(now-before) / took.Seconds())
}

// conversation is a line of the picture. From is an endpoint; To is one, a service or an address
// outside of the cluster's networks.
type conversation struct {
	From, To       string
	Connections    int
	Sent, Received uint64 // bytes a second, as From sees it
}

// mostConversations bounds the lines of the picture.
const mostConversations = 300

// conversations are who talks to whom, those of most bytes first. Both ends of one tell of it: the
// larger figure is taken.
func conversations(p, before Picture) []conversation {
	places := placesOf(p)
	had, found := byNode(before.Traffic), map[[2]string]conversation{}
	for _, t := range p.Traffic {
		was, counted := had[t.Node], map[traffic.Conversation]traffic.Conversation{}
		for _, c := range was.Conversations {
			counted[pairOf(c)] = c
		}
		took := t.At.Sub(was.At)
		for _, c := range t.Conversations {
			b := counted[pairOf(c)]
			line := conversation{
				string(c.Endpoint), places.at(c), c.Connections,
				perSecond(c.Sent, b.Sent, took), perSecond(c.Received, b.Received, took),
			}
			if line.To < line.From && places.endpoints[line.To] {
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
	return out[:min(len(out), mostConversations)]
}

func pairOf(c traffic.Conversation) traffic.Conversation {
	return traffic.Conversation{Endpoint: c.Endpoint, Peer: c.Peer}
}

// place is an address in a network: subnets of several may be the same.
type place struct {
	network overlay.NetworkID
	ip      netip.Addr
}

// places are what is at which address.
type places struct {
	what      map[place]string
	network   map[overlay.EndpointID]overlay.NetworkID
	endpoints map[string]bool
}

func placesOf(p Picture) places {
	out := places{map[place]string{}, map[overlay.EndpointID]overlay.NetworkID{}, map[string]bool{}}
	for _, s := range p.Services {
		for _, ip := range s.VIPs {
			out.what[place{s.NetworkID, ip}] = string(s.ID)
		}
	}
	for _, e := range p.Endpoints {
		out.network[e.ID], out.endpoints[string(e.ID)] = e.NetworkID, true
		for _, ip := range []netip.Prefix{e.IPv4, e.IPv6} {
			if ip.IsValid() {
				out.what[place{e.NetworkID, ip.Addr()}] = string(e.ID)
			}
		}
	}
	return out
}

// at is who is at the far end of a conversation.
func (p places) at(c traffic.Conversation) string {
	return cmp.Or(p.what[place{p.network[c.Endpoint], c.Peer}], c.Peer.String())
}

// history is bytes in each of the last minutes, the oldest first.
type history struct{ Received, Sent []uint64 }

// histories are those of networks and of nodes, by their IDs.
func histories(all []traffic.Reading) map[string]history {
	out := map[string]history{}
	for _, t := range all {
		for _, h := range t.History {
			for _, id := range []string{string(h.Network), string(t.Node)} {
				had := out[id]
				out[id] = history{sum(had.Received, h.Received), sum(had.Sent, h.Sent)}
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
