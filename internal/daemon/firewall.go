//go:build linux

package daemon

import (
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/overlay/agent/host"
)

// datapath returns the host's datapath, with remedies that name this cluster's nodes.
func (m *member) datapath() host.Datapath {
	d := m.core.datapath()
	d.Sources = m.firewallSources
	return d
}

// firewallSources returns to whom the host's firewall has to open heddle's ports.
func (m *member) firewallSources() (sources ruleset.Sources) {
	hasNATedPeer := false
	for id, node := range m.state().Nodes {
		switch {
		case id == m.nodeID():
		case node.NATed():
			hasNATedPeer = true
		default:
			record, _ := m.gossip.Load().Record(id)
			sources.Nodes = append(sources.Nodes, node.Control.Addr(), record.DataPath(), record.Private)
		}
	}

	cfg := m.core.cfg
	sources.Public = []uint16{cfg.DevicePort}
	if hasNATedPeer { // its public address is unknown, and may change
		sources.Public = append(cfg.WireGuardPorts(), cfg.ControlPort, cfg.DevicePort)
	}
	return sources
}
