//go:build !race

package gossip

import (
	"bytes"
	"cmp"
	"errors"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/paths/punch"
	"github.com/heddle-net/heddle/overlay/paths/tunnel"
	"github.com/heddle-net/heddle/overlay/plan"
)

var devicePorts = [2]uint16{5379, 5381}

const (
	trafficInterval = 100 * time.Millisecond
	silentAfter     = 1400 * time.Millisecond // as pair.Evidence decides at the latest
	lateBy          = 300 * time.Millisecond  // how long WireGuard's queue holds a socket's last packet
)

// A WireGuard packet is one of these, and the sender's index.
const (
	echoRequest byte = iota
	echoReply
	latePacket
)

// simWireGuard is a machine's devices and the sockets beside them. The first device carries the traffic.
// Like the real one, it roams to the source of any packet, and works without the daemon.
type simWireGuard struct {
	tunnel.Kernel // it has no crossed handshakes to restart
	m             *machine
	added         wake.Signal

	peers     map[int]*simSession
	loopbacks []*simLoopback // by port
	raw       *simRaw
}

type simSession struct {
	endpoint netip.AddrPort
	replied  time.Time
	silent   bool
	stranded int // consecutive packets that were sent to a closed socket
}

func newSimWireGuard(m *machine) *simWireGuard {
	return &simWireGuard{m: m, added: wake.New(), peers: map[int]*simSession{}, loopbacks: []*simLoopback{nil}}
}

func (w *simWireGuard) lock() (unlock func()) {
	w.m.u.mu.Lock()
	return w.m.u.mu.Unlock
}

// plan does the work of the agent and the reconciler.
func (w *simWireGuard) plan() {
	m := w.m
	ids := slices.Sorted(maps.Keys(m.others()))
	loopback := m.Paths.Tunnels.SetPeers(ids, m.Nodes(), m.PeerRoutes())

	defer w.lock()()
	for _, id := range ids {
		if i := slices.Index(m.u.all, id); w.peers[i] == nil {
			first := cmp.Or(loopback[id][0], m.Paths.Pair(id).TunnelAddr(0))
			w.peers[i] = &simSession{endpoint: first, replied: time.Now()}
			w.added.Send()
		}
	}
}

// sendTraffic sends a request to each later machine, and reports changes of the data path. The other
// end only replies, so it neither notices a fault nor repairs one by making this end roam.
func (w *simWireGuard) sendTraffic() {
	defer w.lock()()
	for i, session := range w.peers {
		if i < w.m.index {
			continue
		}
		w.send(session, echoRequest)

		if silent := time.Since(session.replied) > silentAfter; silent != session.silent {
			session.silent = silent
			change := pair.DataPathChanged{Encrypted: true, State: overlay.DataPathWorking}
			if silent {
				change.State = overlay.DataPathSilent
			}
			w.m.Paths.Observe(nodeID(i), change)
		}
	}
}

// session returns a copy of the session with a later machine.
func (m *machine) session(with *machine) simSession {
	defer m.wg.lock()()
	return *cmp.Or(m.wg.peers[with.index], &simSession{})
}

func (s simSession) carries() bool   { return time.Since(s.replied) < 7*trafficInterval }
func (s simSession) isRelayed() bool { return s.endpoint.Addr().IsLoopback() }

func (w *simWireGuard) send(s *simSession, kind byte) {
	packet := []byte{kind, byte(w.m.index)}
	if !s.isRelayed() {
		s.stranded = 0
		w.sendUDP(0, s.endpoint, 0, packet)
		return
	}

	socket := w.loopbacks[s.endpoint.Port()]
	if !socket.closed {
		s.stranded = 0
		socket.packets <- packet
	} else if s.stranded++; s.stranded == 7 && w.m.life.Err() == nil {
		w.m.u.t.Errorf("WireGuard on n%d stays at a closed relay socket", w.m.index)
	}
}

