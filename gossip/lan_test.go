package gossip

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths"
)

// lan is an in-memory network that runs in virtual time. It delays, drops, duplicates and reorders
// packets as configured. On a stream, a loss is a delay: a lost segment or acknowledgement is
// retransmitted after 200 ms with exponential backoff, as Linux does without fast retransmit. A
// lost SYN is retransmitted after 1 s, and tcpconn.Connect makes further attempts in parallel. Windows are
// unlimited.
//
// If costs are set, each host has one core, which does its sending and receiving in sequence.
type lan struct {
	delay, jitter     time.Duration // one-way latency is delay plus up to jitter
	loss, duplication float64       // probabilities of dropping and duplicating a packet
	mtu               int           // larger packets are dropped, as if fragments were blocked
	cost              costs

	mu           sync.Mutex
	cut          func(from, to overlay.NodeID) bool
	hosts        map[string]*host
	sent         int // packets
	oversized    int // packets above the MTU
	overflows    int // packets dropped because the receiver was busy
	largestFrame int // bytes of the largest frame on a stream

	dials atomic.Int64 // streams opened for exchanges
}

// costs are the CPU times charged for each operation.
type costs struct {
	packet     time.Duration // to send or receive one packet
	streamByte float64       // ns to send or receive one byte on a stream
	mergeByte  float64       // ns to decode, verify and merge one byte; charged for all input
	handshake  time.Duration // per stream, on each side
}

const (
	mss              = 1440
	headers          = 28 // IPv4 and UDP headers
	rto              = 200 * time.Millisecond
	rtoSYN           = time.Second
	rtoMax           = time.Minute
	socketBufferSize = 256 // packets that fit in Linux's default socket buffer
)

func newLAN() *lan {
	return &lan{
		delay: 200 * time.Microsecond, jitter: 300 * time.Microsecond, mtu: 1500,
		hosts: map[string]*host{}, cut: func(_, _ overlay.NodeID) bool { return false },
	}
}

// partition drops all traffic for which cut returns true.
func (l *lan) partition(cut func(from, to overlay.NodeID) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cut = cut
}

func (l *lan) heal() { l.partition(func(_, _ overlay.NodeID) bool { return false }) }

// drops reports whether a packet is dropped.
func (l *lan) drops(from, to overlay.NodeID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.cut(from, to) || rand.Float64() < l.loss
}

func (l *lan) oneWay() time.Duration { return l.delay + time.Duration(rand.Int64N(int64(l.jitter)+1)) }

func (l *lan) host(addr string) *host {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.hosts[addr]
}

// host is one node's connection to a lan. It implements wire.
type host struct {
	lan     *lan
	id      overlay.NodeID
	at      netip.AddrPort
	packets chan *memberlist.Packet
	streams chan net.Conn
	syncs   chan stream
	slots   chan struct{}
	closed  chan struct{}
	once    sync.Once

	dialing atomic.Int64 // exchange streams being opened

	mu        sync.Mutex
	busyUntil time.Time // when the core finishes its queued work
	waiting   int       // packets in the socket buffer
}

var _ wire = (*host)(nil)

