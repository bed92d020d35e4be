package agent

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/naming"
)

// Resolve returns the addresses that a network's workloads would get for a DNS name. It uses only
// local state.
func (a *Agent) Resolve(
	ctx context.Context, r overlay.ResolveRequest,
) (reply overlay.ResolveReply, err error) {
	if err := r.Validate(); err != nil {
		return reply, err
	}

	err = a.try(ctx, func(st *state) (err error) {
		reply.Addrs, err = st.lookUpName(r)
		return err
	})
	return reply, err
}

// lookUpName returns the addresses of a name.
func (st *state) lookUpName(r overlay.ResolveRequest) ([]netip.Addr, error) {
	client, err := st.dnsClientIn(r.Network)
	if err != nil {
		return nil, err
	}

	networkName := client.Zones()[0].Name
	short, _ := naming.TrimDomain(strings.TrimSuffix(strings.ToLower(r.Name), "."))
	ips, known := client.Addrs(short)

	switch {
	case len(ips) > 0:
		slices.SortFunc(ips, netip.Addr.Compare)
		return ips, nil
	case known:
		return nil, overlay.Errorf(overlay.Unavailable,
			"%s has no address in network %s: no workload of that name is active; check `heddle node ls` and `heddle endpoint ls`",
			r.Name, networkName)
	case client.Fetching():
		return nil, overlay.Errorf(overlay.Unavailable,
			"%s is not yet known in network %s: this node has not heard from the other participants since it started; try again",
			r.Name, networkName)
	}
	return nil, overlay.Errorf(overlay.NotFound,
		"name %s not found in network %s; list the workloads with `heddle endpoint ls --filter network=%s`",
		r.Name, networkName, networkName)
}

// dnsClientIn returns a DNS client's view of the network with the given name, ID or ID prefix. The
// node must participate in the network or be a manager.
func (st *state) dnsClientIn(ref string) (*zone.Client, error) {
	candidates := map[overlay.NetworkID]*network{}
	for id, n := range st.networks {
		if n.isParticipant(st.Self) {
			candidates[id] = n
		}
	}
	cluster := st.Cluster.State()
	if cluster.Nodes[st.Self].Role == overlay.Manager { // a manager observes all networks
		for id, def := range cluster.Networks.All() {
			if candidates[id] == nil {
				candidates[id] = &network{def: def}
			}
		}
	}

	n, err := findAmong(st.Cluster.State(), ref, slices.Collect(maps.Values(candidates)))
	if overlay.KindOf(err) == overlay.NotFound {
		return nil, overlay.Errorf(overlay.NotFound,
			"cannot resolve names in network %s: it has had no workload on this node; run the command on a node that has one, or on a manager",
			ref)
	}
	if err != nil {
		return nil, err
	}

	id := n.def.ID
	if n.ingressOnly {
		n = n.unfiltered()
	} else if client := st.planner.table.HostClient(id); client != nil {
		return client, nil
	}

	// This node's table lacks some or all of the network, so build a table for this query.
	claims := st.remoteClaims(n)
	input := st.nameInput()
	input.Networks = []zone.Network{{
		Network:  n.def,
		Claims:   claims,
		Services: st.findBackends(n, cluster, st.endpoints.in(id), claims),
		Fetching: n.fetch.isAwaited(),
	}}
	var empty *zone.Table
	return empty.Next(input).HostClient(id), nil
}
