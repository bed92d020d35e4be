//go:build !race

package gossip

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths"
	"github.com/heddle-net/heddle/overlay/paths/relay"
	"github.com/heddle-net/heddle/overlay/paths/tunnel"
)

// underlay is a sim whose nodes run all of package paths: routes, hole punching, relays and the writer of
// endpoints. Only the routers, TLS, WireGuard and the agent are models.
type underlay struct {
	*sim
	machines []*machine

	mu      sync.Mutex // also guards the machines
	blocked map[block]bool
	flows   map[[2]netip.AddrPort]int // the device behind each outside and remote address of a NAT
}

// block drops one kind of traffic in one direction.
type block struct {
	from, to int
	traffic  string
}

const (
	newConnections = "TCP"
	gossipPackets  = "gossip"
	wireGuardPorts = "WireGuard" // at the advertised address
)

// uplink is how a machine is connected to the Internet. No router supports hairpin NAT.
type uplink int

const (
	publicAddr uplink = iota
	forwarded
	coneNAT
	symmetricNAT
)

const simControlPort = 5377

type machine struct {
	uplink uplink
	site   int
	second netip.Addr // an address on another network, which only WireGuard uses
	level  int        // 0 for the current one

	*peer
	u              *underlay
	index          int
	local, outside netip.Addr
	listeners      map[string]simListener
	wg             *simWireGuard
}

func (m *machine) isNATed() bool { return m.uplink >= coneNAT }

func (m *machine) advertised(port uint16) netip.AddrPort {
	if m.isNATed() {
		return netip.AddrPortFrom(overlay.RelayedAddr(nodeID(m.index)), port)
	}
	return netip.AddrPortFrom(m.outside, port)
}

func (m *machine) sharesSite(other *machine) bool {
	return m.uplink != publicAddr && other.uplink != publicAddr && m.site == other.site
}

// runUnderlay starts a node on each machine. They do not know each other yet.
func runUnderlay(t *testing.T, machines []machine, test func(*underlay)) {
	runtime.GC() // twice, to empty yamux's pool of timers, which belong to an earlier test
	runtime.GC()
	synctest.Test(t, func(t *testing.T) {
		u := &underlay{sim: newSim(t, len(machines)), blocked: map[block]bool{}, flows: map[[2]netip.AddrPort]int{}}
		defer u.stop()
		for i, m := range machines {
			m.u, m.index, m.listeners = u, i, map[string]simListener{}
			m.local, m.outside = netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 1)}), netip.AddrFrom4([4]byte{203, 0, 113, byte(i + 1)})
			if m.uplink == publicAddr {
				m.local = m.outside
			}
			m.wg = newSimWireGuard(&m)
			u.machines = append(u.machines, &m)

			id := nodeID(i)
			u.trust.Nodes[id] = overlay.Node{
				ID: id, Name: fmt.Sprint("n", i), Number: uint32(i + 1), Key: public(keyFor(string(id))),
				Control: m.advertised(simControlPort), Gossip: m.advertised(5378),
			}
		}

		for _, m := range u.machines {
			m.create()
		}
		for _, m := range u.machines {
			m.launch()
		}
		test(u)
	})
}

