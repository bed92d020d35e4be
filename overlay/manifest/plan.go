package manifest

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
)

// API is the part of the daemon's client that makes changes.
type API interface {
	UpdateCluster(context.Context, overlay.ClusterUpdate) (overlay.Params, error)
	UpdateNode(context.Context, string, overlay.NodeUpdate) (overlay.NodeRow, error)

	CreateNetwork(context.Context, overlay.NetworkSpec) (overlay.NetworkRow, error)
	CreateNetworkWithPolicy(context.Context, overlay.NetworkWithPolicy) (overlay.NetworkRow, error)
	UpdateNetwork(context.Context, string, overlay.NetworkUpdate) (overlay.NetworkRow, error)
	RemoveNetwork(context.Context, string) error
	ApplyPolicy(context.Context, string, overlay.PolicyRequest) (overlay.PolicyChange, error)
	RemovePolicy(context.Context, string) (overlay.PolicyChange, error)

	CreateService(context.Context, overlay.ServiceRequest) (overlay.ServiceRow, error)
	UpdateService(context.Context, string, overlay.ServiceUpdate) (overlay.ServiceRow, error)
	RemoveService(context.Context, string) error

	CreateAddress(context.Context, overlay.FloatingAddress) (overlay.FloatingRow, error)
	RemoveAddress(context.Context, string) error
	CreateEgressIP(context.Context, overlay.EgressIPRequest) (overlay.EgressIPRow, error)
	RemoveEgressIP(context.Context, string) error
}

// Cluster is the state that a plan starts from.
type Cluster struct {
	overlay.Definitions
	// Rows lists the networks with their endpoints, and includes this node's node-local networks.
	Rows []overlay.NetworkRow
}

// Plan lists the changes that make a cluster match a manifest. They must run in order. After any
// prefix of them, every network has its old or its new policy, and every port its old or its new
// allowlist.
type Plan struct {
	Changes  []Change
	Warnings []string
}

// Action is what a change does to its object.
type Action string

const (
	Create Action = "create"
	Update Action = "update"
	Remove Action = "remove"
)

// Change is one step of a plan. Its fields are the JSON output of `heddle apply`.
type Change struct {
	Action Action
	Kind   string   // the name of the object's table, such as network
	Name   string   // NETWORK/NAME for a service, and empty for the cluster
	Diff   []string `json:",omitempty"` // a line for each value that is added ("+ ") or removed ("- ")

	title string
	step
}

// step is how a change is made.
type step struct {
	run    func(context.Context, API) (warnings []string, err error)
	denial error // why a worker may not make it, or nil
}

// errManagersOnly is the denial of the steps that a worker may never make.
var errManagersOnly = overlay.Errorf(overlay.Denied, "only a manager may make this change; run the command on a manager")

// String describes the change, as in "create network shop".
func (c Change) String() string { return string(c.Action) + " " + c.title }

// Run makes the change.
func (c Change) Run(ctx context.Context, api API) (warnings []string, err error) {
	return c.run(ctx, api)
}

// CheckWorker returns an error if the managers would deny a worker any of the changes. It lets a worker
// fail before the first change instead of halfway.
func (p Plan) CheckWorker() error {
	var denials problems
	for _, c := range p.Changes {
		if c.denial != nil {
			denials.add(fmt.Errorf("cannot %s: %w", c, c.denial))
		}
	}
	return denials.err()
}

// Plan returns the changes that make the cluster match the manifest, or the reasons why it cannot. With
// prune, it also removes what an earlier plan of the same owner has created and is no longer declared.
func (m *Manifest) Plan(c Cluster, prune bool) (Plan, error) {
	p := &planner{Manifest: m, current: indexCluster(c), prune: prune, specs: map[string]overlay.NetworkSpec{}}
	for name, n := range p.current.networks {
		p.specs[name] = n.NetworkSpec
	}

	// Each phase may depend on the earlier ones. Policies precede the ports that they protect.
	p.planSettings()
	p.planNodeLabels()
	p.planNetworks()
	p.planPolicies()
	p.planAddresses()
	p.planEgressIPs()
	p.planServices()

	// Removals come last, so that a failure leaves too much rather than too little.
	p.pruneServices()
	p.pruneEgressIPs()
	p.pruneAddresses()
	p.pruneNetworks()
	p.prunePolicies()
	p.pruneNodeLabels()

	if err := p.err(); err != nil {
		return Plan{}, err
	}
	if len(p.orphans) > 0 {
		p.warnf("no longer declared: %s; use --prune to remove what an earlier apply created", overlay.Several(p.orphans))
	}
	return p.plan, nil
}

// planner builds a plan. Its current state follows the changes to nodes and services that later phases
// depend on.
type planner struct {
	*Manifest
	problems
	current index
	prune   bool

	specs   map[string]overlay.NetworkSpec // the networks as they will be, by name
	orphans []string                       // what prune would remove
	plan    Plan
}

