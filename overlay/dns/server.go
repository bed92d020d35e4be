package dns

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

const (
	maxQuerySize = 4096             // largest query, in bytes
	idleTimeout  = 10 * time.Second // of a TCP connection
	errorBackoff = 10 * time.Millisecond
	closeGrace   = 500 * time.Millisecond // for queries in flight during Close
)

// PacketConn is a UDP socket.
type PacketConn interface {
	ReadFromUDPAddrPort([]byte) (int, netip.AddrPort, error)
	WriteToUDPAddrPort([]byte, netip.AddrPort) (int, error)
}

// Upstream resolves the queries that heddle cannot answer. It must be safe for concurrent use.
type Upstream interface {
	// Forward returns the upstream's reply unchanged, except that it has the query's ID.
	Forward(ctx context.Context, raw []byte, q *msg.Msg) ([]byte, error)
	// Probe returns a function that probes for forwarding loops, or nil if no probe is due.
	Probe() func(context.Context)
	// MarkLoop records that a query for a lower-case name in LoopDomain has arrived. If that
	// reveals a new loop, it returns the server responsible and true.
	MarkLoop(name string) (netip.AddrPort, bool)
}

// Server is a DNS server. It is safe for concurrent use.
type Server struct {
	upstream     Upstream
	gate         Gate        // may be nil
	engine       *Engine     // of the only client; may be nil
	hostUpstream Upstream    // for ForwardFromHost
	hostRoutes   HostRoutes  // may be nil
	clientNS     datapath.NS // namespace of the only client; zero if the server is for networks
	counts       *Counts
	log          *slog.Logger
	table        atomic.Pointer[zone.Table]
	latest       func() *zone.Table // see WithLatestTable; may be nil
	limiter      limiter
	warnings     warnings
	ctx          context.Context // for forwarded queries
	cancel       context.CancelFunc
	inFlight     sync.WaitGroup // forwarded queries and TCP connections
}