func (m *machine) create() {
	u := m.u
	u.configure = func(c *paths.Config, h *host) wire {
		c.Control = simControl{m}
		c.Resolve = func(_ context.Context, host string) ([]netip.Addr, error) {
			return []netip.Addr{netip.MustParseAddr(host)}, nil
		}
		c.Host = tunnel.Host{
			Kernel: m.wg, Sockets: m.wg, Key: keyFor(string(c.Self)), Ports: devicePorts,
			Addrs: func() []netip.Addr { return slices.Compact([]netip.Addr{m.local, cmp.Or(m.second, m.local)}) },
		}
		return routedHost{host: h, m: m}
	}
	m.peer = u.make(m.index)
	m.Paths.Relay.Accept(relay.Gossip, routedHost{host: m.host, m: m}.acceptDetoured)

	signed := u.nodeRecord(m.index)
	record, _, err := u.trust.CheckNode(signed)
	record.Control, record.Gossip, record.DataPath4 = m.advertised(simControlPort), m.advertised(5378), m.outside
	record.WireGuard = &overlay.WireGuard{}
	for device, port := range devicePorts {
		record.WireGuard.Tunnels[device].Port = port
		record.WireGuard.Tunnels[device].Key[0] = byte(2*m.index + device + 1)
	}
	if m.uplink == forwarded {
		record.Private = m.local
	} else if m.isNATed() {
		record.DataPath4, record.Addrs = m.local, []netip.Addr{m.local}
	}
	levels := record.Hello.Reads["level"]
	levels.Max = cmp.Or(m.level, levels.Max)
	record.Hello.Reads["level"] = levels
	signed.Record = mustSign(u.t, overlay.DomainNodeRecord, keyFor(string(m.Self)), record)

	if err := errors.Join(err, m.start(m.memberlistConfig()), m.SetSelf(signed)); err != nil {
		u.t.Fatal(err)
	}
}

func (m *machine) launch() {
	m.u.run(m.peer)
	m.Paths.ClusterChanged()
	stopGossip := m.stop
	m.stop = func() {
		stopGossip()
		m.Paths.Close()
	}
}

// every repeats a task for as long as the machine's daemon runs.
func (m *machine) every(interval time.Duration, task func()) {
	m.life.begin(func() {
		for sleep(m.life, interval) {
			task()
		}
	})
}

// join makes the nodes seek each other as the daemon does, and waits until all are alive.
func (u *underlay) join() {
	for _, m := range u.machines {
		m.every(time.Second, func() {
			for _, other := range u.machines {
				if other != m && !m.IsMember(other.Self) {
					_ = m.JoinNode(m.life, other.Self, []netip.AddrPort{other.Advertised()})
				}
			}
		})
	}
	u.waitFor(2*time.Minute, "all nodes are alive", func() bool {
		return !slices.ContainsFunc(u.peers, func(p *peer) bool { return p.countAlive() < len(u.peers)-1 })
	})
}

// setBlocks replaces the blocks.
func (u *underlay) setBlocks(blocks ...block) {
	u.mu.Lock()
	defer u.mu.Unlock()
	clear(u.blocked)
	for _, b := range blocks {
		u.blocked[b] = true
	}
}

// reach returns the machine that gets unsolicited traffic for an address, or nil.
func (m *machine) reach(addr netip.Addr, traffic string) *machine {
	m.u.mu.Lock()
	defer m.u.mu.Unlock()
	for _, to := range m.u.machines {
		arrives := addr == to.outside && !to.isNATed()
		if m.sharesSite(to) {
			arrives = addr == to.local
		}
		if arrives && !m.u.blocked[block{m.index, to.index, traffic}] {
			return to
		}
	}
	return nil
}

// connect opens a connection, which hangs if it cannot arrive.
func (m *machine) connect(ctx context.Context, at netip.AddrPort) (local, remote net.Conn, to *machine, err error) {
	if to = m.reach(at.Addr(), newConnections); to == nil {
		<-ctx.Done()
		return nil, nil, nil, paths.ClassifyConnect(ctx.Err())
	}
	local, remote, _, err = m.host.connect(ctx, hostPort(to.host.at))
	return local, remote, to, err
}

// routedHost is a machine's gossip port.
type routedHost struct {
	*host
	m *machine
}

func (h routedHost) Advertised() netip.AddrPort { return h.m.advertised(5378) }

func (h routedHost) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return h.Advertised().Addr().AsSlice(), 5378, nil
}

func (h routedHost) WriteTo(b []byte, addr string) (time.Time, error) {
	if to := h.m.reach(netip.MustParseAddrPort(addr).Addr(), gossipPackets); to != nil {
		return h.host.WriteTo(b, hostPort(gossipAddrOf(to.index)))
	}
	return time.Now(), nil
}

func (h routedHost) WriteUnfragmented(b []byte, addr string) (time.Time, error) {
	return h.WriteTo(b, addr)
}

// The protocols of the gossip port. A detoured stream starts with one, and the sender's index.
const (
	exchangeStream byte = iota
	memberlistStream
)

