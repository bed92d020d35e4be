package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/floatingip/election"
)

// egressIPs manages egress IPs.
type egressIPs struct {
	*consensus
	floating   *floatingIPs
	nodeClient *rpc.NodeClient
}

var _ calls.EgressIPs = (*Manager)(nil)

// EgressIPs returns the egress IPs with the gateways that this manager knows of.
func (es *egressIPs) EgressIPs(ctx context.Context) ([]overlay.EgressIPRow, error) {
	f := es.state.FloatingAndEgressIPs()
	rows := make([]overlay.EgressIPRow, len(f.EgressIPs))
	var all sync.WaitGroup
	for i, e := range f.EgressIPs {
		rows[i] = es.row(f, e)
		all.Go(func() { rows[i].Bypassing = es.bypassing(ctx, e) })
	}
	all.Wait()
	return rows, nil
}

// EgressIP returns one egress IP.
func (es *egressIPs) EgressIP(ctx context.Context, name string) (overlay.EgressIPRow, error) {
	f := es.state.FloatingAndEgressIPs()
	for _, e := range f.EgressIPs {
		if e.Name == name {
			row := es.row(f, e)
			row.Bypassing = es.bypassing(ctx, e)
			return row, nil
		}
	}
	return overlay.EgressIPRow{}, state.NoEgressIP(name)
}

func (es *egressIPs) row(f *overlay.ClusterState, e overlay.EgressIP) overlay.EgressIPRow {
	row := overlay.EgressIPRow{
		Name: e.Name, Network: e.Network.Short(), Addresses: e.Addresses, Tags: e.Tags, To: e.To,
		Floating: e.Node == "",
	}
	if n, err := es.findNetwork(string(e.Network)); err == nil {
		row.Network = n.Name
	}
	for _, ipv4 := range []bool{true, false} {
		a, served := e.Address(ipv4)
		if !served {
			continue
		}
		gateway := f.Gateway(e, ipv4, es.Observer.Record)
		if name := f.NodeName(gateway); gateway != "" && !slices.Contains(row.Gateways, name) {
			row.Gateways = append(row.Gateways, name)
		}
		if row.Problem == "" {
			row.Problem = es.problem(f, e, a, gateway)
		}
	}
	return row
}

// problem returns why traffic cannot leave through a gateway with the address a, or "".
func (es *egressIPs) problem(f *overlay.ClusterState, e overlay.EgressIP, a netip.Addr, gateway overlay.NodeID) string {
	switch {
	case gateway == "" && e.Node != "":
		return "its node was removed from the cluster; create it again with another --node"
	case gateway == "":
		return fmt.Sprintf("floating IP %s has no active node; see `heddle address ls`", a)
	}
	if status, _ := es.Observer.Peer(gateway); status == "down" {
		return fmt.Sprintf("node %s is down", f.NodeName(gateway))
	}
	if err := access.CheckGateway(es.networkWithID(e.Network), es.state.View().Nodes[gateway]); err != nil {
		return err.Error()
	}
	if _, participates := es.state.View().Leases(e.Network)[gateway]; !participates {
		return fmt.Sprintf("node %s has not joined the network; see its log", f.NodeName(gateway))
	}
	return ""
}

// CreateEgressIP creates an egress IP, and then the floating IPs that it lacks. In that order, the
// workloads' traffic is dropped until there is a gateway.
func (es *egressIPs) CreateEgressIP(ctx context.Context, r overlay.EgressIPRequest) (row overlay.EgressIPRow, err error) {
	end := time.Now().Add(activeNodeTimeout)
	e, err := es.resolve(ctx, r)
	if err != nil {
		return row, err
	}
	if _, err := propose[state.EgressIPResult](ctx, es.consensus, "create egress IP", state.CreateEgressIP{EgressIP: e}); err != nil {
		return row, err
	}
	if err := es.createFloatingIPs(ctx, e); err != nil {
		return row, err
	}
	for {
		row = es.row(es.state.FloatingAndEgressIPs(), e)
		if row.Problem == "" || ctx.Err() != nil || time.Now().After(end) {
			row.Bypassing = es.settledBypassing(ctx, e)
			return row, nil
		}
		time.Sleep(election.Tick)
	}
}

// resolve checks a request and looks up its network and node.
func (es *egressIPs) resolve(ctx context.Context, r overlay.EgressIPRequest) (e overlay.EgressIP, err error) {
	if err := r.Validate(); err != nil {
		return e, err
	}
	if err := es.requireOnAllNodes(ctx, overlay.EgressIPLevel, overlay.CreatingEgressIP); err != nil {
		return e, err
	}
	n, err := es.findNetwork(r.Network)
	e = overlay.EgressIP{EgressIPSpec: r.EgressIPSpec, Network: n.ID}
	e.Tags = overlay.SortTags(e.Tags)
	if err != nil || r.Node == "" {
		return e, err
	}
	node, err := es.findNode(r.Node)
	if err != nil {
		return e, err
	}
	e.Node = node.ID
	return e, access.CheckGateway(n, node)
}

// createFloatingIPs creates the floating IPs of a new egress IP. If one cannot be created, or
// another machine uses its address, it removes the egress IP and those that it has created.
func (es *egressIPs) createFloatingIPs(ctx context.Context, e overlay.EgressIP) (err error) {
	var created []overlay.FloatingAddress
	for _, a := range e.Addresses {
		if err != nil || e.Node != "" || slices.ContainsFunc(es.state.FloatingAndEgressIPs().Floating,
			func(f overlay.FloatingAddress) bool { return f.Address == a }) {
			continue
		}
		f := overlay.FloatingAddress{Address: a}
		if err = es.floating.addAddress(ctx, f); err == nil {
			created = append(created, f)
		}
	}
	end := time.Now().Add(activeNodeTimeout)
	for _, f := range created {
		if err == nil {
			_, err = es.floating.awaitActiveNode(ctx, f, end)
		}
	}
	if err == nil {
		return nil
	}
	undo := es.RemoveEgressIP(ctx, e.Name)
	for _, f := range created {
		undo = errors.Join(undo, es.floating.RemoveAddress(ctx, f.Address.String()))
	}
	if undo != nil {
		return fmt.Errorf("%w; also failed to undo the changes, so check `heddle egress ls` and `heddle address ls`", err)
	}
	return err
}

// RemoveEgressIP removes an egress IP.
func (es *egressIPs) RemoveEgressIP(ctx context.Context, name string) error {
	_, err := propose[state.EgressIPResult](ctx, es.consensus, "remove egress IP", state.RemoveEgressIP{Name: name})
	return err
}

// usesEgressIPs reports whether a network has an egress IP.
func usesEgressIPs(f *overlay.ClusterState, id overlay.NetworkID) bool {
	return slices.ContainsFunc(f.EgressIPs, func(e overlay.EgressIP) bool { return e.Network == id })
}
