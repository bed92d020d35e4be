//go:build linux

package daemon

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/calls/rows"
)

// router sends each call to those that it is for: this node's own networks, or the managers.
type router struct {
	calls.Client // of the managers
	own          ownNetworks
	d            *Daemon
}

var _ calls.Cluster = router{}

func (d *Daemon) router() router {
	return router{calls.Client{Send: d.askManagers, Ready: d.awaitLevel}, ownNetworks{d}, d}
}

// askManagers sends a request to the managers, who refuse what they don't know.
func (d *Daemon) askManagers(
	ctx context.Context, method, target string, body []byte,
) (*http.Response, error) {
	m, err := d.membership.joined()
	if err == nil {
		err = calls.Unknown(ctx)
	}
	if err != nil {
		return nil, err
	}
	httpjson.Waiting(ctx, "a manager")
	resp, err := m.client.Do(ctx, method, target, body)
	if err != nil {
		return nil, err
	}
	resp.Body = http.MaxBytesReader(nil, resp.Body, httpjson.MaxState)
	return resp, nil
}

// awaitLevel refuses a change that a manager may not know, and would call unknown.
func (d *Daemon) awaitLevel(level int, what string) error {
	m, err := d.membership.joined()
	if err != nil || m.facts().Level >= level {
		return err
	}
	if behind := m.behind(level); len(behind) > 0 {
		return overlay.Waits(what, level, behind)
	}
	return overlay.Errorf(overlay.Unavailable,
		"%s needs feature level %d, which the managers agree on in a moment; try again",
		what, level)
}

// behind names the managers that don't read a feature level.
func (m *member) behind(level int) []string {
	return overlay.Behind(level, m.facts().Managers(), m.gossip.Load().Record)
}

// inNoCluster says whether this node is in none, and was not removed from one.
func (d *Daemon) inNoCluster() bool {
	_, why := d.membership.shutOut()
	return d.membership.current() == nil && why == nil
}

// of is who answers for a network. In no cluster that is this node, for all that are asked for.
func (r router) of(ref string) calls.Networks {
	if r.d.inNoCluster() || r.own.has(ref) {
		return r.own
	}
	return r.Client
}

// Networks are the cluster's, and this node's own with what is in them.
func (r router) Networks(ctx context.Context) ([]overlay.NetworkRow, error) {
	all, err := r.networks(ctx)
	for i := range all {
		r.d.complete(&all[i])
	}
	return all, err
}

func (r router) networks(ctx context.Context) ([]overlay.NetworkRow, error) {
	view := calls.ViewOf(ctx)
	if view.Own || r.d.inNoCluster() {
		return r.own.Networks(ctx)
	}
	all, err := r.ofCluster(ctx)
	if err != nil || view.Stale {
		return all, err
	}
	own, err := r.own.Networks(ctx)
	all = append(all, own...)
	slices.SortFunc(all, func(a, b overlay.NetworkRow) int {
		return strings.Compare(a.Name, b.Name)
	})
	return all, err
}

// ofCluster are the cluster's networks. A node that leads the managers does not ask itself over a
// connection, which takes twice as long where there are thousands.
func (r router) ofCluster(ctx context.Context) ([]overlay.NetworkRow, error) {
	if m := r.d.membership.current(); m != nil && m.role.leads() && calls.Unknown(ctx) == nil {
		if own := m.role.running(); own != nil && own.Verify(ctx) == nil {
			return own.Networks(ctx)
		}
	}
	return r.Client.Networks(ctx)
}

func (r router) Network(ctx context.Context, ref string) (overlay.NetworkRow, error) {
	row, err := r.of(ref).Network(ctx, ref)
	if err == nil {
		r.d.complete(&row)
	}
	return row, err
}

