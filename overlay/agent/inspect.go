package agent

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// Endpoints returns the local endpoints, sorted by name.
func (a *Agent) Endpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	var list []overlay.Endpoint
	err := a.do(ctx, func(st *state) {
		for _, e := range st.endpoints {
			list = append(list, st.apiEndpoint(e, st.network(e.Network)))
		}
	})

	slices.SortFunc(list, func(x, y overlay.Endpoint) int {
		return strings.Compare(x.Name+"\x00"+x.NetworkName, y.Name+"\x00"+y.NetworkName)
	})
	return list, err
}

// apiEndpoint returns the API representation of an endpoint.
func (c *common) apiEndpoint(e *endpoint, n *network) overlay.Endpoint {
	info := overlay.Endpoint{
		ID:          e.ID,
		Name:        e.Workload,
		Node:        c.Self,
		NodeName:    c.Name,
		NetworkID:   e.Network,
		NetworkName: n.def.Name,
		Driver:      n.def.Driver,
		Scope:       n.def.Scope(),
		State:       c.displayState(e),
		Namespace:   e.Namespace.Path,
		Health:      health.Actual(e.Health),
		Container:   e.Container,
		VM:          e.Namespace.IsVM(),
		Host:        e.Host,
		Device:      e.device(),
	}

	for _, o := range options {
		if o.show != nil {
			o.show(&info, &e.Row)
		}
	}
	info.Interface = cmp.Or(e.IfName, e.HostIfName)
	info.Tags = c.effectiveTags(e, n)
	info.IgnoredTags = access.IgnoredTags(e.Tags, info.Tags)

	for _, ip := range e.IPs {
		subnet, _ := n.def.SubnetOf(ip)
		prefix := netip.PrefixFrom(ip, subnet.Prefix.Bits())
		if ip.Is4() {
			info.IPv4 = prefix
		} else {
			info.IPv6 = prefix
		}
	}
	return info
}

// displayState returns the state shown to users, which is failed if one of a ready endpoint's
// kernel objects could not be created.
func (c *common) displayState(e *endpoint) overlay.EndpointState {
	if e.state == overlay.EndpointReady {
		for _, owner := range e.owners() {
			if c.Datapath.Err(owner) != nil {
				return overlay.EndpointFailed
			}
		}
	}
	return e.state
}

// Network returns the definition and MTU of a network that has a local endpoint.
func (a *Agent) Network(id overlay.NetworkID) (def overlay.Network, mtu int, ok bool) {
	_ = a.do(context.Background(), func(st *state) {
		for _, e := range st.endpoints {
			if e.Network == id {
				var planned plan.Network
				planned, ok = st.view().Networks[id]
				def, mtu = planned.Network, planned.MTU
				return
			}
		}
	})
	return def, mtu, ok
}

// Leases returns the networks in which this node has a lease. They can be newer than the cluster
// state, because the response to a grant may arrive first.
func (a *Agent) Leases() (all []NetworkLeases) {
	_ = a.do(context.Background(), func(st *state) {
		for _, n := range st.networks {
			if n.isParticipant(st.Self) {
				all = append(all, n.networkLeases())
			}
		}
	})
	return all
}

// Conflicts reports each node that claims MAC addresses (per network) or WireGuard keys already in
// use, each local address that is no longer in this node's lease, and each workload that a policy no
// longer allows on this node.
func (a *Agent) Conflicts(ctx context.Context) (all []problem.Problem) {
	_ = a.do(ctx, func(st *state) {
		all = slices.Concat(st.planner.conflicts.Problems(), st.unleasedProblems(), st.accessProblems())
	})
	return all
}