// NewServer returns a server with no table. Several servers may share counts.
func NewServer(upstream Upstream, counts *Counts, log *slog.Logger) *Server {
	s := &Server{upstream: upstream, counts: counts, log: log, limiter: limiter{totals: counts}}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// NewServerInside is like NewServer, for sockets inside one workload's namespace. If upstream is a
// Chained resolver, queries are forwarded even if all the workload's networks are internal.
func NewServerInside(ns datapath.NS, upstream Upstream, counts *Counts, log *slog.Logger) *Server {
	s := NewServer(upstream, counts, log)
	s.clientNS = ns
	return s
}

// WithLatestTable makes a workload's server answer from the newest table, without waiting for SetTable. The
// kernel may already enforce that table's policy, and would then drop the connections to an address that
// the gate has not seen. Call it before serving.
func (s *Server) WithLatestTable(latest func() *zone.Table) *Server {
	s.latest = latest
	return s
}

// client returns the client that sent a query from an address in a network, or nil.
func (s *Server) client(network overlay.NetworkID, from netip.Addr) *zone.Client {
	if s.clientNS == (datapath.NS{}) {
		return s.table.Load().Client(network, from)
	}

	client := s.onlyClient()
	if _, chained := s.upstream.(Chained); client != nil && (chained || s.engine.givesEgress(client)) {
		withFallback := *client
		withFallback.HasFallback = true
		return &withFallback
	}
	return client
}

// onlyClient returns the client of a workload's server, or nil. A workload that the latest table lacks
// keeps its names until the server is closed, because its queries are still redirected.
func (s *Server) onlyClient() *zone.Client {
	if s.latest != nil {
		if client := s.latest().ClientIn(s.clientNS); client != nil {
			return client
		}
	}
	return s.table.Load().ClientIn(s.clientNS)
}

// SetTable replaces the table that queries are answered from.
func (s *Server) SetTable(t *zone.Table) { s.table.Store(t) }

// Close waits briefly for queries in flight, then cancels them. ServePackets and ServeStreams must
// have returned.
func (s *Server) Close() {
	timer := time.AfterFunc(closeGrace, s.cancel)
	s.inFlight.Wait()
	timer.Stop()
	s.cancel()
}

// ServePackets serves a network's UDP socket until it is closed or its deadline passes. A query
// that was already read is still answered.
func (s *Server) ServePackets(network overlay.NetworkID, c PacketConn) {
	buf := make([]byte, maxQuerySize)
	queue := newQueue(c)
	for {
		n, from, err := c.ReadFromUDPAddrPort(buf)
		if isShutdown(err) {
			return
		}
		if err != nil {
			s.log.Debug("failed to read DNS query", "network", network, "err", err)
			time.Sleep(errorBackoff) // avoid a busy loop
			continue
		}

		now := time.Now()
		backlogged := queue.backlogged(now)
		client := s.client(network, from.Addr().Unmap())
		if client == nil {
			continue
		}
		if lost := queue.takeLost(); lost > 0 {
			s.overflowed(client, lost, now)
		}
		s.handlePacket(client, c, buf[:n], from, now, backlogged)
	}
}

// isShutdown reports whether err means that a socket's owner has ended serving on it.
func isShutdown(err error) bool {
	return errors.Is(err, net.ErrClosed) || errors.Is(err, os.ErrDeadlineExceeded)
}

// handlePacket answers a UDP query, or starts a goroutine that forwards it.
func (s *Server) handlePacket(
	client *zone.Client, c PacketConn, raw []byte, from netip.AddrPort, now time.Time, backlogged bool,
) {
	if !s.limiter.allowQuery(client.Namespace, now, backlogged) {
		s.exceeded(client, limitRate, now)
		if isShared := s.clientNS == (datapath.NS{}); isShared && backlogged {
			return // a reply would delay the queries of other workloads
		}
		if reply, ok := serverFailure(client, raw); ok {
			_, _ = c.WriteToUDPAddrPort(reply, from)
		}
		return
	}

	reply, q, action := s.answer(client, raw, true)
	switch action {
	case replied:
		s.checkLoop(q)
		_, _ = c.WriteToUDPAddrPort(reply, from) // the client may be gone
		s.counts.addLocal(now, reply)
		s.countLookup(client, q, reply)
	case forward:
		release, ok := s.limiter.acquireForward(client.Namespace, now)
		if !ok {
			s.exceeded(client, limitForwards, now)
			_, _ = c.WriteToUDPAddrPort(q.emptyReply(msg.RcodeServerFailure), from)
			return
		}

		raw = append([]byte(nil), raw...) // the caller reuses its buffer
		s.inFlight.Go(func() {
			defer release()
			reply := s.finish(client, raw, q)
			if s.ctx.Err() != nil {
				return // the client retries, and the next daemon answers
			}
			_, _ = c.WriteToUDPAddrPort(reply, from)
		})
	}
}

// serverFailure returns a SERVFAIL reply, or false if raw is not a query.
func serverFailure(client *zone.Client, raw []byte) ([]byte, bool) {
	_, q, action := answer(client, raw, true)
	if action == drop {
		return nil, false
	}
	return q.emptyReply(msg.RcodeServerFailure), true
}

// checkLoop logs a forwarding loop if q is one of this server's own probes.
func (s *Server) checkLoop(q *query) {
	if len(q.Question) == 0 || len(q.Question[0].Name) != loopNameLen {
		return
	}
	if server, isNew := s.upstream.MarkLoop(strings.ToLower(q.Question[0].Name)); isNew {
		s.log.Warn("DNS forwarding loop: skipping an upstream resolver that forwards queries back to heddle",
			"server", server)
	}
}

// forwardQuery returns the upstream's reply, truncated to the size that the client accepts.
func (s *Server) forwardQuery(upstream Upstream, raw []byte, q *query) []byte {
	if probe := upstream.Probe(); probe != nil {
		s.inFlight.Go(func() { probe(s.ctx) })
	}

	start := time.Now()
	reply, err := upstream.Forward(s.ctx, raw, &q.Msg)
	s.counts.addForwarded(start, err)
	if err != nil {
		lasting.Record(s.log, 0, "the upstream resolvers do not answer some DNS queries; `heddle doctor` tests them", "err", err)
		return q.emptyReply(msg.RcodeServerFailure)
	}

	if q.isEmptyNonTerminal && rcodeOf(reply) == msg.RcodeNameError { // the name exists here
		return q.emptyReply(msg.RcodeSuccess)
	}
	if isHeaderOnly(reply) { // some clients ignore a reply without the question
		q.Extra = nil // EDNS may be what the upstream rejected
		return q.emptyReply(rcodeOf(reply))
	}

	if len(reply) <= q.maxReplySize {
		return reply
	}
	var r msg.Msg
	if r.Unpack(reply) != nil {
		return q.emptyReply(msg.RcodeServerFailure)
	}
	return q.pack(&r)
}

// ServeStreams serves a network's TCP listener until it is closed or its deadline passes.
func (s *Server) ServeStreams(network overlay.NetworkID, l net.Listener) {
	for {
		c, err := l.Accept()
		if isShutdown(err) {
			return
		}
		if err != nil {
			s.log.Debug("failed to accept DNS connection", "network", network, "err", err)
			time.Sleep(errorBackoff)
			continue
		}
		s.startStream(network, c)
	}
}

// startStream serves a TCP connection in a new goroutine. It closes the connection instead if the
// client is unknown or has too many.
func (s *Server) startStream(network overlay.NetworkID, c net.Conn) {
	remote, _ := netip.ParseAddrPort(c.RemoteAddr().String())
	from := remote.Addr().Unmap()
	client := s.client(network, from)
	if client == nil {
		c.Close()
		return
	}

	release, ok := s.limiter.acquireStream(client.Namespace, time.Now())
	if !ok {
		s.exceeded(client, limitStreams, time.Now())
		c.Close()
		return
	}

	s.inFlight.Go(func() {
		defer release()
		defer c.Close()
		stop := context.AfterFunc(s.ctx, func() { c.Close() })
		defer stop()
		s.handleStream(network, c, from)
	})
}

// handleStream answers the length-prefixed queries on a TCP connection in order (RFC 7766).
func (s *Server) handleStream(network overlay.NetworkID, c net.Conn, from netip.Addr) {
	var prefix [2]byte
	for {
		_ = c.SetDeadline(time.Now().Add(idleTimeout))
		if _, err := io.ReadFull(c, prefix[:]); err != nil {
			return
		}
		length := binary.BigEndian.Uint16(prefix[:])
		if length > maxQuerySize {
			return
		}
		raw := make([]byte, length)
		if _, err := io.ReadFull(c, raw); err != nil {
			return
		}

		reply, ok := s.answerStreamQuery(network, from, raw)
		if !ok {
			return
		}
		if _, err := c.Write(withLengthPrefix(reply)); err != nil {
			return
		}
	}
}

// answerStreamQuery returns the reply to a TCP query, or false if the connection must be closed.
func (s *Server) answerStreamQuery(network overlay.NetworkID, from netip.Addr, raw []byte) ([]byte, bool) {
	now := time.Now()
	client := s.client(network, from)
	if client == nil {
		return nil, false
	}
	if !s.limiter.allowQuery(client.Namespace, now, false) {
		s.exceeded(client, limitRate, now)
		return serverFailure(client, raw)
	}

	reply, q, action := s.answer(client, raw, false)
	switch action {
	case drop:
		return nil, false
	case replied:
		s.counts.addLocal(now, reply)
		s.countLookup(client, q, reply)
	case forward:
		release, ok := s.limiter.acquireForward(client.Namespace, now)
		if !ok {
			s.exceeded(client, limitForwards, now)
			return q.emptyReply(msg.RcodeServerFailure), true
		}
		reply = s.finish(client, raw, q)
		release()
	}

	s.checkLoop(q)
	return reply, true
}
