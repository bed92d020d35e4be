//go:build linux

package daemon

import (
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/diag/metrics"
	"github.com/heddle-net/heddle/internal/relay"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/handshakes"
	"github.com/heddle-net/heddle/overlay/agent/natpath"
	"github.com/heddle-net/heddle/overlay/plan"
)

// openPaths connects the WireGuard devices with the relay.
func (m *member) openPaths() *natpath.Paths {
	id := m.cred.Identity()
	services := [2]relay.Service{relay.WireGuard0, relay.WireGuard1} // by device
	paths := natpath.New(natpath.Config{
		Self:       id.Node,
		Key:        id.Key,
		Ports:      [2]uint16(m.core.cfg.WireGuardPorts()),
		Log:        m.log,
		State:      m.state,
		LocalAddrs: m.candidateAddrs,
		Inband:     m.inband.Run,
		Handshakes: &handshakes.Watcher{Kernel: m.core.kernel, NS: plan.TunnelsNS(), RoundTrip: m.latency(), Log: m.log},
		SetEndpoints: func(device int, choose func(datapath.WGSession) datapath.WGMove) error {
			return m.core.kernel.SetEndpoints(plan.TunnelsNS(), plan.DeviceLink(device), choose)
		},
		RelayPacket:  func(to overlay.NodeID, device int, b []byte) { m.relay.Send(to, services[device], b) },
		RelayMessage: func(to overlay.NodeID, b []byte) { m.relay.Send(to, relay.Paths, b) },
	})
	m.tasks.atStop(paths.Close)

	for device, service := range services {
		m.relay.Receive(service, func(from overlay.NodeID, b []byte) { paths.ReceivePacket(from, device, b) })
	}
	m.relay.Receive(relay.Paths, func(_ overlay.NodeID, b []byte) { paths.ReceiveMessage(b) })
	return paths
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

// peerPaths is a gossip node whose list of peers includes their paths.
type peerPaths struct {
	metrics.Gossip
	m *member
}

func (p peerPaths) Peers() []overlay.PeerStatus {
	peers := p.Gossip.Peers()
	p.m.paths.Describe(peers)

	state := p.m.state()
	for i, peer := range peers {
		if id, ok := p.m.relay.Via(peer.Node, relay.Gossip); ok && peer.Path.Kind == overlay.PathRelayed {
			peers[i].Path.Relay = state.NodeName(id)
		}
	}
	return peers
}

// withPaths returns the gossip node, with paths added to its peers.
func (m *member) withPaths() peerPaths { return peerPaths{Gossip: m.gossip.Load(), m: m} }
