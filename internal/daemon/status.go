//go:build linux

package daemon

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/diag/doctor"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Status returns this node's status. It makes no network requests.
func (d *Daemon) Status(ctx context.Context) (s overlay.Status, err error) {
	s = overlay.Status{
		Version: d.core.version, Managers: []overlay.ManagerStatus{}, Peers: []overlay.PeerStatus{},
		Endpoints: []overlay.Endpoint{}, Counters: map[string]uint64{},
	}
	s.Name, _ = nodeName()
	m := d.membership.current()
	s.Problems = d.core.corruptFiles()
	if id, why := d.membership.exclusion(); why != nil {
		s.Cluster, s.Node = id.Cluster, id.Node
		s.Problems = append([]string{why.Error()}, s.Problems...)
	}
	if m == nil {
		if l := d.membership.currentStandalone(); l != nil {
			s.Endpoints, err = l.agent.Endpoints(ctx)
			s.Networks = len(d.core.localNets.Rows())
		}
		s.Problems = append(s.Problems, d.core.kernelProblems()...)
		return s, err
	}
	f := m.state()
	id := m.cred.Identity()
	s.Member, s.Cluster, s.Node, s.Role, s.Revision = true, id.Cluster, id.Node,
		m.cred.Subject().Role, f.Revision
	s.Addr, s.DataPath, s.Networks = m.addrs.Advertise.String(), m.addrs.DataPath.String(), 0
	s.FastPath = m.core.fastPath.Status().Host.String()
	s.Level, s.ReadOnlyWorkers = f.Level, f.Params.ReadOnlyWorkers
	row, member := m.self()
	if member {
		s.Name, s.Role = row.Name, row.Role
	}
	s.Ports = []overlay.PortStatus{
		{Port: d.core.cfg.ControlPort, Proto: "tcp", Use: "control"},
		{Port: d.core.cfg.GossipPort, Proto: "tcp+udp", Use: "gossip"},
		{Port: f.Params.DataPathPort, Proto: "udp", Use: "data path (VXLAN)"},
	}
	for _, p := range d.core.cfg.WireGuardPorts() {
		s.Ports = append(s.Ports,
			overlay.PortStatus{Port: p, Proto: "udp", Use: "encrypted networks (WireGuard)"})
	}
	s.Managers = m.managers(f)
	if f.Made != (overlay.KeyTimes{}) {
		s.Keys = f.Params.Keys(f.Made)
	}
	s.Peers = append(s.Peers, m.withPaths().Peers()...)
	eps, err := m.agent.Endpoints(ctx)
	if err != nil {
		return s, err
	}
	s.Endpoints = append(s.Endpoints, eps...)
	for _, p := range d.devicePorts(eps) {
		s.Ports = append(s.Ports, overlay.PortStatus{Port: p, Proto: "udp", Use: "devices (WireGuard)"})
	}
	networks := map[overlay.NetworkID]bool{}
	for _, e := range eps {
		networks[e.NetworkID] = true
	}
	s.Networks = len(networks)
	d.core.addCounters(m, eps, s.Counters)
	s.Problems = append(d.problems(ctx, m, s, member), s.Problems...)
	return s, nil
}

// managers returns the status of the managers, sorted by name.
func (m *member) managers(f *overlay.ClusterState) []overlay.ManagerStatus {
	from, beat := m.watcher.Load().Source()
	rows := []overlay.ManagerStatus{}
	for _, n := range f.Managers() {
		rows = append(rows,
			overlay.ManagerStatus{
				Name: n.Name, Addr: n.Control.String(), Leader: n.ID == beat.Leader,
				Following: n.ID == from,
			})
	}
	slices.SortFunc(rows, func(a, b overlay.ManagerStatus) int {
		return strings.Compare(a.Name, b.Name)
	})
	return rows
}

// addCounters adds the counters of rejected messages, dropped frames and repairs to into.
func (c *core) addCounters(m *member, eps []overlay.Endpoint, into map[string]uint64) {
	maps.Copy(into, m.gossip.Load().Counters())
	for kind, n := range c.loop.Status().Drift {
		into["drift repaired: "+kind] = n
	}
	if received, sent, err := c.kernel.Denied(); err == nil {
		into["frames dropped: not from a participant"] = received
		into["frames dropped: VXLAN from a program of this host"] = sent
	}
	c.addSpoofCounters(eps, into)
}

