//go:build linux

package meter

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// Limits for one endpoint, so that a port scan or a busy public server takes little memory.
const (
	maxEdgesPerEndpoint = 512
	maxPublicEdges      = 32 // further public addresses are counted together
)

// edgeKey identifies an edge of one endpoint.
type edgeKey struct {
	peer    netip.Addr
	inbound bool
	proto   string
	port    uint16
}

type edgeCounters struct {
	open           int
	started        float64 // an estimate, because a sampled packet may stand for several
	sent, received uint64
	active         time.Time
}

// edgeTable counts the traffic of one endpoint by peer, direction and port.
type edgeTable struct {
	subnets []netip.Prefix // the endpoint's addresses, with the lengths of their subnets
	edges   map[edgeKey]*edgeCounters
	public  int                       // the number of edges with a public address
	sockets map[socketID]socketTotals // the open connections at the last reading; nil before the first
}

type (
	socketID     struct{ local, peer netip.AddrPort }
	socketTotals struct{ sent, received uint64 }
)

func newEdgeTable(e overlay.Endpoint) *edgeTable {
	return &edgeTable{subnets: []netip.Prefix{e.IPv4, e.IPv6}, edges: map[edgeKey]*edgeCounters{}}
}

func (t *edgeTable) isOwn(a netip.Addr) bool {
	return slices.ContainsFunc(t.subnets, func(p netip.Prefix) bool { return p.Addr() == a })
}

func (t *edgeTable) isPublic(a netip.Addr) bool {
	isNeighbor := slices.ContainsFunc(t.subnets, func(p netip.Prefix) bool { return p.Contains(a) })
	return a.IsGlobalUnicast() && !a.IsPrivate() && !isNeighbor
}

// edge returns the counters for a key, and adds them if necessary. It returns nil if the table is full.
func (t *edgeTable) edge(key edgeKey) *edgeCounters {
	if t.edges[key] == nil && t.isPublic(key.peer) && t.public >= maxPublicEdges {
		key.peer = netip.Addr{}
	}
	if c := t.edges[key]; c != nil || len(t.edges) >= maxEdgesPerEndpoint {
		return c
	}

	if t.isPublic(key.peer) {
		t.public++
	}
	t.edges[key] = &edgeCounters{}
	return t.edges[key]
}

// keyOf returns the edge that a packet starts. UDP has no handshake, so the lower port is taken for
// the server's, and packets from it for replies.
func (t *edgeTable) keyOf(p hostinfo.FlowStart) (key edgeKey, ok bool) {
	isReply := p.Proto == "udp" && p.From.Port() < p.To.Port()
	key = edgeKey{proto: p.Proto, port: p.To.Port()}
	switch from, to := p.From.Addr(), p.To.Addr(); {
	case isReply:
		return key, false
	case t.isOwn(from) && (to.IsGlobalUnicast() || to.IsLinkLocalUnicast()):
		key.peer = to
	case t.isOwn(to):
		key.peer, key.inbound = from, true
	}
	return key, key.peer.IsValid()
}

// addPackets counts sampled packets, and attributes the missed ones to the same edges in proportion.
// If the endpoint may have sent probes, its packets add no new edge, and neither do those of other nodes' probes.
func (t *edgeTable) addPackets(packets []hostinfo.FlowStart, missed int, sentProbes bool, now time.Time) {
	for _, p := range packets {
		key, ok := t.keyOf(p)
		mayBeProbe := (sentProbes && !key.inbound || key.port == hostinfo.ProbePort) && t.edges[key] == nil
		if !ok || mayBeProbe {
			continue
		}
		if c := t.edge(key); c != nil {
			c.started += 1 + float64(missed)/float64(len(packets))
			c.active = now
		}
	}
}

// setConnections records the open connections, and the bytes that they carried since the last call.
func (t *edgeTable) setConnections(all []connection, now time.Time) {
	for _, c := range t.edges {
		c.open = 0
	}

	previous := t.sockets
	t.sockets = make(map[socketID]socketTotals, len(all))
	for _, conn := range all {
		key := edgeKey{peer: conn.Peer.Addr(), inbound: conn.inbound, proto: "tcp", port: conn.Peer.Port()}
		if conn.inbound {
			key.port = conn.Local.Port()
		}
		isHealthCheck := t.isOwn(key.peer)
		mayBeProbe := conn.Received == 0 && conn.Sent <= 1 && t.edges[key] == nil // the SYN counts as a byte
		if isHealthCheck || mayBeProbe {
			continue
		}
		c := t.edge(key)
		if c == nil {
			continue
		}

		id := socketID{conn.Local, conn.Peer}
		t.sockets[id] = socketTotals{conn.Sent, conn.Received}
		c.open++
		c.active = now
		if old := previous[id]; previous != nil && conn.Sent >= old.sent && conn.Received >= old.received {
			c.sent += conn.Sent - old.sent
			c.received += conn.Received - old.received
		}
	}
}

// expire removes the edges that have been idle for too long.
func (t *edgeTable) expire(now time.Time) {
	maps.DeleteFunc(t.edges, func(key edgeKey, c *edgeCounters) bool {
		expired := now.Sub(c.active) > traffic.EdgeLifetime
		if expired && t.isPublic(key.peer) {
			t.public--
		}
		return expired
	})
}

func (t *edgeTable) appendTo(all []traffic.Edge, id overlay.EndpointID, now time.Time) []traffic.Edge {
	for key, c := range t.edges {
		all = append(all, traffic.Edge{
			Endpoint: id, Peer: key.peer, Inbound: key.inbound, Proto: key.proto, Port: key.port,
			Open: c.open, Started: uint64(c.started), Sent: c.sent, Received: c.received, Idle: now.Sub(c.active),
		})
	}
	return all
}

// mostRecent sorts edges by their last activity, and returns as many as a reading may have.
func mostRecent(all []traffic.Edge) []traffic.Edge {
	slices.SortFunc(all, func(a, b traffic.Edge) int {
		return cmp.Or(cmp.Compare(a.Idle, b.Idle), cmp.Compare(b.Started, a.Started),
			cmp.Compare(a.Endpoint, b.Endpoint), a.Peer.Compare(b.Peer), cmp.Compare(a.Port, b.Port))
	})
	return all[:min(len(all), traffic.MaxEdges)]
}
