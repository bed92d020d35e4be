//go:build linux

package daemon

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/cluster/control"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/paths/tunnel"
)

// newPaths returns the owner of the paths to the other nodes.
func (m *member) newPaths() *paths.Paths {
	return paths.New(paths.Config{
		Self:     m.nodeID(),
		Nodes:    func() map[overlay.NodeID]overlay.Node { return m.state().Nodes },
		Control:  controlPort{Port: m.port, cred: m.cred},
		Confined: m.addrs.LinkVirtual,
		Save:     func(saved pair.Saved) error { return m.core.store.SaveRoutes(m.addrs.Local(), saved) },
		Log:      m.log,

		OpenProbeSocket: m.core.kernel.OpenProbeSocket,
		ReportDataPath:  m.reportDataPath,

		Host: tunnel.Host{
			Kernel:  m.core.kernel,
			Sockets: tunnel.LinuxSockets{},
			Key:     m.cred.Identity().Key,
			Ports:   [2]uint16(m.core.cfg.WireGuardPorts()),
			Addrs:   m.candidateAddrs,
		},
	})
}

// controlPort implements paths.ControlPort.
type controlPort struct {
	*control.Port
	cred *pki.Credentials
}

func (controlPort) Peer(s tls.ConnectionState) (overlay.NodeID, error) { return pki.Peer(s) }

func (controlPort) Connect(ctx context.Context, at netip.AddrPort) (net.Conn, error) {
	return tcpconn.Connect(ctx, at.String())
}

func (c controlPort) Secure(ctx context.Context, raw net.Conn, id overlay.NodeID, alpn string) (net.Conn, error) {
	conn := tls.Client(raw, c.cred.PeerClient(id, alpn))
	return conn, conn.HandshakeContext(ctx)
}

func (c controlPort) Authenticate(ctx context.Context, id overlay.NodeID, at netip.AddrPort) error {
	_, err := rpc.Greet(ctx, c.cred, id, at)
	return err
}

// latency returns the measured round trip, by which timeouts are extended.
func (m *member) latency() rpc.Latency { return m.paths.Trips.Longest }

// privateAddr returns the address at which nodes behind the same 1:1 NAT can reach this one, or the
// zero value.
func (m *member) privateAddr() netip.Addr {
	if m.addrs.Listen.IsUnspecified() || m.addrs.Listen == m.addrs.Underlay {
		return m.addrs.Underlay
	}
	return netip.Addr{}
}

// candidateAddrs returns the addresses that this node offers to peers for a direct path: its
// data-path address and those of its NICs. It omits other virtual links, whose traffic may itself be
// tunneled through heddle.
func (m *member) candidateAddrs() []netip.Addr {
	all := []netip.Addr{m.addrs.Local()}
	addrs, _ := m.core.kernel.GlobalAddrs() // read again shortly
	for _, a := range addrs {
		if !a.Virtual && a.Addr != all[0] {
			all = append(all, a.Addr)
		}
	}
	return all
}

// newNodeClient returns a client for queries to other nodes. The caller must close it.
func (m *member) newNodeClient() *rpc.NodeClient {
	client := rpc.NewNodeClient(m.cred, nil, m.controlAddr)
	client.Dial = m.paths.Dial
	client.Latency = m.latency()
	return client
}

// isNATed reports whether the member runs as a NATed node.
func (m *member) isNATed() bool { return m.nated }

// advertised returns the address of one of this node's ports, as the other nodes know it.
func (m *member) advertised(port uint16) netip.AddrPort {
	if m.isNATed() {
		return netip.AddrPortFrom(overlay.RelayedAddr(m.nodeID()), port)
	}
	return netip.AddrPortFrom(m.addrs.Advertise, port)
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

// dataPaths returns the state of the paths that are being probed.
func (m *member) dataPaths() overlay.DataPaths { return m.paths.DataPaths() }

// dataPathProbes returns the number of probes that were sent through the data path.
func (m *member) dataPathProbes() uint64 { return m.paths.ProbesSent() }
