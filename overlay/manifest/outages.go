package manifest

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/policy"
)

// warnOfOutages warns if the plan removes a service that has backends, or leaves a published port or an alias
// that no client can reach. before holds the services that the plan starts from.
func (p *planner) warnOfOutages(before map[string]existingService) {
	after := map[string]overlay.ServiceRequest{}
	for name, s := range before {
		if p.policies.has(s.Network) { // the files affect it, even if they do not declare it
			after[name] = s.ServiceRequest
		}
	}
	for name, d := range p.services {
		s := d.value
		s.Publish = withAllocatedPorts(s.Publish, before[name].Publish)
		after[name] = s
	}

	losesPolicy := map[string]bool{}
	for _, c := range p.plan.Changes {
		switch {
		case c.Action == Remove && c.Kind == policyKind.table:
			losesPolicy[c.Name] = true
		case c.Action == Remove && c.Kind == serviceKind.table:
			p.warnOfRemoval(c.Name, before[c.Name].ServiceRequest)
			delete(after, c.Name)
		}
	}

	networks := map[string]overlay.Network{}
	for _, name := range sortedKeys(after) {
		s := after[name]
		network := overlay.Network{NetworkSpec: p.specs[s.Network]}
		if d, isDeclared := p.policies[s.Network]; isDeclared {
			network.Policy = d.value.policy
		} else if !losesPolicy[s.Network] {
			network.Policy = p.current.networks[s.Network].Policy
		}
		p.warnOfClosedPorts(network, s)
		if network.Policy != nil {
			networks[s.Network] = network
		}
	}

	for _, name := range sortedKeys(networks) {
		p.plan.Warnings = append(p.plan.Warnings, policy.AliasWarnings(networks[name], p.remainingServices(name), p.isNode)...)
	}
}

func (p *planner) warnOfRemoval(name string, s overlay.ServiceRequest) {
	var backends []string
	for _, e := range p.backendsOf(s) {
		backends = append(backends, e.NodeName+"/"+e.Name)
	}
	if len(backends) > 0 {
		p.warnf("removing service %s cuts its clients off from its backends: %s; to keep it, declare it again",
			name, overlay.Several(backends))
	}
}

func (p *planner) warnOfClosedPorts(n overlay.Network, s overlay.ServiceRequest) {
	var backends []policy.Party
	if len(s.Publish) > 0 && n.Policy.Enforced() {
		for _, e := range p.backendsOf(s) {
			backends = append(backends, policy.PartiesOf(p.recordUnder(n.Policy, e))...)
		}
	}
	for _, closed := range policy.ClosedPorts(n, s.ServiceSpec, backends) {
		p.warnf("%s", closed)
	}
}

// backendsOf returns the endpoints that a service selects.
func (p *planner) backendsOf(s overlay.ServiceRequest) (backends []overlay.Endpoint) {
	for _, e := range p.current.rows[s.Network].Endpoints {
		if s.Selects(&overlay.Record{Service: e.Service, Labels: e.Labels}) {
			backends = append(backends, e)
		}
	}
	return backends
}

// recordUnder returns an endpoint's addresses and the tags that its node may assign under a policy.
func (p *planner) recordUnder(next *overlay.NetworkPolicy, e overlay.Endpoint) *overlay.Record {
	r := &overlay.Record{}
	for _, address := range e.Addresses() {
		r.IPs = append(r.IPs, address.Addr())
	}

	node := overlay.Node{Labels: p.current.nodes[e.NodeName].Labels}
	for _, tag := range slices.Concat(e.Tags, e.IgnoredTags) {
		if next.MayAssign(node, tag) {
			r.Tags = append(r.Tags, tag)
		} else {
			r.IgnoredTags = append(r.IgnoredTags, tag)
		}
	}
	return r
}
