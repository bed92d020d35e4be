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
	upstream Upstream
	gate     Gate        // may be nil
	host     Upstream    // for ForwardFromHost
	inside   datapath.NS // namespace of the only client; zero if the server is for networks
	counts   *Counts
	log      *slog.Logger
	table    atomic.Pointer[zone.Table]
	limiter  limiter
	ctx      context.Context // for forwarded queries
	cancel   context.CancelFunc
	inFlight sync.WaitGroup // forwarded queries and TCP connections
}

// NewServer returns a server with no table. Several servers may share c.
func NewServer(u Upstream, c *Counts, log *slog.Logger) *Server {
	s := &Server{upstream: u, counts: c, log: log}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// NewServerInside is like NewServer, for sockets inside one workload's namespace. If u is a Chained
// resolver, queries are forwarded even if all the workload's networks are internal.
func NewServerInside(ns datapath.NS, u Upstream, c *Counts, log *slog.Logger) *Server {
	s := NewServer(u, c, log)
	s.inside = ns
	return s
}

// Clone returns a server with the same upstream and the current names, which is closed separately.
func (s *Server) Clone() *Server {
	c := NewServerInside(s.inside, s.upstream, s.counts, s.log).WithGate(s.gate, s.host)
	c.SetTable(s.table.Load())
	return c
}

// client returns the client that sent a query from an address in a network, or nil.
func (s *Server) client(network overlay.NetworkID, from netip.Addr) *zone.Client {
	if s.inside == (datapath.NS{}) {
		return s.table.Load().Client(network, from)
	}
	a := s.table.Load().ClientIn(s.inside)
	if _, chained := s.upstream.(Chained); chained && a != nil {
		withFallback := *a
		withFallback.HasFallback = true
		return &withFallback
	}
	return a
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
	buf, q := make([]byte, maxQuerySize), newQueue(c)
	for {
		n, from, err := c.ReadFromUDPAddrPort(buf)
		switch {
		case err == nil:
			now := time.Now()
			s.handlePacket(network, c, buf[:n], from, now, q.backlogged(now))
		case errors.Is(err, net.ErrClosed) || errors.Is(err, os.ErrDeadlineExceeded):
			return
		default:
			s.log.Debug("failed to read DNS query", "network", network, "err", err)
			time.Sleep(errorBackoff) // avoid a busy loop
		}
	}
}

func (s *Server) handlePacket(
	network overlay.NetworkID, c PacketConn, raw []byte, from netip.AddrPort, now time.Time,
	backlogged bool,
) {
	a := s.client(network, from.Addr().Unmap())
	if a == nil {
		return
	}
	if !s.limiter.allowQuery(a.Namespace, now, backlogged) {
		s.counts.dropped.Add(1)
		return
	}
	reply, q, action := answer(a, raw, true)
	switch action {
	case replied:
		s.checkLoop(q)
		_, _ = c.WriteToUDPAddrPort(reply, from) // the client may be gone
		s.counts.answered(now, reply)
	case forward:
		done, ok := s.limiter.acquireForward(a.Namespace, now)
		if !ok {
			s.counts.dropped.Add(1)
			return
		}
		raw = append([]byte(nil), raw...)
		s.inFlight.Go(func() {
			defer done()
			if reply := s.forwardUnderPolicy(a, raw, q); s.ctx.Err() == nil {
				_, _ = c.WriteToUDPAddrPort(reply, from)
			} // otherwise the client retries, and the next daemon answers
		})
	}
}

// checkLoop logs a forwarding loop if q is one of this server's own probes.
func (s *Server) checkLoop(q *query) {
	if len(q.Question) == 0 || len(q.Question[0].Name) != loopNameLen {
		return
	}
	if at, isNew := s.upstream.MarkLoop(strings.ToLower(q.Question[0].Name)); isNew {
		s.log.Warn("DNS forwarding loop: skipping an upstream resolver that forwards queries back to heddle", "server", at)
	}
}

// forwardQuery returns the upstream's reply, truncated to the size that the client accepts.
func (s *Server) forwardQuery(upstream Upstream, raw []byte, q *query) []byte {
	if probe := upstream.Probe(); probe != nil {
		s.inFlight.Go(func() { probe(s.ctx) })
	}
	start := time.Now()
	b, err := upstream.Forward(s.ctx, raw, &q.Msg)
	s.counts.forwarded(start, err)
	if err != nil {
		return q.empty(msg.RcodeServerFailure)
	}
	if q.parent && b[3]&0xf == msg.RcodeNameError { // an empty non-terminal exists
		return q.empty(msg.RcodeSuccess)
	}
	if isHeaderOnly(b) { // some clients ignore a reply without the question
		q.Extra = nil // EDNS may be what the upstream rejected
		return q.empty(int(b[3] & 0xf))
	}
	if len(b) <= q.size {
		return b
	}
	var r msg.Msg
	if r.Unpack(b) != nil {
		return q.empty(msg.RcodeServerFailure)
	}
	return q.pack(&r)
}

// ServeStreams serves a network's TCP listener until it is closed or its deadline passes.
func (s *Server) ServeStreams(network overlay.NetworkID, l net.Listener) {
	for {
		c, err := l.Accept()
		switch {
		case err == nil:
		case errors.Is(err, net.ErrClosed) || errors.Is(err, os.ErrDeadlineExceeded):
			return
		default:
			s.log.Debug("failed to accept DNS connection", "network", network, "err", err)
			time.Sleep(errorBackoff)
			continue
		}
		from, _ := netip.ParseAddrPort(c.RemoteAddr().String())
		a := s.client(network, from.Addr().Unmap())
		if a == nil {
			c.Close()
			continue
		}
		done, ok := s.limiter.acquireStream(a.Namespace, time.Now())
		if !ok {
			c.Close()
			continue
		}
		s.inFlight.Go(func() {
			defer done()
			defer c.Close()
			defer context.AfterFunc(s.ctx, func() { c.Close() })()
			s.handleStream(network, c, from.Addr().Unmap())
		})
	}
}

// handleStream answers the length-prefixed queries on a TCP connection in order (RFC 7766).
func (s *Server) handleStream(network overlay.NetworkID, c net.Conn, from netip.Addr) {
	var length [2]byte
	for {
		_ = c.SetDeadline(time.Now().Add(idleTimeout))
		if _, err := io.ReadFull(c, length[:]); err != nil {
			return
		}
		raw := make([]byte, min(int(binary.BigEndian.Uint16(length[:])), maxQuerySize))
		if len(raw) < int(binary.BigEndian.Uint16(length[:])) {
			return // too long for a query
		}
		if _, err := io.ReadFull(c, raw); err != nil {
			return
		}
		now := time.Now()
		a := s.client(network, from)
		if a == nil {
			return
		}
		if !s.limiter.allowQuery(a.Namespace, now, false) {
			s.counts.dropped.Add(1)
			return
		}
		reply, q, action := answer(a, raw, false)
		if action == forward {
			done, ok := s.limiter.acquireForward(a.Namespace, now)
			if !ok {
				s.counts.dropped.Add(1)
				return
			}
			reply = s.forwardUnderPolicy(a, raw, q)
			done()
		} else if action == drop {
			return
		} else {
			s.counts.answered(now, reply)
		}
		s.checkLoop(q)
		if _, err := c.Write(
			append(binary.BigEndian.AppendUint16(nil, uint16(len(reply))), reply...),
		); err != nil {
			return
		}
	}
}
