package punch

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

var start = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

const (
	step   = 10 * time.Millisecond
	oneWay = 20 * time.Millisecond // between two sites; the relay takes twice as long
)

var reflectors = []Reflector{
	{overlay.NodeID(strings.Repeat("c", 32)), at("192.0.2.1:5379")},
	{overlay.NodeID(strings.Repeat("c", 32)), at("192.0.2.1:5381")},
}

// router models Linux masquerading.
type router struct {
	addr       netip.Addr
	random     bool // uses a new port for each destination
	unfiltered bool // tracks unsolicited packets, which then occupy their port
	noUDP      bool
	hops       int // routers before the one that connects to the Internet
	flows      []flow
	nextPort   uint16
}

type flow struct {
	host   *host // nil for an unsolicited flow
	port   uint16
	remote netip.AddrPort
	used   time.Time
}

func (r *router) find(now time.Time, match func(flow) bool) *flow {
	r.flows = slices.DeleteFunc(r.flows, func(f flow) bool { return now.Sub(f.used) > 30*time.Second })
	if i := slices.IndexFunc(r.flows, match); i >= 0 {
		return &r.flows[i]
	}
	return nil
}

func (r *router) outbound(now time.Time, h *host, to netip.AddrPort) netip.AddrPort {
	f := r.find(now, func(f flow) bool { return f.host == h && f.remote == to })
	if f == nil {
		port := h.addr.Port()
		if r.random || r.find(now, func(f flow) bool { return f.port == port && f.remote == to }) != nil {
			r.nextPort++
			port = 40000 + r.nextPort
		}
		r.flows = append(r.flows, flow{host: h, port: port, remote: to})
		f = &r.flows[len(r.flows)-1]
	}
	f.used = now
	return netip.AddrPortFrom(r.addr, f.port)
}

func (r *router) inbound(now time.Time, from netip.AddrPort, port uint16) *host {
	if f := r.find(now, func(f flow) bool { return f.port == port && f.remote == from }); f != nil {
		f.used = now
		return f.host
	}
	if r.unfiltered {
		r.flows = append(r.flows, flow{port: port, remote: from, used: now})
	}
	return nil
}

// host is one device of a node, driven as package paths does.
type host struct {
	addr      netip.AddrPort
	router    *router // nil if addr is public
	peer      *host
	path      *Path
	discovery *Discovery
	stopped   bool
	sent      int // packets, other than those for discovery
}

// network simulates two hosts, a relay and the reflectors in virtual time.
type network struct {
	t     *testing.T
	now   time.Time
	a, b  *host
	queue []event

	noRelay bool
	drop    func(Packet) bool // drops direct packets between the hosts
}

type event struct {
	due time.Time
	run func()
}

func newNetwork(t *testing.T, a, b *router) *network {
	n := &network{t: t, now: start, a: &host{router: a}, b: &host{router: b}}
	n.a.peer, n.b.peer = n.b, n.a
	for i, h := range []*host{n.a, n.b} {
		public := netip.AddrFrom4([4]byte{203, 0, 113, byte(1 + i)})
		if h.addr = netip.AddrPortFrom(public, 5379); h.router != nil {
			h.router.addr, h.addr = public, netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(1 + i)}), 5379)
		}
		n.restart(h)
	}
	return n
}

func (n *network) restart(h *host) {
	seed := uint64(n.now.UnixNano()) * uint64(h.addr.Addr().As4()[3]) * 0x9e3779b97f4a7c15
	h.path, h.discovery, h.stopped = NewPath(seed), NewDiscovery(n.now, ^seed), false
}

func (n *network) after(d time.Duration, run func()) {
	n.queue = append(n.queue, event{n.now.Add(d), run})
}

func (n *network) advance() {
	n.now = n.now.Add(step)
	events := n.queue
	n.queue = nil
	for _, e := range events {
		if e.due.After(n.now) {
			n.queue = append(n.queue, e)
		} else {
			e.run()
		}
	}
	for i, h := range []*host{n.a, n.b} {
		if n.now.Sub(start)%TickInterval == time.Duration(i)*3*step && !h.stopped {
			n.tick(h)
		}
	}
}

