//go:build linux

package daemon

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/calls/rows"
)

// Copy returns this node's cached view of the cluster and its node-local networks. It makes no
// network requests.
func (d *Daemon) Copy(context.Context) (c overlay.Copy, err error) {
	m, err := d.membership.joined()
	if err != nil {
		return c, err
	}
	f, g := m.state(), m.gossip.Load()
	c = overlay.Copy{
		Revision: f.Revision, Age: -1, Networks: []overlay.NetworkRow{},
		Nodes: m.nodeRows(), Endpoints: []overlay.Endpoint{}, Services: []overlay.ServiceRow{},
	}
	if at := m.watcher.Load().LastContact(); !at.IsZero() {
		c.Age = time.Since(at)
	}
	add := func(row overlay.NetworkRow) {
		d.addLocalDetails(&row)
		c.Networks = append(c.Networks, row)
		c.Endpoints = append(c.Endpoints, row.Endpoints...)
	}
	servicesByNetwork := map[overlay.NetworkID][]overlay.Service{}
	for _, s := range f.Services.All() {
		servicesByNetwork[s.Network] = append(servicesByNetwork[s.Network], s)
	}
	for id, k := range d.knownNetworks(m) {
		var claims []*overlay.Claim
		if self, _ := m.self(); self.Role == overlay.Manager || k.Network.Policy.AdmitsNode(self) {
			claims = access.Claims(k.Network.Policy, f.Nodes, g.Claims(id))
		}
		add(rows.Network(k.Network, f.Nodes, k.Leases, claims))
		c.Services = append(c.Services,
			rows.Services(k.Network, servicesByNetwork[id], f.Nodes, claims, g.Suspended())...)
	}
	for _, row := range d.core.localNets.Rows() {
		add(row)
	}
	slices.SortFunc(c.Networks, func(a, b overlay.NetworkRow) int {
		return strings.Compare(a.Name, b.Name)
	})
	rows.Sort(c.Endpoints)
	rows.SortServices(c.Services)
	d.countConnections(c.Services)
	return c, nil
}

// knownNetworks returns the cluster's networks. It prefers this node's grants if they are newer
// than the cluster state.
func (d *Daemon) knownNetworks(m *member) map[overlay.NetworkID]agent.NetworkLeases {
	f, known := m.state(), map[overlay.NetworkID]agent.NetworkLeases{}
	for id, def := range f.Networks.All() {
		known[id] = agent.NetworkLeases{Network: def, Leases: f.Leases[id], Revision: f.Revision}
	}
	for _, granted := range m.agent.Leases() {
		id := granted.Network.ID
		if known[id].Revision < granted.Revision && !d.core.localNets.Has(string(id)) {
			known[id] = granted
		}
	}
	return known
}

// nodeRows returns the cluster's nodes as seen from this node, sorted by name.
func (m *member) nodeRows() []overlay.NodeRow {
	_, beat := m.watcher.Load().Source()
	obs, all := observer{m}, []overlay.NodeRow{}
	for id, row := range m.state().Nodes {
		r := overlay.NodeRow{
			ID: id, Name: row.Name, Addr: overlay.DisplayAddr(row.Control), Role: row.Role,
			Availability: row.Availability, Number: row.Number, Labels: row.Labels,
			Self: id == m.cred.Identity().Node,
		}
		r.Status, r.Version = obs.Peer(id)
		if record, ok := m.gossip.Load().Record(id); ok {
			r.Complete(record)
		}
		if row.Role == overlay.Manager {
			r.ManagerStatus = "Unreachable"
			if r.Status == "ready" {
				r.ManagerStatus = "Reachable"
			}
			if id == beat.Leader {
				r.ManagerStatus = "Leader"
			}
		}
		all = append(all, r)
	}
	slices.SortFunc(all, func(a, b overlay.NodeRow) int { return strings.Compare(a.Name, b.Name) })
	return all
}
