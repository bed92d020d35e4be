//go:build linux

package daemon

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/calls/rows"
	"github.com/heddle-net/heddle/overlay/httpjson"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// router dispatches API calls to the node-local networks or to the managers.
type router struct {
	calls.Client // sends calls to the managers
	local        localNetworks
	d            *Daemon
}

var _ calls.Cluster = router{}

func (d *Daemon) router() router {
	return router{
		Client: calls.Client{Send: d.sendToManagers, Ready: d.requireLevel},
		local:  localNetworks{d},
		d:      d,
	}
}

// sendToManagers sends a request to the managers. It rejects requests with unknown fields, as they
// would.
func (d *Daemon) sendToManagers(ctx context.Context, method, target string, body []byte) (*http.Response, error) {
	m, err := d.membership.joined()
	if err != nil {
		return nil, err
	}
	if err := calls.Unknown(ctx); err != nil {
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

// requireLevel rejects an operation that needs a higher feature level than the cluster has, which
// an older manager would report only as unknown.
func (d *Daemon) requireLevel(level int, operation string) error {
	m, err := d.membership.joined()
	if err != nil || m.state().Level >= level {
		return err
	}

	if behind := m.managersBelow(level); len(behind) > 0 {
		return overlay.Waits(operation, level, behind)
	}
	return overlay.Errorf(overlay.Unavailable,
		"%s requires feature level %d, which the managers are about to enable; try again shortly",
		operation, level)
}

// managersBelow returns the names of the managers that do not support a feature level.
func (m *member) managersBelow(level int) []string {
	return overlay.Behind(level, m.state().Managers(), m.gossip.Load().Record)
}

// nodesKnownBelow describes the nodes that have reported a lower feature level, in a stable order.
func (m *member) nodesKnownBelow(level int) []string {
	records := m.gossip.Load()
	var old []overlay.Node
	for id, n := range m.state().Nodes {
		if r, known := records.Record(id); known && r.Hello.Level() < level {
			old = append(old, n)
		}
	}
	return slices.Sorted(slices.Values(overlay.Behind(level, old, records.Record)))
}

// inNoCluster reports whether this node is neither in a cluster nor excluded from one.
func (d *Daemon) inNoCluster() bool {
	_, exclusion := d.membership.exclusion()
	return d.membership.current() == nil && exclusion == nil
}

// backendFor returns the API that handles the network ref. Outside a cluster, that is always the
// local one.
func (r router) backendFor(ref string) calls.Networks {
	if r.d.inNoCluster() || r.local.has(ref) {
		return r.local
	}
	return r.Client
}

// Networks returns the cluster and node-local networks, with this node's details added.
func (r router) Networks(ctx context.Context) ([]overlay.NetworkRow, error) {
	all, err := r.networks(ctx)
	for i := range all {
		r.d.addLocalDetails(&all[i])
	}
	return all, err
}

// networks is Networks without this node's details.
func (r router) networks(ctx context.Context) ([]overlay.NetworkRow, error) {
	view := calls.ViewOf(ctx)
	if view.Own || r.d.inNoCluster() {
		return r.local.Networks(ctx)
	}

	all, err := r.clusterNetworks(ctx)
	if err != nil || view.Stale {
		return all, err
	}

	nodeLocal, err := r.local.Networks(ctx)
	all = append(all, nodeLocal...)
	slices.SortFunc(all, func(a, b overlay.NetworkRow) int {
		return strings.Compare(a.Name, b.Name)
	})
	return all, err
}

// clusterNetworks returns the cluster's networks. The leader reads them directly, because an RPC to
// itself takes twice as long with thousands of networks.
func (r router) clusterNetworks(ctx context.Context) ([]overlay.NetworkRow, error) {
	m := r.d.membership.current()
	if m != nil && m.role.isLeader() && calls.Unknown(ctx) == nil {
		if manager := m.role.running(); manager != nil && manager.Verify(ctx) == nil {
			return manager.Networks(ctx)
		}
	}
	return r.Client.Networks(ctx)
}

// Network returns a network, with this node's details added.
func (r router) Network(ctx context.Context, ref string) (overlay.NetworkRow, error) {
	row, err := r.backendFor(ref).Network(ctx, ref)
	if err == nil {
		r.d.addLocalDetails(&row)
	}
	return row, err
}

// CreateNetwork creates a cluster or node-local network, and offers it to the container engines.
func (r router) CreateNetwork(ctx context.Context, spec overlay.NetworkSpec) (overlay.NetworkRow, error) {
	return r.createNetwork(ctx, spec, nil)
}

// CreateNetworkWithPolicy is like CreateNetwork for a cluster network with a policy.
func (r router) CreateNetworkWithPolicy(ctx context.Context, n overlay.NetworkWithPolicy) (overlay.NetworkRow, error) {
	if n.Policy == nil || n.Spec.Scope() == overlay.ScopeNode {
		return r.Client.CreateNetworkWithPolicy(ctx, n) // the managers explain the refusal
	}
	return r.createNetwork(ctx, n.Spec, n.Policy)
}

// createNetwork creates a network. policy must be nil for a node-local one.
func (r router) createNetwork(
	ctx context.Context, spec overlay.NetworkSpec, policy *overlay.NetworkPolicy,
) (row overlay.NetworkRow, err error) {
	defer func() {
		r.d.engines.Wake()
		if err == nil {
			r.d.engines.AwaitNetwork(ctx, row)
		}
	}()

	const joinAdvice = "create one with `heddle init`, join one with `heddle join HOST --token T`"
	switch {
	case spec.Scope() == overlay.ScopeNode:
		return r.local.CreateNetwork(ctx, spec)
	case r.d.core.localNets.Has(spec.Name):
		return row, errNodeLocalExists(spec.Name)
	case r.d.inNoCluster() && spec.Shared:
		return row, overlay.Errorf(overlay.NotMember,
			"--scope cluster requires a cluster, but this node is not in one; %s, or omit the flag", joinAdvice)
	case r.d.inNoCluster():
		return row, overlay.Errorf(overlay.NotMember,
			"driver %s requires a cluster, but this node is not in one; %s, or use -d bridge",
			spec.Driver, joinAdvice)
	case policy != nil:
		return r.Client.CreateNetworkWithPolicy(ctx, overlay.NetworkWithPolicy{Spec: spec, Policy: policy})
	}

	row, err = r.Client.CreateNetwork(ctx, spec)
	correctGuardNote(&row)
	return row, err
}

func errNodeLocalExists(name string) error {
	return overlay.Errorf(overlay.Exists,
		"node-local network %q already exists; choose another name for the cluster network, or run `heddle network rm %s`",
		name, name)
}

// UpdateNetwork makes a user's update to a network, and records it in the network's labels.
func (r router) UpdateNetwork(ctx context.Context, ref string, u overlay.NetworkUpdate) (overlay.NetworkRow, error) {
	row, err := r.backendFor(ref).Network(ctx, ref)
	if err != nil {
		return row, err
	}

	r, answer := r.recording()
	row, err = r.updateNetwork(ctx, ref, docker.RecordChange(row.Labels, u))
	if err != nil || !mayRestrict(overlay.Step{UpdateNetwork: &u}) {
		return row, err
	}
	if r.local.has(string(row.ID)) {
		httpjson.Warn(ctx, r.d.confirmLocally(ctx, row.ID))
	} else {
		httpjson.Warn(ctx, r.d.confirmChange(ctx, *answer, row.ID))
	}
	return row, nil
}

// updateNetwork makes an update without recording it as a user's.
func (r router) updateNetwork(ctx context.Context, ref string, u overlay.NetworkUpdate) (overlay.NetworkRow, error) {
	defer r.d.engines.Wake()
	return r.backendFor(ref).UpdateNetwork(ctx, ref, u)
}

func (r router) RemoveNetwork(ctx context.Context, ref string) error {
	defer r.d.engines.Wake()
	return r.backendFor(ref).RemoveNetwork(ctx, ref)
}

// Endpoints returns the endpoints that the managers know and those in node-local networks. For
// endpoints on this node it uses the local data, because other nodes do not know their ports or
// interfaces.
func (r router) Endpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	view := calls.ViewOf(ctx)
	switch {
	case view.Local:
		return r.d.endpoints(ctx)
	case view.Own || r.d.inNoCluster():
		return r.local.Endpoints(ctx)
	}

	all, err := r.Client.Endpoints(ctx)
	if err != nil || view.Stale {
		return all, err
	}

	local, err := r.d.endpoints(ctx)
	if err != nil {
		return nil, err
	}
	for _, e := range local {
		i := slices.IndexFunc(all, func(other overlay.Endpoint) bool { return other.ID == e.ID })
		switch {
		case i >= 0:
			all[i] = e
		case r.d.core.localNets.Has(string(e.NetworkID)):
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
		all[i].Self = all[i].ID == m.nodeID()
	}
	return all, err
}

// UpdateNode applies address changes locally and sends all other changes to the managers.
func (r router) UpdateNode(
	ctx context.Context, ref string, u overlay.NodeUpdate,
) (row overlay.NodeRow, err error) {
	if u.MovesNode() {
		row, err = r.d.membership.relocate(ctx, ref, u)
		u.AdvertiseAddr, u.Nodes, u.NodeHosts = "", nil, nil
		if err != nil || !u.ChangesRow() {
			return row, err
		}
	}

	m, err := r.d.membership.joined()
	if err != nil {
		return row, err
	}
	self, _ := m.self()
	r, answer := r.recording()
	row, err = cluster.RequestNodeUpdate(ctx, r.Client, self, ref, u)
	if err == nil && mayRestrict(overlay.Step{UpdateNode: &u}) {
		httpjson.Warn(ctx, r.d.confirmChange(ctx, *answer, ""))
	}
	return row, err
}

// Services returns the managers' list of services, with this node's counters added.
func (r router) Services(ctx context.Context) ([]overlay.ServiceRow, error) {
	all, err := r.Client.Services(ctx)
	if err == nil {
		r.d.addDataPaths(all)
		r.d.countConnections(all)
	}
	return all, err
}

// Service returns a service, with this node's counters added.
func (r router) Service(ctx context.Context, ref string) (overlay.ServiceRow, error) {
	row, err := r.Client.Service(ctx, ref)
	if err != nil {
		return row, err
	}
	services := []overlay.ServiceRow{row}
	r.d.addDataPaths(services)
	r.d.countConnections(services)
	return services[0], nil
}

// CreateService creates a service on a cluster network.
func (r router) CreateService(ctx context.Context, s overlay.ServiceRequest) (row overlay.ServiceRow, err error) {
	if r.local.has(s.Network) {
		return row, overlay.Errorf(overlay.Unsupported,
			"cannot create a service on node-local network %s; use a network with the overlay driver", s.Network)
	}
	if row, err = r.Client.CreateService(ctx, s); err == nil {
		r.noteServicePorts(ctx, string(row.NetworkID), row.Publish)
	}
	return row, err
}