// join connects a node to the lan.
func (l *lan) join(id overlay.NodeID, at netip.AddrPort) *host {
	h := &host{
		lan: l, id: id, at: at, packets: make(chan *memberlist.Packet, 1024), streams: make(chan net.Conn), syncs: make(chan stream),
		slots: make(chan struct{}, maxHandshakes), closed: make(chan struct{}),
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hosts[hostPort(at)] = h
	return h
}

// work queues work on the core and returns the time until it is done.
func (h *host) work(d time.Duration, perByte float64, size int) time.Duration {
	d += time.Duration(perByte * float64(size))
	if d == 0 {
		return 0
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	if h.busyUntil.Before(now) {
		h.busyUntil = now
	}
	h.busyUntil = h.busyUntil.Add(d)
	return h.busyUntil.Sub(now)
}

func (h *host) WriteTo(b []byte, addr string) (time.Time, error) {
	time.Sleep(h.work(h.lan.cost.packet, 0, len(b)))
	to := h.lan.host(addr)
	h.lan.mu.Lock()
	h.lan.sent++
	copies := 1
	if rand.Float64() < h.lan.duplication {
		copies = 2
	}
	if len(b)+headers > h.lan.mtu {
		h.lan.oversized++
		copies = 0
	}
	h.lan.mu.Unlock()
	for range copies {
		if to == nil || h.lan.drops(h.id, to.id) {
			continue
		}
		p := &memberlist.Packet{Buf: bytes.Clone(b), From: net.UDPAddrFromAddrPort(h.at)}
		time.AfterFunc(h.lan.oneWay(), func() { to.arrive(p) })
	}
	return time.Now(), nil
}

// WriteUnfragmented is the same as WriteTo, because the lan does not fragment.
func (h *host) WriteUnfragmented(b []byte, addr string) (time.Time, error) { return h.WriteTo(b, addr) }

// arrive puts a packet in the socket buffer and charges the core for reading it.
func (h *host) arrive(p *memberlist.Packet) {
	h.mu.Lock()
	full := h.waiting >= socketBufferSize
	if !full {
		h.waiting++
	}
	h.mu.Unlock()
	if full {
		h.lan.mu.Lock()
		h.lan.overflows++
		h.lan.mu.Unlock()
		return
	}
	time.Sleep(h.work(h.lan.cost.packet, h.lan.cost.mergeByte, len(p.Buf)))
	h.mu.Lock()
	h.waiting--
	h.mu.Unlock()
	p.Timestamp = time.Now()
	select {
	case h.packets <- p:
	case <-h.closed:
	default:
	}
}

func (h *host) Dial(ctx context.Context, addr string, node overlay.NodeID) (net.Conn, error) {
	h.lan.dials.Add(1)
	h.dialing.Add(1)
	defer h.dialing.Add(-1)
	local, remote, to, err := h.connect(ctx, addr)
	if err != nil {
		return nil, err
	}
	if to.id != node {
		return nil, fmt.Errorf("%s is not node %s", addr, node)
	}
	handOver(to, to.syncs, stream{remote, h.id})
	return local, nil
}

func (h *host) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return h.DialMember(ctx, addr, "")
}

func (h *host) Inject(p *memberlist.Packet) { h.arrive(p) }

func (h *host) DialMember(ctx context.Context, addr string, _ overlay.NodeID) (net.Conn, error) {
	local, remote, to, err := h.connect(ctx, addr)
	if err != nil {
		return nil, err
	}
	handOver(to, to.streams, net.Conn(remote))
	return local, nil
}

// handOver delivers a stream to the server when the last handshake message arrives.
func handOver[C io.Closer](h *host, accepted chan<- C, c C) {
	time.AfterFunc(h.lan.oneWay(), func() {
		late := time.NewTimer(handshakeTimeout)
		defer late.Stop()
		select {
		case accepted <- c:
		case <-late.C:
			c.Close()
		case <-h.closed:
			c.Close()
		}
		<-h.slots
	})
}

// connect simulates the TCP and TLS 1.3 handshakes, which take two round trips.
func (h *host) connect(ctx context.Context, addr string) (local, remote net.Conn, to *host, err error) {
	if err := h.tcpHandshake(ctx, addr); err != nil {
		return nil, nil, nil, paths.ClassifyConnect(err)
	}
	if to = h.lan.host(addr); to == nil {
		return nil, nil, nil, syscall.ECONNREFUSED
	}
	select {
	case to.slots <- struct{}{}:
	default:
		return nil, nil, nil, errors.New("connection reset: too many handshakes")
	}
	err = h.roundTrip(ctx, addr, rto, 3) // the server's certificate needs two segments
	if err == nil {
		err = pause(ctx, to.work(h.lan.cost.handshake, 0, 0))
	}
	if err == nil {
		err = pause(ctx, h.work(h.lan.cost.handshake, 0, 0))
	}
	if err != nil {
		<-to.slots
		return nil, nil, nil, err
	}
	forward, back := newFlow(h, to), newFlow(to, h)
	return &conn{in: back, out: forward, at: h.at, to: to.at}, &conn{in: forward, out: back, at: to.at, to: h.at}, to, nil
}

// tcpHandshake blocks until the first of the parallel connection attempts succeeds.
func (h *host) tcpHandshake(ctx context.Context, addr string) error {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan error, tcpconn.MaxAttempts)
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	for i := range tcpconn.MaxAttempts {
		all.Go(func() {
			err := pause(ctx, time.Duration(i)*tcpconn.Stagger)
			if err == nil {
				err = h.roundTrip(ctx, addr, rtoSYN, 1)
			}
			done <- err
		})
	}
	return <-done // an error can only come from ctx, which all attempts share
}

// roundTrip blocks until one attempt gets through in both directions.
func (h *host) roundTrip(ctx context.Context, addr string, again time.Duration, segments int) error {
	for ; ; again = min(2*again, rtoMax) {
		lost := false
		to := h.lan.host(addr)
		for range segments + 1 {
			lost = lost || (to != nil && (h.lan.drops(h.id, to.id) || h.lan.drops(to.id, h.id)))
		}
		if !lost {
			return pause(ctx, h.lan.oneWay()+h.lan.oneWay())
		}
		if err := pause(ctx, again); err != nil {
			return err
		}
	}
}

func pause(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (h *host) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return h.at.Addr().AsSlice(), int(h.at.Port()), nil
}
func (h *host) Advertised() netip.AddrPort          { return h.at }
func (h *host) PacketCh() <-chan *memberlist.Packet { return h.packets }
func (h *host) StreamCh() <-chan net.Conn           { return h.streams }
func (h *host) Exchanges() <-chan stream            { return h.syncs }

