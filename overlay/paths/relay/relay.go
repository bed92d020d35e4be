// Package relay connects nodes that cannot reach each other, such as NATed ones.
//
// Any node can be a relay. A node keeps two mutually authenticated TLS connections to each relay that
// it uses. A relay forwards datagrams and splices streams between those connections. The destination
// is a node ID and a service, never an IP address, and the source is the node in the sender's
// certificate. See overlay/paths/DESIGN.md.
package relay

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Service identifies the receiver of a datagram or stream on the destination node.
type Service uint8

// The values are part of the protocol.
const (
	Gossip     Service = 1 // datagrams and streams for the gossip port
	Control    Service = 2 // streams for the control port
	Paths      Service = 3 // datagrams that negotiate direct paths
	WireGuard0 Service = 4 // packets for the first WireGuard device
	WireGuard1 Service = 5 // packets for the second WireGuard device

	numServices = 6
)

// channel returns the channel that carries the service.
func (s Service) channel() channel {
	if s == WireGuard0 || s == WireGuard1 {
		return dataChannel
	}
	return controlChannel
}

// Config configures a Node. All fields are required.
type Config struct {
	Self overlay.NodeID
	// Listen returns the connections of an ALPN protocol, after their TLS handshake.
	Listen func(alpn string) net.Listener
	// Dial connects to a relay and authenticates it.
	Dial func(ctx context.Context, relay overlay.NodeID, alpn string) (net.Conn, error)
	// Peer returns the authenticated node of a TLS connection.
	Peer func(tls.ConnectionState) (overlay.NodeID, error)
	// Member reports whether a node is a current member of the cluster.
	Member func(overlay.NodeID) bool
	Log    *slog.Logger
}

// Node is this node's client of the relays and its own relay server. It is safe for concurrent use.
// It has no timers or sockets while no node uses a relay.
type Node struct {
	cfg       Config
	self      rawID
	receivers [numServices]atomic.Pointer[func(overlay.NodeID, []byte)]
	acceptors [numServices]atomic.Pointer[func(net.Conn)]
	tasks     sync.WaitGroup

	forwarded, queueFull, unroutable atomic.Uint64

	mu      sync.RWMutex
	links   [len(alpns)][]*link // by channel, in the order of the relays
	server  *server             // nil until the first Update
	clients map[sessionKey]*session
	drained []overlay.NodeID // relays that are the last resort
	closed  bool
}

// New returns a node without relays. The caller must call Close.
func New(cfg Config) *Node {
	self, _ := parseID(cfg.Self)
	return &Node{cfg: cfg, self: self, clients: map[sessionKey]*session{}}
}

// Update sets the relays that this node connects to, and ends the sessions of nodes that are no longer members.
func (n *Node) Update(relays []overlay.NodeID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed {
		return
	}

	for ch := range n.links {
		n.links[ch] = n.updateLinks(channel(ch), relays)
	}

	if n.server == nil {
		n.server = n.startServer()
	}

	for _, s := range n.clients {
		if !n.cfg.Member(s.id) {
			s.close()
		}
	}
}

// SetDrained sets the relays that may be about to stop. They carry traffic for other nodes only if no
// other relay works.
func (n *Node) SetDrained(relays []overlay.NodeID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.drained = relays
}

// updateLinks starts and stops a channel's links to match relays, and returns the resulting ones.
// The caller must hold n.mu.
func (n *Node) updateLinks(ch channel, relays []overlay.NodeID) (links []*link) {
	previous := n.links[ch]
	for _, id := range relays {
		if i := slices.IndexFunc(previous, func(l *link) bool { return l.id == id }); i >= 0 {
			links = append(links, previous[i])
		} else if raw, ok := parseID(id); ok && id != n.cfg.Self {
			links = append(links, n.startLink(sessionKey{peer: raw, channel: ch}))
		}
	}

	for _, l := range previous {
		if !slices.Contains(links, l) {
			l.stop()
		}
	}
	return links
}

// Close ends all sessions and waits for the node's goroutines.
func (n *Node) Close() {
	n.Update(nil)
	n.mu.Lock()
	if !n.closed {
		n.server.stop()
	}
	n.closed = true
	n.mu.Unlock()
	n.tasks.Wait()
}

// Receive sets the receiver of a service's datagrams. It is called concurrently, and must not block
// or keep b. from is the sender as authenticated by the relay, so a compromised relay can spoof it.
func (n *Node) Receive(s Service, receiver func(from overlay.NodeID, b []byte)) {
	n.receivers[s].Store(&receiver)
}

// Send queues a copy of a datagram for a node, and reports whether it did. It never blocks. As with
// UDP, the datagram may still be lost.
func (n *Node) Send(to overlay.NodeID, service Service, b []byte) bool {
	raw, ok := parseID(to)
	if !ok || len(b) > MaxDatagram {
		return false
	}

	s, direct := n.route(raw, service.channel(), nil)
	if s == nil {
		n.unroutable.Add(1)
		return false
	}
	if direct {
		raw = n.self // a relay names the source
	}
	return n.enqueue(s, frame{kind: kindDatagram, service: service, node: raw, payload: b})
}

// enqueue queues a frame on a session, and counts it if it is dropped.
func (n *Node) enqueue(s *session, f frame) bool {
	ok := s.send(f)
	if !ok {
		n.queueFull.Add(1)
	}
	return ok
}

// deliver passes a datagram for this node to the receiver of its service.
func (n *Node) deliver(from overlay.NodeID, f frame) {
	if f.service >= numServices {
		return
	}
	if receiver := n.receivers[f.service].Load(); receiver != nil {
		(*receiver)(from, f.payload)
	}
}

// Via returns the relay that currently carries a service's datagrams to a node. It can be this node
// or the destination. It reports false if no relay is connected.
func (n *Node) Via(to overlay.NodeID, service Service) (relay overlay.NodeID, ok bool) {
	raw, _ := parseID(to)
	s, direct := n.route(raw, service.channel(), nil)
	if !s.healthy() {
		return "", false
	}
	if direct {
		return n.cfg.Self, true
	}
	return s.id, true
}

// Status is the state of this node's connections to one relay.
type Status struct {
	Relay overlay.NodeID
	RTT   time.Duration
	Err   error // nil if both connections work
}

// Relays returns the status of each relay other than this node.
func (n *Node) Relays() (all []Status) {
	n.mu.RLock()
	defer n.mu.RUnlock()
	for i, l := range n.links[controlChannel] {
		status := l.status()
		if status.Err == nil {
			status = n.links[dataChannel][i].status()
		}
		all = append(all, status)
	}
	return all
}

// Counters count datagrams since the node was created.
type Counters struct {
	Forwarded uint64 // for other nodes, as a relay
	QueueFull uint64 // dropped because a connection's queue was full
	NoRoute   uint64 // dropped because no session leads to the destination
}

// Counters returns the current counts.
func (n *Node) Counters() Counters {
	return Counters{Forwarded: n.forwarded.Load(), QueueFull: n.queueFull.Load(), NoRoute: n.unroutable.Load()}
}
