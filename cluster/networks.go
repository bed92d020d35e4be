package cluster

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls/rows"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// networks creates, updates, removes and lists networks, and lists their endpoints.
type networks struct {
	*consensus
	leases *leases
}

// Networks returns all networks, sorted by name.
func (ns *networks) Networks(ctx context.Context) ([]overlay.NetworkRow, error) {
	all := []overlay.NetworkRow{}
	v := ns.state.View()
	for _, n := range v.Networks() {
		all = append(all, ns.networkRow(ctx, v, n))
	}
	return all, nil
}

// Network returns a network by name, ID or ID prefix.
func (ns *networks) Network(ctx context.Context, ref string) (overlay.NetworkRow, error) {
	n, err := ns.findNetwork(ref)
	if err != nil {
		return overlay.NetworkRow{}, err
	}
	row := ns.rowWithNotes(ctx, n)
	if !n.Encrypted && n.Driver == overlay.DriverOverlay {
		row.Notes = append(row.Notes,
			"not encrypted: a host on the underlay can inject packets by spoofing a participant's source address; create the network with --encrypted to prevent that")
	}
	return row, nil
}

// CreateNetwork creates a network.
func (ns *networks) CreateNetwork(
	ctx context.Context, s overlay.NetworkSpec,
) (overlay.NetworkRow, error) {
	if err := s.ValidateNew(); err != nil {
		return overlay.NetworkRow{}, err
	}
	var err error
	if s.Parents, err = ns.resolveParents(s.Parents); err != nil {
		return overlay.NetworkRow{}, err
	}
	if err := ns.checkSharedParent(s, ""); err != nil {
		return overlay.NetworkRow{}, err
	}
	if err := ns.checkTransitOverlap(s.Subnets); err != nil {
		return overlay.NetworkRow{}, err
	}
	if err := ns.checkMulticastSupported(ctx, overlay.NetworkSpec{}, s); err != nil {
		return overlay.NetworkRow{}, err
	}
	if err := overlay.ValidateReserve(s.Labels); err != nil {
		return overlay.NetworkRow{}, err
	}
	if done, _ := ns.alreadyApplied(ctx, "network"); !done {
		if err := checkLimit("network", ns.state.View().CountNetworks(), maxNetworks); err != nil {
			return overlay.NetworkRow{}, err
		}
	}
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails
	res, err := propose[state.NetworkResult](ctx, ns.consensus, "network", state.CreateNetwork{
		ID: overlay.NewID[overlay.NetworkID](id), Spec: s, Avoid: ns.routesToAvoid(ns.state.View()),
	})
	if err != nil {
		return overlay.NetworkRow{}, err
	}
	row := ns.rowWithNotes(ctx, res.Network)
	if rows.IsCleartext(res.Network) {
		public := rows.PublicPeers(ns.Self, ns.state.View().Nodes, ns.Observer.Record)
		row.Notes = append(row.Notes, rows.Cleartext([]string{res.Network.Name}, public)...)
	}
	return row, nil
}

// checkSharedParent returns an error if a network conflicts with another on the same parent
// interface. The state machine does not enforce this, so concurrent requests may both pass; each
// node's agent still assigns an address only once.
func (ns *networks) checkSharedParent(s overlay.NetworkSpec, id overlay.NetworkID) error {
	if !s.IsOnHostSegment() {
		return nil
	}
	for _, o := range ns.state.View().Networks() {
		if o.ID != id {
			if err := ipam.CheckSharedParent(s, o.NetworkSpec); err != nil {
				return err
			}
		}
	}
	return nil
}

// resolveParents replaces the node names in p with node IDs.
func (ns *networks) resolveParents(p overlay.Parents) (overlay.Parents, error) {
	if p == nil {
		return nil, nil
	}
	out := overlay.Parents{}
	for ref, link := range p {
		if ref != overlay.OtherNodes {
			n, err := ns.findNode(ref)
			if err != nil {
				return nil, err
			}
			ref = string(n.ID)
		}
		out[ref] = link
	}
	return out, nil
}

