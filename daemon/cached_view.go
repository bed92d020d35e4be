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
func (d *Daemon) Copy(context.Context) (overlay.Copy, error) {
	m, err := d.membership.joined()
	if err != nil {
		return overlay.Copy{}, err
	}
	state, g := m.state(), m.gossip.Load()

	view := overlay.Copy{
		Revision:  state.Revision,
		Age:       -1,
		Networks:  []overlay.NetworkRow{},
		Nodes:     m.nodeRows(),
		Endpoints: []overlay.Endpoint{},
		Services:  []overlay.ServiceRow{},
	}
	if contact := m.watcher.Load().LastContact(); !contact.IsZero() {
		view.Age = time.Since(contact)
	}

	servicesByNetwork := map[overlay.NetworkID][]overlay.Service{}
	for _, s := range state.Services.All() {
		servicesByNetwork[s.Network] = append(servicesByNetwork[s.Network], s)
	}

	addNetwork := func(row overlay.NetworkRow) {
		d.addLocalDetails(&row)
		view.Networks = append(view.Networks, row)
		view.Endpoints = append(view.Endpoints, row.Endpoints...)
	}
	for id, n := range d.knownNetworks(m) {
		var claims []*overlay.Claim
		if self, _ := m.self(); self.Role == overlay.Manager || n.Network.Policy.AdmitsNode(self) {
			claims = access.Claims(n.Network.Policy, state.Nodes, g.Claims(id))
		}
		addNetwork(rows.Network(n.Network, state.Nodes, n.Leases, claims))

		services := rows.Services(n.Network, servicesByNetwork[id], state.Nodes, claims, g.Suspended())
		view.Services = append(view.Services, services...)
	}
	for _, row := range d.core.localNets.Rows() {
		addNetwork(row)
	}

	slices.SortFunc(view.Networks, func(a, b overlay.NetworkRow) int {
		return strings.Compare(a.Name, b.Name)
	})
	rows.Sort(view.Endpoints)
	rows.SortServices(view.Services)

	d.addDataPaths(view.Services)
	d.countConnections(view.Services)
	return view, nil
}

// knownNetworks returns the cluster's networks. It prefers this node's grants if they are newer
// than the cluster state.
func (d *Daemon) knownNetworks(m *member) map[overlay.NetworkID]agent.NetworkLeases {
	state := m.state()
	networks := map[overlay.NetworkID]agent.NetworkLeases{}
	for id, def := range state.Networks.All() {
		networks[id] = agent.NetworkLeases{Network: def, Leases: state.Leases[id], Revision: state.Revision}
	}

	for _, granted := range m.agent.Leases() {
		id := granted.Network.ID
		if networks[id].Revision < granted.Revision && !d.core.localNets.Has(string(id)) {
			networks[id] = granted
		}
	}
	return networks
}

// nodeRows returns the cluster's nodes as seen from this node, sorted by name.
func (m *member) nodeRows() []overlay.NodeRow {
	_, heartbeat := m.watcher.Load().Source()

	all := []overlay.NodeRow{}
	for id, node := range m.state().Nodes {
		row := overlay.NodeRow{
			ID:           id,
			Name:         node.Name,
			Addr:         overlay.DisplayAddr(node.Control),
			Role:         node.Role,
			Availability: node.Availability,
			Number:       node.Number,
			Labels:       node.Labels,
			Self:         id == m.nodeID(),
		}
		row.Status, row.Version = observer{m}.Peer(id)
		if record, ok := m.gossip.Load().Record(id); ok {
			row.Complete(record)
			row.Addr = rows.NodeAddr(node, record, m.state().Params)
		}
		if node.Role == overlay.Manager {
			row.ManagerStatus = managerStatus(row, heartbeat.Leader)
		}
		all = append(all, row)
	}

	slices.SortFunc(all, func(a, b overlay.NodeRow) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// managerStatus returns the ManagerStatus for a manager's row.
func managerStatus(row overlay.NodeRow, leader overlay.NodeID) string {
	switch {
	case row.ID == leader:
		return "Leader"
	case row.Status == "ready":
		return "Reachable"
	default:
		return "Unreachable"
	}
}