// sendUDP carries a packet through the routers. One with a TTL opens the sender's NAT, and then expires.
func (w *simWireGuard) sendUDP(device int, dest netip.AddrPort, ttl int, packet []byte) {
	m, u := w.m, w.m.u
	to := u.machines[dest.Addr().As4()[3]-1]
	source, toDevice := netip.AddrPortFrom(m.outside, devicePorts[device]), slices.Index(devicePorts[:], dest.Port())
	arrives := !u.blocked[block{m.index, to.index, wireGuardPorts}]

	switch {
	case dest.Addr() == to.second:
		source, arrives = netip.AddrPortFrom(m.second, source.Port()), m.second.IsValid()
	case m.sharesSite(to):
		source, arrives = netip.AddrPortFrom(m.local, source.Port()), arrives && dest.Addr() == to.local
	default:
		if m.uplink == symmetricNAT {
			source = netip.AddrPortFrom(m.outside, 20000+dest.Port()%1000*32+uint16(2*to.index+device))
		}
		u.flows[[2]netip.AddrPort{source, dest}] = device
		arrives = arrives && ttl == 0 && dest.Addr() == to.outside
		if arrives && to.isNATed() {
			toDevice, arrives = u.flows[[2]netip.AddrPort{dest, source}]
		}
	}

	if arrives && !u.lan.drops(m.Self, to.Self) {
		time.AfterFunc(u.lan.oneWay(), func() { to.wg.receive(toDevice, source, packet) })
	}
}

func (w *simWireGuard) receive(device int, source netip.AddrPort, packet []byte) {
	defer w.lock()()
	if punch.IsMessage(packet) {
		if w.raw != nil && w.raw.handle != nil {
			go w.raw.handle(device, source, packet)
		}
		return
	}

	session := w.peers[int(packet[1])]
	if session == nil {
		return
	}
	session.endpoint = source
	switch packet[0] {
	case echoRequest:
		w.send(session, echoReply)
	case echoReply:
		session.replied = time.Now()
	}
}

func (w *simWireGuard) HandshakesBegun() <-chan struct{}               { return w.added }
func (*simWireGuard) Sessions(datapath.NS) ([]hostinfo.Session, error) { return nil, nil }
func (*simWireGuard) OpenNamespace(datapath.NS) (*os.File, error)      { return nil, os.ErrNotExist }

func (w *simWireGuard) SetEndpoints(_ datapath.NS, link string, choose func(datapath.WGSession) datapath.WGMove) error {
	if link != plan.DeviceLink(0) {
		return nil
	}
	defer w.lock()()
	for i, session := range w.peers {
		current := datapath.WGSession{Live: true}
		current.Key[0], current.Address, current.Endpoint = byte(i), overlay.InnerAddr(testPlace.Cluster, nodeID(i)), session.endpoint
		session.endpoint = cmp.Or(choose(current).To, session.endpoint)
	}
	return nil
}

type simLoopback struct {
	w       *simWireGuard
	addr    netip.AddrPort
	packets chan []byte
	last    []byte // that was written
	closed  bool
}

func (w *simWireGuard) DialDevice(uint16) (tunnel.LoopbackConn, error) {
	defer w.lock()()
	addr := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), uint16(len(w.loopbacks)))
	socket := &simLoopback{w: w, addr: addr, packets: make(chan []byte, 1024)}
	w.loopbacks = append(w.loopbacks, socket)
	return socket, nil
}

func (s *simLoopback) LocalAddr() net.Addr { return net.UDPAddrFromAddrPort(s.addr) }

func (s *simLoopback) ReadMsgUDPAddrPort(b, _ []byte) (n, controlLen, flags int, from netip.AddrPort, err error) {
	packet, ok := <-s.packets
	if !ok {
		err = net.ErrClosed
	}
	return copy(b, packet), 0, 0, from, err
}

func (s *simLoopback) Write(b []byte) (int, error) {
	s.w.receive(0, s.addr, b)
	defer s.w.lock()()
	s.last = bytes.Clone(b)
	return len(b), nil
}

func (s *simLoopback) Close() error {
	defer s.w.lock()()
	s.closed = true
	close(s.packets)
	if last := s.last; last != nil {
		time.AfterFunc(lateBy+trafficInterval/3, func() { s.w.receive(0, s.addr, []byte{latePacket, last[1]}) })
	}
	return nil
}

type simRaw struct {
	w      *simWireGuard
	handle func(int, netip.AddrPort, []byte)
}

func (w *simWireGuard) ListenRaw(ipv6 bool, _ [2]uint16) (tunnel.RawConn, error) {
	if ipv6 {
		return nil, errors.ErrUnsupported
	}
	defer w.lock()()
	w.raw = &simRaw{w: w}
	return w.raw, nil
}

func (r *simRaw) Serve(handle func(int, netip.AddrPort, []byte)) {
	defer r.w.lock()()
	r.handle = handle
}

func (r *simRaw) Send(device int, to netip.AddrPort, ttl int, b []byte) error {
	defer r.w.lock()()
	r.w.sendUDP(device, to, ttl, bytes.Clone(b))
	return nil
}

func (r *simRaw) Close() error {
	defer r.w.lock()()
	r.w.raw = nil
	return nil
}