// index is a cluster's objects by name. References between them are names too, as in a manifest.
type index struct {
	params    overlay.Params
	nodes     map[string]overlay.NodeDefinition
	networks  map[string]overlay.Network
	rows      map[string]overlay.NetworkRow
	services  map[string]existingService
	addresses map[string]overlay.FloatingAddress
	egressIPs map[string]overlay.EgressIPRequest
	nodeAddrs map[netip.Addr]bool
}

// existingService is a service in one network.
type existingService struct {
	overlay.ServiceRequest
	id    string
	owner string
}

func indexCluster(c Cluster) index {
	x := index{params: c.Params, nodeAddrs: map[netip.Addr]bool{}}
	nodeNames := map[string]string{overlay.OtherNodes: overlay.OtherNodes} // by ID
	for _, n := range c.Nodes {
		x.nodes = with(x.nodes, n.Name, n)
		nodeNames[string(n.ID)] = n.Name
		for _, a := range n.Addrs {
			x.nodeAddrs[a] = true
		}
	}

	networkNames := map[overlay.NetworkID]string{}
	for _, n := range c.Networks {
		byID := n.Parents
		n.Parents = nil
		for id, link := range byID {
			if name, isMember := nodeNames[id]; isMember {
				n.Parents = with(n.Parents, name, link)
			}
		}
		x.networks = with(x.networks, n.Name, n)
		networkNames[n.ID] = n.Name
	}
	for _, row := range c.Rows {
		x.rows = with(x.rows, row.Name, row)
	}

	for _, s := range c.Services {
		existing := existingService{id: string(s.ID)}
		existing.ServiceRequest = overlay.ServiceRequest{Network: networkNames[s.Network], ServiceSpec: s.ServiceSpec}
		if s.Origin == "" || s.Origin == s.ID { // `service update --network-add` copies labels to its new row
			existing.owner = s.Labels[overlay.LabelOwner]
		}
		x.services = with(x.services, serviceKind.nameOf(&existing.ServiceRequest), existing)
	}

	for _, f := range c.Floating {
		x.addresses = with(x.addresses, f.Address.String(), f)
	}
	for _, e := range c.EgressIPs {
		x.egressIPs = with(x.egressIPs, e.Name, overlay.EgressIPRequest{
			EgressIPSpec: e.EgressIPSpec,
			Network:      networkNames[e.Network],
			Node:         cmp.Or(nodeNames[string(e.Node)], string(e.Node)), // the ID of a removed node
		})
	}
	return x
}

// change returns a change to an object of this kind.
func (k kind[T]) change(action Action, name string, diff []string, s step) Change {
	title := k.noun
	if name != "" {
		title += " " + name
	}
	return Change{Action: action, Kind: k.table, Name: name, Diff: diff, title: title, step: s}
}

func (p *planner) schedule(c Change) { p.plan.Changes = append(p.plan.Changes, c) }

func (p *planner) warnf(format string, args ...any) {
	p.plan.Warnings = append(p.plan.Warnings, fmt.Sprintf(format, args...))
}

// warnIfForeign warns about a declared object that another owner's files have created.
func (p *planner) warnIfForeign(t table, owner string) {
	if owner != "" && owner != p.owner {
		p.warnf("%s was created by owner %s, whose apply may change or prune it", t.title, owner)
	}
}

// scheduleRemoval schedules the removal of an orphan or, without prune, lists it in a warning.
func (p *planner) scheduleRemoval(c Change) {
	if p.prune {
		p.schedule(c)
	} else {
		p.orphans = append(p.orphans, c.title)
	}
}

// refuseRemoval records why an orphan cannot be pruned.
func (p *planner) refuseRemoval(c Change, reason string) {
	if p.prune {
		p.add(overlay.Errorf(overlay.InUse, "cannot prune %s: %s, or declare it again", c.title, reason))
	} else {
		p.orphans = append(p.orphans, c.title)
	}
}

// removal returns the step that calls remove with ref.
func removal(remove func(API, context.Context, string) error, ref string, denial error) step {
	return step{denial: denial, run: func(ctx context.Context, api API) ([]string, error) {
		return nil, remove(api, ctx, ref)
	}}
}

// networkOf returns the network that a table's key "network" names, as it will be.
func (p *planner) networkOf(t table, name string) (overlay.NetworkSpec, error) {
	spec, ok := p.specs[name]
	switch {
	case ok:
		return spec, nil
	case p.current.rows[name].Scope == overlay.ScopeNode:
		return spec, t.errorf("network", "network %s is node-local; use a network with cluster scope", name)
	case p.full(): // a suggestion is too costly for an error that is not shown
		return spec, t.errorf("network", "network %q not found", name)
	}
	return spec, t.errorf("network", "network %q not found; %s", name,
		suggest(name, sortedKeys(p.specs), "declare it in a [[network]] table"))
}

// checkNode returns an error if the cluster has no node with the name that a key gives.
func (p *planner) checkNode(t table, key, name string) error {
	if _, ok := p.current.nodes[name]; ok {
		return nil
	}
	return t.errorf(key, "node %.63q is not in the cluster; join it first, or use one of %s", name,
		overlay.Several(sortedKeys(p.current.nodes)))
}