func (h *host) Shutdown() error {
	h.once.Do(func() {
		close(h.closed)
		h.lan.mu.Lock()
		defer h.lan.mu.Unlock()
		delete(h.lan.hosts, hostPort(h.at))
	})
	return nil
}

// flow is one direction of a stream.
type flow struct {
	from, to *host

	mu       sync.Mutex
	next     int            // segments sent
	received int            // segments received in order
	early    map[int][]byte // segments received out of order
	data     []byte
	eof      bool // the writer has closed
	gone     bool // the reader has closed
	wake     wake.Signal
}

func newFlow(from, to *host) *flow {
	return &flow{from: from, to: to, early: map[int][]byte{}, wake: wake.New()}
}

// transmit retransmits a segment until it arrives. An empty segment closes the flow.
func (f *flow) transmit(seq int, seg []byte, again time.Duration) {
	f.mu.Lock()
	gone := f.gone
	f.mu.Unlock()
	switch {
	case gone || again > rtoMax:
	case f.from.lan.drops(f.from.id, f.to.id):
		time.AfterFunc(again, func() { f.transmit(seq, seg, 2*again) })
	default:
		time.AfterFunc(f.from.lan.oneWay(), func() { f.arrive(seq, seg) })
	}
}

func (f *flow) arrive(seq int, seg []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.early[seq] = seg
	for s, ok := f.early[f.received]; ok; s, ok = f.early[f.received] {
		delete(f.early, f.received)
		f.received++
		c := f.from.lan.cost
		if wait := f.to.work(0, c.streamByte+c.mergeByte, len(s)); wait == 0 {
			f.deliver(s)
		} else {
			time.AfterFunc(wait, func() { // stays in order, because the core is sequential
				f.mu.Lock()
				defer f.mu.Unlock()
				f.deliver(s)
			})
		}
	}
}

// deliver passes a segment to the reader. The caller must hold mu.
func (f *flow) deliver(seg []byte) {
	f.data = append(f.data, seg...)
	f.eof = f.eof || len(seg) == 0
	f.wake.Send()
}

func (f *flow) put(segs ...[]byte) {
	for _, s := range segs {
		f.mu.Lock()
		seq := f.next
		f.next++
		f.mu.Unlock()
		f.transmit(seq, s, rto)
	}
}

// conn is one end of a stream. Only one goroutine may read at a time.
type conn struct {
	in, out *flow
	at, to  netip.AddrPort

	mu     sync.Mutex
	until  time.Time
	closed bool
}

func (c *conn) Read(b []byte) (int, error) {
	for {
		c.mu.Lock()
		until, closed := c.until, c.closed
		c.mu.Unlock()
		c.in.mu.Lock()
		n, eof := copy(b, c.in.data), c.in.eof
		c.in.data = c.in.data[n:]
		c.in.mu.Unlock()
		switch {
		case closed:
			return 0, net.ErrClosed
		case n > 0:
			return n, nil
		case eof:
			return 0, io.EOF
		case !until.IsZero() && !time.Now().Before(until):
			return 0, os.ErrDeadlineExceeded
		}
		end := time.NewTimer(cmp.Or(max(0, time.Until(until)), time.Hour))
		select {
		case <-c.in.wake:
		case <-end.C:
		}
		end.Stop()
	}
}

func (c *conn) Write(b []byte) (int, error) {
	c.mu.Lock()
	closed := c.closed
	c.mu.Unlock()
	if closed {
		return 0, net.ErrClosed
	}
	c.out.from.lan.mu.Lock()
	c.out.from.lan.largestFrame = max(c.out.from.lan.largestFrame, len(b))
	c.out.from.lan.mu.Unlock()
	for rest := b; len(rest) > 0; {
		seg := rest[:min(mss, len(rest))]
		rest = rest[len(seg):]
		h := c.out.from
		time.Sleep(h.work(0, h.lan.cost.streamByte, len(seg)))
		c.out.put(bytes.Clone(seg))
	}
	return len(b), nil
}

func (c *conn) Close() error {
	c.mu.Lock()
	was := c.closed
	c.closed = true
	c.mu.Unlock()
	if !was {
		c.out.put(nil)
		c.in.mu.Lock()
		c.in.gone = true
		c.in.mu.Unlock()
		c.in.wake.Send()
	}
	return nil
}

func (c *conn) SetDeadline(t time.Time) error {
	c.mu.Lock()
	c.until = t
	c.mu.Unlock()
	c.in.wake.Send()
	return nil
}
func (c *conn) RoundTrip() time.Duration          { return 2 * c.out.from.lan.delay }
func (c *conn) SetReadDeadline(t time.Time) error { return c.SetDeadline(t) }
func (c *conn) SetWriteDeadline(time.Time) error  { return nil }
func (c *conn) LocalAddr() net.Addr               { return net.TCPAddrFromAddrPort(c.at) }
func (c *conn) RemoteAddr() net.Addr              { return net.TCPAddrFromAddrPort(c.to) }
