//go:build linux

package daemon

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Status returns this node's status. It makes no network requests.
func (d *Daemon) Status(ctx context.Context) (s overlay.Status, err error) {
	s = overlay.Status{
		Version:   d.core.version,
		Managers:  []overlay.ManagerStatus{},
		Peers:     []overlay.PeerStatus{},
		Endpoints: []overlay.Endpoint{},
		Counters:  map[string]uint64{},
	}
	s.Name, _ = nodeName()
	m := d.membership.current()

	view := d.readProblems(ctx, recent)
	s.Problems, s.ProblemList, s.Silenced = view.Lines, view.Problems, len(view.Silenced)
	if id, reason := d.membership.exclusion(); reason != nil {
		s.Cluster, s.Node = id.Cluster, id.Node
	}

	if m != nil {
		err = d.addMemberStatus(ctx, m, &s)
		return s, err
	}

	if standalone := d.membership.currentStandalone(); standalone != nil {
		s.Endpoints, err = standalone.agent.Endpoints(ctx)
		s.Networks = len(d.core.localNets.Rows())
	}
	return s, err
}

// addMemberStatus completes the status of a node that is in a cluster.
func (d *Daemon) addMemberStatus(ctx context.Context, m *member, s *overlay.Status) error {
	state, id := m.state(), m.cred.Identity()
	s.Member = true
	s.Cluster, s.Node = id.Cluster, id.Node
	s.Role = m.cred.Subject().Role
	s.Addr = m.addrs.Advertise.String()
	s.DataPath = m.addrs.DataPath.String()
	s.FastPath = m.core.fastPath.Status().Host.String()
	row, isMember := m.self()
	if isMember {
		s.Name, s.Role = row.Name, row.Role
	}

	s.Revision = state.Revision
	s.Level = state.Level
	s.ReadOnlyWorkers = state.Params.ReadOnlyWorkers
	s.ElectionTimeout = state.Params.ElectionTimeout
	s.DataPaths = m.dataPaths()
	s.Ports = d.clusterPorts(state)
	s.Managers = m.managers(state)
	if state.Made != (overlay.KeyTimes{}) {
		s.Keys = state.Params.Keys(state.Made)
	}
	s.Peers = append(s.Peers, m.gossip.Load().Peers()...)

	endpoints, err := m.agent.Endpoints(ctx)
	if err != nil {
		return err
	}
	s.Endpoints = append(s.Endpoints, endpoints...)
	for _, p := range d.devicePorts(endpoints) {
		s.Ports = append(s.Ports, overlay.PortStatus{Port: p, Proto: "udp", Use: "devices (WireGuard)"})
	}
	networks := map[overlay.NetworkID]bool{}
	for _, e := range endpoints {
		networks[e.NetworkID] = true
	}
	s.Networks = len(networks)

	d.core.addCounters(m, endpoints, s.Counters)
	return nil
}

// clusterPorts returns the ports that every node in a cluster uses.
func (d *Daemon) clusterPorts(state *overlay.ClusterState) []overlay.PortStatus {
	ports := []overlay.PortStatus{
		{Port: d.core.cfg.ControlPort, Proto: "tcp", Use: "control"},
		{Port: d.core.cfg.GossipPort, Proto: "tcp+udp", Use: "gossip"},
		{Port: state.Params.DataPathPort, Proto: "udp", Use: "data path (VXLAN)"},
	}
	for _, p := range d.core.cfg.WireGuardPorts() {
		ports = append(ports, overlay.PortStatus{Port: p, Proto: "udp", Use: "encrypted networks (WireGuard)"})
	}
	return ports
}

// managers returns the status of the managers, sorted by name.
func (m *member) managers(state *overlay.ClusterState) []overlay.ManagerStatus {
	source, heartbeat := m.watcher.Load().Source()
	rows := []overlay.ManagerStatus{}
	for _, n := range state.Managers() {
		rows = append(rows, overlay.ManagerStatus{
			Name:      n.Name,
			Addr:      n.Control.String(),
			Leader:    n.ID == heartbeat.Leader,
			Following: n.ID == source,
		})
	}

	slices.SortFunc(rows, func(a, b overlay.ManagerStatus) int {
		return strings.Compare(a.Name, b.Name)
	})
	return rows
}

// addCounters adds the counts of rejected messages, dropped frames and repairs. Their names are keys
// in the API's JSON, and must not change.
func (c *core) addCounters(m *member, endpoints []overlay.Endpoint, counters map[string]uint64) {
	maps.Copy(counters, m.gossip.Load().Counters())
	for kind, n := range c.reconciler.Status().Drift {
		counters["drift repaired: "+kind] = n
	}
	if received, sent, err := c.kernel.Denied(); err == nil {
		counters["frames dropped: not from a participant"] = received
		counters["frames dropped: VXLAN from a program of this host"] = sent
	}
	c.addSpoofCounters(endpoints, counters)
}

// addSpoofCounters adds the number of spoofed frames dropped for each workload.
func (c *core) addSpoofCounters(endpoints []overlay.Endpoint, counters map[string]uint64) {
	dropped := map[datapath.NS]map[string]map[datapath.SpoofKind]uint64{}
	for _, e := range endpoints {
		ns := datapath.Namespace{Name: overlay.Network{ID: e.NetworkID}.NamespaceName()}.NS()
		if _, ok := dropped[ns]; !ok {
			dropped[ns], _ = c.kernel.Dropped(ns) // empty if the network's namespace does not exist
		}
		for kind, n := range dropped[ns][plan.PortName(e.ID)] {
			if n > 0 {
				name := fmt.Sprintf("frames dropped: forged by %s in %s (%s)", e.Name, e.NetworkName, kind)
				counters[name] = n
			}
		}
	}
}

// dataPorts returns the UDP ports on which overlay traffic arrives.
func (m *member) dataPorts() []uint16 {
	ports := []uint16{m.state().Params.DataPathPort}
	for _, n := range m.state().Networks.All() {
		if n.Encrypted {
			return append(ports, m.core.cfg.WireGuardPorts()...)
		}
	}
	return ports
}