func (r router) CreateNetwork(
	ctx context.Context, s overlay.NetworkSpec,
) (row overlay.NetworkRow, err error) {
	defer func() {
		r.d.wakeEngines()
		if err == nil {
			r.d.awaitEngines(ctx, row)
		}
	}()
	const join = "make one with `heddle init`, join one with `heddle join HOST --token T`"
	switch {
	case s.Scope() == overlay.ScopeNode:
		return r.own.CreateNetwork(ctx, s)
	case r.d.core.own.Has(s.Name):
		return row, overlay.Errorf(overlay.Exists,
			"this node has a network %q of its own; choose another name for the cluster's, or remove that with `heddle network rm %s`", s.Name, s.Name)
	case r.d.inNoCluster() && s.Shared:
		return row, overlay.Errorf(overlay.NotMember,
			"--scope cluster needs a cluster, and this node is in none; %s, or leave it out", join)
	case r.d.inNoCluster():
		return row, overlay.Errorf(overlay.NotMember,
			"driver %s needs a cluster, and this node is in none; %s, or use -d bridge",
			s.Driver, join)
	}
	return r.Client.CreateNetwork(ctx, s)
}

func (r router) UpdateNetwork(
	ctx context.Context, ref string, u overlay.NetworkUpdate,
) (overlay.NetworkRow, error) {
	defer r.d.wakeEngines()
	return r.of(ref).UpdateNetwork(ctx, ref, u)
}

func (r router) RemoveNetwork(ctx context.Context, ref string) error {
	defer r.d.wakeEngines()
	return r.of(ref).RemoveNetwork(ctx, ref)
}

// Endpoints are those that the managers see and those in this node's own networks. Of its endpoints
// this node knows more: others know neither their ports nor interfaces.
func (r router) Endpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	view := calls.ViewOf(ctx)
	switch {
	case view.Local:
		return r.d.endpoints(ctx)
	case view.Own || r.d.inNoCluster():
		return r.own.Endpoints(ctx)
	}
	all, err := r.Client.Endpoints(ctx)
	if err != nil || view.Stale {
		return all, err
	}
	here, err := r.d.endpoints(ctx)
	if err != nil {
		return nil, err
	}
	for _, e := range here {
		at := slices.IndexFunc(all, func(known overlay.Endpoint) bool { return known.ID == e.ID })
		switch {
		case at >= 0:
			all[at] = e
		case r.d.core.own.Has(string(e.NetworkID)):
			all = append(all, e)
		}
	}
	rows.Sort(all)
	return all, nil
}

// Nodes returns the managers' list of nodes, with this node marked.
func (r router) Nodes(ctx context.Context) ([]overlay.NodeRow, error) {
	m, err := r.d.membership.joined()
	if err != nil {
		return nil, err
	}
	all, err := r.Client.Nodes(ctx)
	for i := range all {
		all[i].Self = all[i].ID == m.cred.Identity().Node
	}
	return all, err
}

// UpdateNode has this node change where it is, and the managers change the rest.
func (r router) UpdateNode(
	ctx context.Context, ref string, u overlay.NodeUpdate,
) (row overlay.NodeRow, err error) {
	if u.MovesNode() {
		row, err = r.d.membership.relocate(ctx, ref, u)
		u.AdvertiseAddr, u.Nodes = "", nil
		if err != nil || !u.ChangesRow() {
			return row, err
		}
	}
	return r.Client.UpdateNode(ctx, ref, u)
}

func (r router) Services(ctx context.Context) ([]overlay.ServiceRow, error) {
	all, err := r.Client.Services(ctx)
	if err == nil {
		r.d.countConnections(all)
	}
	return all, err
}

func (r router) Service(ctx context.Context, ref string) (overlay.ServiceRow, error) {
	row, err := r.Client.Service(ctx, ref)
	if err == nil {
		one := []overlay.ServiceRow{row}
		r.d.countConnections(one)
		row = one[0]
	}
	return row, err
}

func (r router) CreateService(
	ctx context.Context, s overlay.ServiceRequest,
) (row overlay.ServiceRow, err error) {
	if r.own.has(s.Network) {
		return row, overlay.Errorf(overlay.Unsupported,
			"network %s is this node's own, and services are the cluster's; use a network of driver overlay", s.Network)
	}
	return r.Client.CreateService(ctx, s)
}