// addSpoofCounters adds the number of spoofed frames dropped for each workload to into.
func (c *core) addSpoofCounters(eps []overlay.Endpoint, into map[string]uint64) {
	dropped := map[datapath.NS]map[string]map[datapath.SpoofKind]uint64{}
	for _, e := range eps {
		ns := datapath.Namespace{Name: overlay.Network{ID: e.NetworkID}.NamespaceName()}.NS()
		if _, asked := dropped[ns]; !asked {
			dropped[ns], _ = c.kernel.Dropped(ns) // empty if the network's namespace does not exist
		}
		for kind, n := range dropped[ns][plan.PortName(e.ID)] {
			if n > 0 {
				into[fmt.Sprintf("frames dropped: forged by %s in %s (%s)", e.Name, e.NetworkName,
					kind)] = n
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

// conflicts describes the addresses, MACs and keys that more than one node claims.
func (m *member) conflicts(ctx context.Context) []string {
	return slices.Concat(m.gossip.Load().Conflicts(), m.agent.Conflicts(ctx))
}

// corruptFiles describes this node's quarantined files, each with the command to run.
func (c *core) corruptFiles() (out []string) {
	for _, f := range doctor.QuarantinedFiles(c.cfg.DataDir) {
		out = append(out, fmt.Sprintf("%s: `%s`", f.Found, f.Mend))
	}
	return out
}

// problems returns the problems that need an operator's attention, with their remedies.
func (d *Daemon) problems(
	ctx context.Context, m *member, s overlay.Status, member bool,
) (out []string) {
	if !member {
		return []string{errRemoved.Error()}
	}
	if err := m.role.problem(); err != nil {
		out = append(out, fmt.Sprintf("the manager on this node is not running: %s",
			strings.ReplaceAll(err.Error(), "\n", "; ")))
	}
	if ahead := m.nodesAhead(); len(ahead) > 0 {
		out = append(out, fmt.Sprintf("the cluster state on %s is ahead of the managers, whose disks were rolled back; run `heddle doctor` for the fix", overlay.Several(ahead)))
	}
	if from, _ := m.watcher.Load().Source(); from == "" {
		out = append(out, "no manager is reachable: networks and leases cannot be changed, but workloads keep running with their addresses")
	}
	for _, p := range s.Peers {
		if p.State == "dead" {
			out = append(out,
				fmt.Sprintf("node %s (%s) is unreachable; run `heddle doctor` for the fix", p.Name,
					p.Addr))
		}
	}
	if behind := m.managersBelow(overlay.Level); len(behind) > 0 && m.state().Level < overlay.Level {
		out = append(out, fmt.Sprintf("feature level %d (%s) is waiting for %s; upgrade heddle there",
			overlay.Level, overlay.Features, strings.Join(behind, ", ")))
	}
	out = append(out, m.overdueKeys(s.Keys)...)
	out = append(out, m.conflicts(ctx)...)
	out = append(out, d.core.localNets.NameConflicts(m.networkNames())...)
	for _, e := range s.Endpoints {
		if e.State == overlay.EndpointLost && e.Container.ID == "" {
			out = append(out,
				fmt.Sprintf("the network namespace of workload %s (%s) is gone, and its addresses are kept for 10 minutes; attach it again, or run `heddle detach %s`",
					e.Name, e.Namespace, e.Name))
		}
	}
	if s.Networks > 0 {
		ports := append(m.dataPorts(), d.devicePorts(s.Endpoints)...)
		out = append(out, d.core.datapath().FirewallProblems(true, ports...)...)
	}
	out = append(out, m.agent.ServiceProblems(ctx)...)
	out = append(out, d.engineProblems()...)
	out = append(out, m.floating.Problems()...)
	out = append(out, d.egressProblems(ctx, m)...)
	out = append(out, d.core.kernelProblems()...)
	var services []string
	for ns, err := range d.core.balancer.Errs() {
		services = append(services,
			fmt.Sprintf("workloads in %s cannot reach service VIPs: %s", ns,
				strings.ReplaceAll(err.Error(), "\n", "; ")))
	}
	return append(out, slices.Sorted(slices.Values(services))...)
}

// kernelProblems describes the kernel objects that the reconciler cannot write.
func (c *core) kernelProblems() (out []string) {
	errs := c.loop.Status().Errors
	for _, owner := range slices.Sorted(maps.Keys(errs)) {
		// One cause can affect many owners.
		if line := strings.ReplaceAll(errs[owner].Error(), "\n", "; "); !slices.Contains(out, line) {
			out = append(out, line)
		}
	}
	return out
}
