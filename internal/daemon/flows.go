//go:build linux

package daemon

import (
	"context"
	"net/netip"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/flows/monitor"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/plan"
)

var _ local.FlowReader = (*Daemon)(nil)

// Flows returns this node's flows. r.Network is a network ID or empty.
func (d *Daemon) Flows(_ context.Context, r flows.Query) (flows.Report, error) {
	var self overlay.NodeID
	if a, err := d.membership.agent(); err == nil {
		self = a.Self
	}
	return d.core.flows.Read(self, r), nil
}

// AllFlows returns the flows of this node and, on a manager, of the other nodes. It needs no quorum.
func (d *Daemon) AllFlows(ctx context.Context, r flows.Query) (flows.Report, error) {
	m := d.membership.current()
	var nodes []overlay.NodeRow
	if m != nil {
		nodes = m.nodeRows()
	}
	managers := managersAmong(nodes)
	nodes = slices.DeleteFunc(nodes, func(n overlay.NodeRow) bool { return n.Self })
	if r.Network != "" {
		n, err := d.findFlowNetwork(m, r.Network)
		if err != nil {
			return flows.Report{}, err
		}
		if !n.hasPolicy && !r.Established {
			return flows.Report{}, overlay.Errorf(overlay.NotFound, "network %s has no policy, so its flows are not logged; to log them without blocking any, apply a policy with the one line mode = \"audit\" using `heddle policy apply %[1]s FILE`", n.name)
		}
		r.Network = string(n.id)
		nodes = slices.DeleteFunc(nodes, func(row overlay.NodeRow) bool { return !n.on(row.ID) })
	}
	reports := make([]flows.Report, len(nodes)+1)
	var g errgroup.Group
	g.SetLimit(maxParallelQueries)
	g.Go(func() (err error) {
		reports[len(nodes)], err = d.Flows(ctx, r)
		return err
	})
	for i, row := range nodes {
		missing := func(reason string) {
			reports[i] = flows.Report{Missing: []flows.Missing{{Node: row.Name, Reason: reason}}}
		}
		switch self, _ := m.self(); {
		case self.Role != overlay.Manager:
			missing("only managers can read other nodes' flows; run this command on a manager: " + managers)
		case row.Status == "down":
			missing("the node is down")
		default:
			g.Go(func() (err error) {
				if reports[i], err = m.peers.Read(row.ID).Flows(ctx, r); err != nil {
					missing(err.Error())
				}
				return nil
			})
		}
	}
	if err := g.Wait(); err != nil {
		return flows.Report{}, err
	}
	// A node that is missing keeps its position.
	return flows.Merge(r.Limit, append([]flows.Report{{Next: r.After}}, reports...)...), nil
}

// flowNetwork is a network whose flows are requested.
type flowNetwork struct {
	id        overlay.NetworkID
	name      string
	hasPolicy bool
	on        func(overlay.NodeID) bool // reports whether another node may have flows
}

// findFlowNetwork looks up a network in this node's own state. m may be nil.
func (d *Daemon) findFlowNetwork(m *member, ref string) (flowNetwork, error) {
	var all []flowNetwork
	for _, row := range d.core.localNets.Rows() {
		all = append(all, flowNetwork{row.ID, row.Name, row.Policy != overlay.PolicySummary{}, func(overlay.NodeID) bool { return false }})
	}
	if m != nil {
		for id, known := range d.knownNetworks(m) {
			all = append(all, flowNetwork{id, known.Network.Name, known.Network.Policy != nil, func(node overlay.NodeID) bool {
				_, leased := known.Leases[node]
				return leased || !known.Network.SpansNodes()
			}})
		}
	}
	return overlay.Find("network", ref, all, func(n flowNetwork) (id, name string) { return string(n.id), n.name })
}

// describeNodes returns the nodes' names and addresses, for flow logs.
func (d *Daemon) describeNodes() monitor.Cluster {
	c := monitor.Cluster{
		Names: map[overlay.NodeID]string{}, Hosts: map[netip.Addr]bool{}, Uplinks: plan.UplinkPools(),
	}
	if want := d.core.loop.Wanted(); want != nil {
		for _, p := range want.Policies {
			for _, a := range p.Hosts {
				c.Hosts[a] = true
			}
		}
	}
	if a, err := d.membership.agent(); err == nil {
		c.Names[a.Self] = a.Name
	}
	m := d.membership.current()
	if m == nil {
		return c
	}
	// A dry run also needs the addresses before any network has a policy.
	f, records := m.state(), m.gossip.Load().Nodes()
	c.Transit = []netip.Prefix{f.Params.ActiveTransitSubnet(records), overlay.TransitSubnet6}
	for id, n := range f.Nodes {
		c.Names[id] = n.Name
	}
	for _, r := range records {
		c.Hosts[r.Control.Addr()], c.Hosts[r.DataPath4], c.Hosts[r.DataPath6] = true, true, true
	}
	for _, floating := range f.Floating {
		c.Hosts[floating.Address] = true
	}
	return c
}
