//go:build linux

package daemon

import (
	"cmp"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/diag/judge"
	"github.com/heddle-net/heddle/overlay/agent/host"
	"github.com/heddle-net/heddle/overlay/problem"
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

// firewallProblems reports the host's rules that drop the traffic of workloads, and keeps the result
// for the scrapes.
func (d *Daemon) firewallProblems(v nodeView) (found []problem.Problem) {
	defer func() { d.problems.firewall.Store(&found) }()

	path, ports := d.core.datapath(), []uint16(nil)
	if v.member != nil {
		path, ports = v.member.datapath(), append(v.member.dataPorts(), d.devicePorts(v.endpoints)...)
	}
	rules, err := path.DroppingRules(true, ports...)
	if err != nil {
		return []problem.Problem{notChecked("the host's firewall", err)}
	}

	published, _ := datapath.TableIn[datapath.PublishedPorts](cmp.Or(d.core.reconciler.Wanted(), &datapath.Config{}), datapath.NS{})
	return judge.HostFirewall(rules, !datapath.IsEmpty(published))
}