func (h routedHost) Dial(ctx context.Context, addr string, id overlay.NodeID) (net.Conn, error) {
	return h.dial(ctx, addr, id, exchangeStream)
}

func (h routedHost) DialMember(ctx context.Context, addr string, id overlay.NodeID) (net.Conn, error) {
	return h.dial(ctx, addr, id, memberlistStream)
}

func (h routedHost) dial(ctx context.Context, addr string, id overlay.NodeID, protocol byte) (net.Conn, error) {
	if isRelayed(addr) {
		conn, err := h.m.Paths.DialGossip(ctx, id)
		if err == nil {
			_, err = conn.Write([]byte{protocol, byte(h.m.index)})
		}
		return conn, err
	}

	local, remote, to, err := h.m.connect(ctx, netip.MustParseAddrPort(addr))
	if err == nil {
		to.host.serve(protocol, stream{remote, h.id})
	}
	return local, err
}

func (h routedHost) acceptDetoured(conn net.Conn) {
	var header [2]byte
	if _, err := io.ReadFull(conn, header[:]); err != nil {
		conn.Close()
		return
	}
	h.slots <- struct{}{}
	h.serve(header[0], stream{conn, nodeID(int(header[1]))})
}

func (h *host) serve(protocol byte, s stream) {
	if protocol == exchangeStream {
		handOver(h, h.syncs, s)
	} else {
		handOver(h, h.streams, s.Conn)
	}
}

// simControl is a machine's control port.
type simControl struct{ m *machine }

type simListener struct {
	net.Listener
	conns  chan net.Conn
	closed chan struct{}
}

func (l simListener) Close() error { close(l.closed); return nil }

func (l simListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// controlConn is one end of a connection to a control port.
type controlConn struct {
	net.Conn
	otherEnd net.Conn
	peer     *machine
}

// wholeFrames sends each of yamux's data frames as one segment. Its reader holds a mutex while it waits
// for the rest of one, which would stop virtual time.
type wholeFrames struct {
	*conn
	header []byte
}

func (w *wholeFrames) Write(b []byte) (int, error) {
	if isDataHeader := w.header == nil && len(b) == 12 && b[0] == 0 && b[1] == 0; isDataHeader {
		w.header = bytes.Clone(b)
	} else {
		w.out.put(append(w.header, b...))
		w.header = nil
	}
	return len(b), nil
}

func (c controlConn) ConnectionState() tls.ConnectionState {
	return tls.ConnectionState{ServerName: string(c.peer.Self)}
}

func (c simControl) Listener(alpn string) net.Listener {
	c.m.u.mu.Lock()
	defer c.m.u.mu.Unlock()
	if _, exists := c.m.listeners[alpn]; !exists {
		c.m.listeners[alpn] = simListener{conns: make(chan net.Conn, 64), closed: make(chan struct{})}
	}
	return c.m.listeners[alpn]
}

func (simControl) Peer(s tls.ConnectionState) (overlay.NodeID, error) {
	return overlay.NodeID(s.ServerName), nil
}

func (simControl) Serve(conn net.Conn) { conn.Close() }

func (c simControl) Connect(ctx context.Context, at netip.AddrPort) (net.Conn, error) {
	local, remote, to, err := c.m.connect(ctx, at)
	if err != nil {
		return nil, err
	}
	<-to.host.slots
	return controlConn{Conn: &wholeFrames{conn: local.(*conn)}, otherEnd: &wholeFrames{conn: remote.(*conn)}, peer: to}, nil
}

func (c simControl) Secure(_ context.Context, conn net.Conn, _ overlay.NodeID, alpn string) (net.Conn, error) {
	end := conn.(interface{ NetConn() net.Conn }).NetConn().(controlConn)
	simControl{end.peer}.Listener(alpn).(simListener).conns <- controlConn{Conn: end.otherEnd, peer: c.m}
	return conn, nil
}

func (c simControl) Authenticate(ctx context.Context, _ overlay.NodeID, at netip.AddrPort) error {
	_, err := c.Connect(ctx, at)
	return err
}
