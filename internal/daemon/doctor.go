//go:build linux

package daemon

import (
	"context"
	"errors"
	"net/netip"

	"github.com/heddle-net/heddle/cluster/raftnode"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/diag/doctor"
	"github.com/heddle-net/heddle/overlay"
)

// Doctor diagnoses problems on this node.
func (d *Daemon) Doctor(ctx context.Context) (overlay.Diagnosis, error) {
	n := doctor.Node{
		Version: d.core.version, DataDir: d.core.cfg.DataDir, Kernel: d.core.kernel, Reconciler: d.core.loop,
		Balancer: d.core.balancer, Servers: d.core.servers, Zones: d.core.resolver.Zones(),
		Engines: d.engineProblems(), FastPath: d.core.fastPath.Status(), Bypasses: d.bypassWarnings(ctx, ""), Inspect: d.inspector,
	}
	n.FreeSubnet = func(v4 bool) netip.Prefix {
		p, _ := dockerNode{d}.Subnet(v4, 0, nil)
		return p
	}
	n.Agent, _ = d.membership.agent()
	_, why := d.membership.exclusion()
	if m := d.membership.current(); m != nil {
		n.Cluster, n.Floating = m.doctorInput(), m.floating.Problems()
		local, _ := m.agent.Endpoints(ctx) // fails only if the daemon is stopping
		n.Cluster.FramePorts = append(n.Cluster.FramePorts, d.devicePorts(local)...)
		if _, in := m.self(); !in {
			why = errRemoved
		}
	}
	if why != nil {
		n.Removed = why.Error()
	}
	return doctor.Examine(ctx, n), nil
}

// inspector returns a client for a node, which may be this one.
func (d *Daemon) inspector(id overlay.NodeID) rpc.Inspector {
	m := d.membership.current()
	if m == nil || id == m.cred.Identity().Node {
		return d
	}
	return m.peers.Read(id)
}

// doctorInput returns the membership state that doctor checks.
func (m *member) doctorInput() *doctor.Membership {
	f, cfg := m.state(), m.core.cfg
	from, beat := m.watcher.Load().Source()
	return &doctor.Membership{
		ClusterState: f, Follows: from, Leader: beat.Leader, Behind: m.managersBelow(overlay.Level),
		ManagerErr: m.role.problem(), Halted: errors.Is(m.role.problem(), raftnode.ErrDiverged),
		Ahead: m.nodesAhead(), Gossip: m.gossip.Load(), Credentials: m.cred,
		Relays: m.relay.Relays(), DialNATed: m.dialNATed, Paths: m.withPaths().Peers(),
		DataPath: m.addrs.Local(), FramePorts: m.dataPorts(),
		Ports: doctor.Ports{
			Control: cfg.ControlPort, Gossip: cfg.GossipPort, DataPath: f.Params.DataPathPort,
			WireGuard: cfg.WireGuardPort,
		},
	}
}
