//go:build linux

package daemon

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/diag/judge"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/policy"
	"github.com/heddle-net/heddle/overlay/problem"
)

// aliasWarnings describes the dns: rules that the names of services defeat.
func (m *member) aliasWarnings() (warnings []string) {
	state := m.state()
	nodeAddrs := map[netip.Addr]bool{}
	for id, node := range state.Nodes {
		record, _ := m.gossip.Load().Record(id)
		nodeAddrs[node.Control.Addr()], nodeAddrs[record.DataPath4], nodeAddrs[record.DataPath6] = true, true, true
	}
	for _, floating := range state.Floating {
		nodeAddrs[floating.Address] = true
	}

	services := map[overlay.NetworkID][]overlay.ServiceSpec{}
	for _, s := range state.Services.All() {
		services[s.Network] = append(services[s.Network], s.ServiceSpec)
	}
	for id, specs := range services {
		network, _ := state.Network(id)
		warnings = append(warnings, policy.AliasWarnings(network, specs, func(a netip.Addr) bool { return nodeAddrs[a] })...)
	}
	slices.Sort(warnings)
	return warnings
}

// outdatedForServices describes the nodes that have joined with an older version, or were downgraded, since
// a service got a setting that they lack. The managers lease them no addresses in its network.
func (m *member) outdatedForServices() (nodes []string, found []problem.Problem) {
	state := m.state()
	level, networks := 0, map[string]bool{}
	for _, s := range state.Services.All() {
		switch {
		case len(s.IngressNodes) > 0:
			level = max(level, overlay.IngressNodesLevel)
		case s.NeedsNamesLevel():
			level = max(level, overlay.ServiceNamesLevel)
		case s.Policy.CloseAfter != 0:
			level = max(level, overlay.CloseAfterLevel)
		default:
			continue
		}
		network, _ := state.Network(s.Network)
		networks[network.Name] = true
	}

	for id, node := range state.Nodes {
		if record, ok := m.gossip.Load().Record(id); ok && record.Hello.Level() < level {
			nodes = append(nodes, node.Name)
		}
	}
	if len(nodes) == 0 {
		return nil, nil
	}

	slices.Sort(nodes)
	return nodes, []problem.Problem{judge.OutdatedForServices(level, nodes, slices.Sorted(maps.Keys(networks)))}
}