func (n *network) tick(h *host) {
	own := Candidates{NAT: NoNAT, Outside: h.addr, Local: []netip.AddrPort{h.addr}}
	if h.router != nil {
		own.Outside, own.NAT = h.discovery.Outside(n.now)
	}
	var advertised netip.AddrPort
	if h.peer.router == nil {
		advertised = h.peer.addr
	}
	h.path.Configure(n.now, own, advertised)
	n.send(h, h.path.Tick(n.now)...)
	if h.router != nil {
		h.discovery.SetReflectors(n.now, reflectors)
		n.send(h, h.discovery.Tick(n.now, h.path.Punching(n.now))...)
	}
}

func (n *network) send(h *host, packets ...Packet) {
	for _, p := range packets {
		if p.To == "" {
			h.sent++
		}
		switch from := h.addr; {
		case !p.Dest.IsValid():
			if !n.noRelay {
				n.after(2*oneWay, func() { n.receive(h.peer, p.Message, netip.AddrPort{}) })
			}
		case p.Dest.Addr().IsPrivate():
			if h.router == h.peer.router && p.Dest == h.peer.addr {
				n.after(0, func() { n.receive(h.peer, p.Message, from) })
			}
		case h.router == nil:
			n.route(p, from, 0)
		case !h.router.noUDP && (p.TTL == 0 || p.TTL > h.router.hops+1):
			n.route(p, h.router.outbound(n.now, h, p.Dest), h.router.hops+1)
		}
	}
}

// route carries a packet across the Internet, which is five routers wide.
func (n *network) route(p Packet, from netip.AddrPort, hops int) {
	if p.TTL != 0 && p.TTL <= hops+5 {
		return
	}
	n.after(oneWay, func() {
		if i := slices.IndexFunc(reflectors, func(r Reflector) bool { return r.Addr == p.Dest }); i >= 0 {
			n.route(Packet{Message: p.Reply(from), Dest: from}, p.Dest, 0)
			return
		}
		if p.From == "" && n.drop != nil && n.drop(p) {
			return
		}
		for _, h := range []*host{n.a, n.b} {
			if h.addr == p.Dest ||
				h.router != nil && h.router.addr == p.Dest.Addr() && !h.router.noUDP && h.router.inbound(n.now, from, p.Dest.Port()) == h {
				n.receive(h, p.Message, from)
			}
		}
	})
}

func (n *network) receive(h *host, m Message, from netip.AddrPort) {
	if h.stopped {
		return
	}
	if m.Kind == Ping {
		n.send(h, Packet{Message: m.Reply(from), Dest: from})
	}
	if h.discovery.Receive(n.now, m, from); m.From == "" {
		n.send(h, h.path.Receive(n.now, m, from)...)
	}
}

func (n *network) direct() bool { return n.a.path.Direct().IsValid() && n.b.path.Direct().IsValid() }

func (n *network) relayed() bool { return !n.a.path.Direct().IsValid() && !n.b.path.Direct().IsValid() }

// within fails the test unless a condition becomes true within d.
func (n *network) within(d time.Duration, what string, condition func() bool) {
	n.t.Helper()
	for end := n.now.Add(d); !condition(); n.advance() {
		if n.now.After(end) {
			n.t.Fatalf("not %s within %v: %+v, %+v", what, d, n.a.path.Status(n.now), n.b.path.Status(n.now))
		}
	}
}

// stays fails the test unless a condition holds throughout d.
func (n *network) stays(d time.Duration, what string, condition func() bool) {
	n.t.Helper()
	for begin := n.now; n.now.Sub(begin) < d; n.advance() {
		if !condition() {
			n.t.Fatalf("no longer %s after %v: %+v, %+v", what, n.now.Sub(begin), n.a.path.Status(n.now), n.b.path.Status(n.now))
		}
	}
}

func (n *network) checkReason(h *host, want string) {
	n.t.Helper()
	if got := h.path.Status(n.now).Reason; got != want {
		n.t.Errorf("reason at %v = %q, want %q", h.addr, got, want)
	}
}
