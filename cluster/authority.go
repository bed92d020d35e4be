package cluster

import (
	"cmp"
	"context"
	"reflect"
	"slices"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
)

// authorize returns an error if the caller may not propose the command. The route tables decide
// which requests a role may make at all; these checks depend on the state.
func (c *consensus) authorize(ctx context.Context, cmd state.Command) error {
	if g, ok := cmd.(state.GrantLease); ok { // the policy's nodes key applies to managers too
		n := c.networkWithID(g.Network)
		if err := c.checkEnforces(n, g.Node); err != nil || !n.Policy.RestrictsNodes() {
			return err
		}
		return access.CheckJoin(n, c.state.View().Nodes[g.Node])
	}
	by := rpc.CallerOf(ctx)
	if by.Role != overlay.Worker {
		return nil
	}
	switch cmd := cmd.(type) {
	case state.CreateNetwork:
		return access.CheckWorkerCreate(c.state.Params())
	case state.UpdateNetwork:
		return checkWorkerUpdate(c.state.Params(), c.networkWithID(cmd.ID), by.Node, cmd)
	case state.RemoveNetwork:
		return access.CheckWorkerReplace(c.state.Params(), c.networkWithID(cmd.ID))
	case state.CreateService:
		return c.checkWorkerMayChange(ctx, cmd.Network)
	case state.UpdateService:
		return c.checkWorkerMayChange(ctx, c.affectedNetworks(cmd.ID, cmd.Update)...)
	case state.RemoveService:
		return c.checkWorkerMayChange(ctx, c.affectedNetworks(cmd.ID, overlay.ServiceUpdate{})...)
	}
	return nil
}

// checkWorkerUpdate returns an error if the worker may not make the update to network n.
func checkWorkerUpdate(p overlay.Params, n overlay.Network, worker overlay.NodeID, u state.UpdateNetwork) error {
	// Comparing whole commands keeps fields that are added later out of the exception.
	onlyLabels := reflect.DeepEqual(u, state.UpdateNetwork{ID: u.ID, Labels: u.Labels, DropLabels: u.DropLabels})
	switch {
	case onlyLabels && access.IsOwnUsage(worker, u.Labels, u.DropLabels):
		return nil
	case u.Name != "" && u.Name != n.Name:
		return access.CheckWorkerReplace(p, n)
	}
	return access.CheckWorkerChange(p, n)
}

// checkWorkerMayChange returns an error if the caller is a worker, and only managers may change one
// of the networks.
func (c *consensus) checkWorkerMayChange(ctx context.Context, networks ...overlay.NetworkID) error {
	if rpc.CallerOf(ctx).Role != overlay.Worker {
		return nil
	}
	for _, id := range networks {
		if err := access.CheckWorkerChange(c.state.Params(), c.networkWithID(id)); err != nil {
			return err
		}
	}
	return nil
}

// checkMove returns an error if the caller may not take over the virtual machine, if any.
func (c *consensus) checkMove(ctx context.Context, n overlay.Network, vm string) error {
	by := rpc.CallerOf(ctx)
	if vm == "" || by.Role != overlay.Worker {
		return nil
	}
	return access.CheckWorkerMove(c.state.Params(), n, c.state.View().Nodes[by.Node], vm)
}

// networkWithID returns the network, or the zero value if it does not exist.
func (c *consensus) networkWithID(id overlay.NetworkID) overlay.Network {
	n, _ := c.state.NetworkWithID(id)
	return n
}

// affectedNetworks returns the networks in which an update can change a service. If the service
// leaves a network, its published ports may move to any of its other networks.
func (c *consensus) affectedNetworks(id overlay.ServiceID, u overlay.ServiceUpdate) []overlay.NetworkID {
	all := c.state.View().Services()
	s := all[id]
	if s == nil {
		return nil
	}
	networks := append(slices.Clone(u.Networks), s.Network)
	if len(u.DropNetworks) > 0 {
		for _, o := range all {
			if cmp.Or(o.Origin, o.ID) == cmp.Or(s.Origin, s.ID) {
				networks = append(networks, o.Network)
			}
		}
	}
	slices.Sort(networks)
	return networks
}

// visibleClaims returns the claims that count under the network's policy. A worker that the policy
// excludes sees none.
func (c *consensus) visibleClaims(ctx context.Context, v *state.View, n overlay.Network) []*overlay.Claim {
	if by := rpc.CallerOf(ctx); by.Role == overlay.Worker && !n.Policy.AdmitsNode(v.Nodes[by.Node]) {
		return nil
	}
	return access.Claims(n.Policy, v.Nodes, c.Observer.Claims(n.ID))
}