// UpdateNetwork changes a network's name, labels and parents, and adds subnets.
func (ns *networks) UpdateNetwork(
	ctx context.Context, ref string, u overlay.NetworkUpdate,
) (overlay.NetworkRow, error) {
	// Otherwise any worker could let a workload spoof addresses in someone else's network.
	if !u.Allow.IsZero() && rpc.CallerOf(ctx).Role != overlay.Manager {
		return overlay.NetworkRow{}, overlay.Errorf(overlay.Denied, "a worker cannot change what a network's workloads are allowed; run the command on a manager")
	}
	if err := overlay.ValidateReserve(u.Labels); err != nil {
		return overlay.NetworkRow{}, err
	}
	if err := ns.checkTransitOverlap(u.Subnets); err != nil {
		return overlay.NetworkRow{}, err
	}
	n, err := ns.findNetwork(ref)
	if err != nil {
		return overlay.NetworkRow{}, err
	}
	if u.Parents, err = ns.resolveParents(u.Parents); err != nil {
		return overlay.NetworkRow{}, err
	}
	u = keepMulticastRate(n.NetworkSpec, u)
	next, err := ipam.Update(n.NetworkSpec, u)
	if err == nil {
		err = ns.checkSharedParent(next, n.ID)
	}
	if err == nil {
		err = ns.checkMulticastSupported(ctx, n.NetworkSpec, next)
	}
	if err != nil {
		return overlay.NetworkRow{}, err
	}
	c := state.UpdateNetwork{
		ID: n.ID, Name: u.Name, Labels: u.Labels, DropLabels: u.DropLabels, Subnets: u.Subnets,
		Parents: u.Parents, Allow: u.Allow, Disallow: u.Disallow, Multicast: u.Multicast,
	}
	for attempt := range maxLeaseAttempts {
		res, err := propose[state.NetworkResult](ctx, ns.consensus, fmt.Sprint("network ", attempt), c)
		if err == nil {
			return ns.rowWithNotes(ctx, res.Network), nil
		}
		if attempt == maxLeaseAttempts-1 || len(u.Allow.Addresses) == 0 || overlay.KindOf(err) != overlay.Exists {
			return overlay.NetworkRow{}, err
		}
		// The address may be idle in a node's lease.
		p := leaseReclaimer{leases: ns.leases, network: n, attempt: attempt, cause: err}
		if err := p.reclaim(ctx, "", rpc.GrantRequest{Addrs: u.Allow.Addresses}); err != nil {
			return overlay.NetworkRow{}, err
		}
	}
	return overlay.NetworkRow{}, nil
}

// UpdateCluster changes the cluster's settings.
func (ns *networks) UpdateCluster(
	ctx context.Context, u overlay.ClusterUpdate,
) (overlay.Params, error) {
	if u.TransitSubnet.IsValid() {
		if err := ns.checkTransitSupported(ctx); err != nil {
			return overlay.Params{}, err
		}
	}
	res, err := propose[state.ParamsResult](ctx, ns.consensus, "params", state.UpdateParams{
		AddPools: u.AddPools, Publishable: u.Publishable,
		RotateKeys: u.RotateKeys, RotateCA: u.RotateCA, TransitSubnet: u.TransitSubnet,
		ReadOnlyWorkers: u.ReadOnlyWorkers,
	})
	return res.Params, err
}

// RemoveNetwork removes a network, unless it has endpoints. It asks the participants first, because
// a manager that has just started or is partitioned may not know all endpoints.
func (ns *networks) RemoveNetwork(ctx context.Context, ref string) error {
	if done, err := ns.alreadyApplied(ctx, "network"); done {
		return err
	}
	n, err := ns.findNetwork(ref)
	if err != nil {
		return err
	}
	// Authorize first, because the errors below name the network's workloads.
	if err := ns.authorize(ctx, state.RemoveNetwork{ID: n.ID}); err != nil {
		return err
	}
	v := ns.state.View()
	nodeCtx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	if err := ns.Observer.Refresh(nodeCtx, slices.Collect(maps.Keys(v.Leases(n.ID)))); err != nil {
		return overlay.Errorf(overlay.InUse,
			"cannot check whether network %s has endpoints because a participant is unreachable (%w); start it, or remove it with `heddle node rm` if it is gone",
			n.Name, err)
	}
	// This includes the workloads of nodes that the policy excludes, which would lose their interfaces.
	if endpoints := rows.Endpoints(n, v.Nodes, ns.Observer.Claims(n.ID)); len(endpoints) > 0 {
		var names []string
		for _, e := range endpoints {
			names = append(names, e.NodeName+"/"+e.Name)
		}
		return overlay.Errorf(overlay.InUse, "network %s is in use by %s; detach them first",
			n.Name, overlay.Several(names))
	}
	_, err = propose[state.NetworkResult](ctx, ns.consensus, "network",
		state.RemoveNetwork{ID: n.ID})
	return err
}

// Endpoints returns all endpoints known to this manager, sorted by node and name.
func (ns *networks) Endpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	all := []overlay.Endpoint{}
	v := ns.state.View()
	for _, n := range v.Networks() {
		all = append(all, rows.Endpoints(n, v.Nodes, ns.visibleClaims(ctx, v, n))...)
	}
	rows.Sort(all)
	return all, nil
}

func (ns *networks) networkRow(ctx context.Context, v *state.View, n overlay.Network) overlay.NetworkRow {
	return rows.Network(n, v.Nodes, v.Leases(n.ID), ns.visibleClaims(ctx, v, n))
}

// rowWithNotes returns a network's row with warnings for the operator.
func (ns *networks) rowWithNotes(ctx context.Context, n overlay.Network) overlay.NetworkRow {
	v := ns.state.View()
	row := ns.networkRow(ctx, v, n)
	if !n.IsOnHostSegment() { // otherwise it is meant to overlap the nodes' subnet
		row.Notes = append(row.Notes, ns.shadowedRoutes(v, n.Subnets)...)
	}
	row.Notes = append(row.Notes, rows.Overlaps(n, ns.state.Overlapping(n))...)
	return row
}
