package rows

import (
	"cmp"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// Services returns a network's services and their backends, sorted by name. It omits claims whose
// owner is not in nodes. suspended lists the nodes that the caller considers unreachable.
func Services(
	n overlay.Network, all []overlay.Service, nodes map[overlay.NodeID]overlay.Node,
	claims []*overlay.Claim, suspended map[overlay.NodeID]time.Time,
) []overlay.ServiceRow {
	in := services.Input{Services: all, Nodes: nodes, Suspended: suspended, Policy: n.Policy}
	for _, c := range claims {
		if _, known := nodes[c.Record.Owner]; known {
			in.Records = append(in.Records, &c.Record)
		}
	}

	rows := []overlay.ServiceRow{}
	for _, s := range new(services.Finder).Next(in) {
		rows = append(rows, overlay.ServiceRow{
			ID:        s.ID,
			Name:      s.Name,
			NetworkID: n.ID,
			Network:   n.Name,
			Mode:      s.Mode,
			VIPs:      s.VIPs,
			Ports:     s.Ports,
			Publish:   s.Publish,
			Selector:  s.Selector,
			Health:    s.Health,
			Labels:    s.Labels,
			Created:   s.Created,
			Updated:   s.Updated,
			Backends:  Backends(s, nodes),
			Policy:    s.Policy,
			Aliases:   s.Aliases,
			External:  s.External,

			IngressNodes:  s.IngressNodes,
			PublishClosed: n.Internal && len(s.Publish) > 0,
		})
	}
	SortServices(rows)
	return rows
}

// Backends returns the rows of a service's backends, sorted by node and workload.
func Backends(s *services.Service, nodes map[overlay.NodeID]overlay.Node) []overlay.BackendRow {
	rows := []overlay.BackendRow{}
	for _, b := range s.Backends {
		rows = append(rows, overlay.BackendRow{
			Endpoint: b.Endpoint,
			Workload: b.Workload,
			Node:     nodes[b.Node].Name,
			NodeID:   b.Node,
			IPs:      b.IPs,
			Used:     b.Active,
			Out:      string(b.Reason),
			Detail:   b.Detail,
			Since:    b.Since,
			CutOff:   b.IsCutOff(),
		})
	}

	slices.SortFunc(rows, func(a, b overlay.BackendRow) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Workload, b.Workload))
	})
	return rows
}

// SortServices sorts services by network and name.
func SortServices(rows []overlay.ServiceRow) {
	slices.SortFunc(rows, func(a, b overlay.ServiceRow) int {
		return cmp.Or(cmp.Compare(a.Network, b.Network), cmp.Compare(a.Name, b.Name))
	})
}
