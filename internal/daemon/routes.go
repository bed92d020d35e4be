//go:build linux

package daemon

import (
	"context"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/relay"
	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/inband"
	"github.com/heddle-net/heddle/overlay/plan"
)

// privateAddr returns the address at which nodes behind the same 1:1 NAT can reach this one, or the
// zero value.
func (m *member) privateAddr() netip.Addr {
	if m.addrs.Listen.IsUnspecified() || m.addrs.Listen == m.addrs.Underlay {
		return m.addrs.Underlay
	}
	return netip.Addr{}
}

// followRoutes connects to the relays that routes need, and saves the routes so that a restart does not
// interrupt their traffic.
func (m *member) followRoutes(ctx context.Context) error {
	g := m.gossip.Load()
	for {
		select {
		case <-g.RoutesChanged():
		case <-ctx.Done():
			if len(g.RoutesChanged()) == 0 {
				return nil
			}
			<-g.RoutesChanged()
		}

		m.updateRelays()
		m.saveRoutes()
	}
}

func (m *member) saveRoutes() {
	m.saveRoutesMu.Lock()
	defer m.saveRoutesMu.Unlock()
	if err := m.core.store.SaveRoutes(m.addrs.Local(), m.gossip.Load().SavedRoutes()); err != nil {
		m.log.Warn("failed to save the routes to other nodes", "err", err)
	}
}

// setHint records where the user has said that a node's control port is. It saves that at once, because
// no peer could supply it again after a crash.
func (m *member) setHint(id overlay.NodeID, hostport string) {
	m.gossip.Load().SetHint(id, hostport)
	m.saveRoutes()
}

// dialControl opens a stream to a node's control port, by its route. It implements rpc.Dialer.
func (m *member) dialControl(ctx context.Context, id overlay.NodeID, at netip.AddrPort) (net.Conn, error) {
	if g := m.gossip.Load(); g != nil && id != m.nodeID() {
		return g.DialControl(ctx, id, at)
	}
	return tcpconn.Connect(ctx, at.String())
}

// dialDirect is like dialControl, but never takes a detour.
func (m *member) dialDirect(ctx context.Context, id overlay.NodeID, at netip.AddrPort) (net.Conn, error) {
	if g := m.gossip.Load(); g != nil && id != m.nodeID() {
		return g.DialDirect(ctx, id, at)
	}
	return tcpconn.Connect(ctx, at.String())
}

// proveControl returns nil if a node proves its identity on its control port at an address.
func (m *member) proveControl(ctx context.Context, id overlay.NodeID, at netip.AddrPort) error {
	_, err := rpc.Greet(ctx, m.cred, id, at)
	return err
}

// detour implements gossip.Detour. It takes the path of the workloads' traffic.
type detour struct{ m *member }

func (d detour) Send(to overlay.NodeID, packet []byte) bool {
	if d.m.inband.Reaches(to) {
		d.m.inband.Send(to, packet)
		return true
	}
	return d.m.relay.Send(to, relay.Gossip, packet)
}

func (d detour) DialGossip(ctx context.Context, to overlay.NodeID) (net.Conn, error) {
	return d.dial(ctx, to, inband.Gossip, relay.Gossip)
}

func (d detour) DialControl(ctx context.Context, to overlay.NodeID) (net.Conn, error) {
	return d.dial(ctx, to, inband.Control, relay.Control)
}

func (d detour) dial(ctx context.Context, to overlay.NodeID, port inband.Port, service relay.Service) (net.Conn, error) {
	if d.m.inband.Reaches(to) {
		return d.m.inband.Dial(ctx, to, port)
	}
	return d.m.relay.Dial(ctx, to, service)
}

// newInband returns the carrier of control traffic inside WireGuard. It runs only after gossip has started.
func (m *member) newInband() *inband.Carrier {
	return inband.New(inband.Config{
		Self:      m.nodeID(),
		Namespace: func() (*os.File, error) { return m.core.kernel.OpenNamespace(plan.TunnelsNS()) },
		Receive:   func(from overlay.NodeID, packet []byte) { m.gossip.Load().ReceiveDetoured(from, packet) },
		Log:       m.log,
		Accept: func(port inband.Port, conn net.Conn) {
			if port == inband.Control {
				m.port.Serve(conn)
			} else {
				m.gossip.Load().AcceptDetoured(conn)
			}
		},
	})
}

// introduceTimeout limits introduceBehindNAT.
const introduceTimeout = 3 * time.Second

// introduceBehindNAT sends this node's record to the manager that admitted it, at the address that
// the join used. Without hairpin NAT, neither can reach the other's advertised address, and only
// the record has the private one.
func (m *member) introduceBehindNAT(ctx context.Context, manager netip.Addr) {
	if !m.privateAddr().IsValid() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, introduceTimeout)
	defer cancel()
	// awaitPeers warns if no node responds.
	_, _ = m.gossip.Load().AnnounceTo(ctx, netip.AddrPortFrom(manager, m.core.cfg.GossipPort))
}
