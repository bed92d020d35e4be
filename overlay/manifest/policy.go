package manifest

import (
	"maps"
	"net/netip"
	"path/filepath"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/policy"
)

// networkPolicy is a [[policy]] table. Package policy reads, compares and writes all of its keys
// except these.
type networkPolicy struct {
	network string
	file    string
	policy  *overlay.NetworkPolicy
}

var policyKind = kind[networkPolicy]{
	table: "policy", noun: "policy of network", limit: 10_000, identity: []string{"network"},
	keys: []key[networkPolicy]{
		valueKey("network", text, func(p *networkPolicy) *string { return &p.network }, parseName("network")),
		valueKey("file", text, func(p *networkPolicy) *string { return &p.file }, parseText),
	},
	remedies: map[string]string{"name": `did you mean "network"?`},
}

// isOwnKey reports whether a key of a [[policy]] table belongs to this package, misspelled or not.
func isOwnKey(key string) bool {
	return policyKind.remedies[key] != "" || suggest(key, []string{"network", "file"}, "") != ""
}

func (p *parser) parsePolicy(t table) (networkPolicy, error) {
	own, embedded := t, maps.Clone(t.values)
	own.values = maps.Clone(t.values)
	maps.DeleteFunc(own.values, func(key string, _ any) bool { return !isOwnKey(key) })
	maps.DeleteFunc(embedded, func(key string, _ any) bool { return isOwnKey(key) })

	np, err := policyKind.parse(own)
	switch {
	case err != nil:
		return np, err
	case np.file != "" && len(embedded) > 0:
		return np, t.errorf(sortedKeys(embedded)[0], "cannot be combined with the key file; move it to that file")
	case np.file != "":
		np.policy, err = p.parsePolicyFile(t, policyPath(t.path, np.file))
		return np, err
	case len(embedded) == 0:
		return np, t.errorf("", `it is empty; add [[policy.allow]] rules or the key file, or write mode = "enforce" to deny all traffic`)
	}

	if np.policy, err = policy.ParseTable(embedded, t.nested.String(), t.line); err != nil {
		return np, overlay.Errorf(overlay.Invalid, "%s: %s", t.path, nestHeaders.Replace(err.Error()))
	}
	return np, nil
}

// nestHeaders adapts the headers in an error about a policy file.
var nestHeaders = strings.NewReplacer("[[allow]]", "[[policy.allow]]", "[[test]]", "[[policy.test]]", "[tags]", "[policy.tags]")

func (p *parser) parsePolicyFile(t table, path string) (*overlay.NetworkPolicy, error) {
	raw, err := p.load(path)
	if err != nil {
		return nil, t.errorf("file", "%w", err)
	}
	parsed, err := policy.Parse(raw)
	if err != nil {
		return nil, overlay.Errorf(overlay.Invalid, "%s: %w", path, err)
	}
	return parsed, nil
}

// policyPath resolves the path of a policy file, which is relative to the file that names it.
func policyPath(from, file string) string {
	if filepath.IsAbs(file) {
		return filepath.Clean(file)
	}
	return filepath.Join(filepath.Dir(from), file)
}

// policyFiles returns the paths of the other files that the documents name as policies.
func policyFiles(docs []document) map[string]bool {
	paths := map[string]bool{}
	for _, doc := range docs {
		tables, _ := asTables(doc.values[policyKind.table])
		for _, values := range tables {
			if file, ok := values["file"].(string); ok {
				paths[policyPath(doc.path, strings.TrimSpace(file))] = true
			}
		}
	}

	for _, doc := range docs {
		if _, declares := doc.values[policyKind.table]; declares { // no policy file has that key
			delete(paths, filepath.Clean(doc.path))
		}
	}
	return paths
}

// policyRecord returns the value of overlay.LabelPolicyOwner. With the digest in it, a policy that was
// replaced manually is not pruned.
func (p *planner) policyRecord(np *overlay.NetworkPolicy) string { return p.owner + " " + np.Digest() }

// inheritedMark follows the record of a policy that passed from the default owner without --adopt, and which
// other files may therefore still declare. Older versions read it as another digest, so they keep the policy too.
const inheritedMark = " inherited"

func hasInheritedPolicy(n overlay.Network) bool {
	return n.Policy != nil && strings.HasSuffix(n.Labels[overlay.LabelPolicyOwner], inheritedMark)
}

// recordPolicy returns the step that gives a network's declared policy to the manifest's owner.
func (p *planner) recordPolicy(n overlay.Network, inherited bool) overlay.Step {
	record := p.policyRecord(p.policies[n.Name].value.policy)
	if inherited && !p.Adopt {
		record += inheritedMark
	}
	return labelNetwork(n, overlay.LabelPolicyOwner, record)
}

func (p *planner) ownsPolicy(n overlay.Network) bool { return policyOwner(n) == p.owner }

// planPolicies checks the policies that change, and sets those of existing networks.
func (p *planner) planPolicies() {
	for _, name := range sortedKeys(p.policies) {
		d := p.policies[name]
		spec, err := p.networkOf(d.table, name)
		have, exists := p.current.networks[name]
		if p.add(err) || have.Policy.Digest() == d.value.policy.Digest() {
			continue
		}

		if !p.add(p.checkPolicy(d, spec)) && exists {
			p.setPolicy(d, have)
		}
	}
}

// checkPolicy runs the checks and tests that the managers will run.
func (p *planner) checkPolicy(d declaration[networkPolicy], spec network) error {
	if err := spec.CheckPolicy(d.value.policy); err != nil {
		return d.errorf("network", "%w", err)
	}

	services := p.remainingServices(spec.Name)
	if err := policy.RunTests(d.value.policy, overlay.Network{NetworkSpec: spec}, p.isNode, services...); err != nil {
		if d.value.file != "" {
			return d.errorf("file", "%w", err)
		}
		return d.errorf("test", "%w", err)
	}
	return nil
}

func (p *planner) isNode(a netip.Addr) bool {
	_, isFloating := p.current.addresses[a.String()]
	return p.current.nodeAddrs[a] || isFloating
}

// remainingServices returns the services that a network will have.
func (p *planner) remainingServices(network string) (specs []overlay.ServiceSpec) {
	for _, d := range p.services {
		if d.value.Network == network {
			specs = append(specs, d.value.ServiceSpec)
		}
	}
	for name, s := range p.current.services {
		isPruned := p.Prune && s.owner == p.owner
		if s.Network == network && !p.services.has(name) && !isPruned {
			specs = append(specs, s.ServiceSpec)
		}
	}
	return specs
}

func (p *planner) setPolicy(d declaration[networkPolicy], have overlay.Network) {
	want := d.value.policy
	action, diff := Update, policy.Diff(have.Policy, want)
	owner, _, _ := strings.Cut(have.Labels[overlay.LabelPolicyOwner], " ")
	if have.Policy == nil {
		action, owner = Create, p.owner
	}

	var steps []overlay.Step
	if owner == p.owner {
		steps = append(steps, p.recordPolicy(have, hasInheritedPolicy(have)))
	}
	steps = append(steps, overlay.Step{Ref: string(have.ID), ApplyPolicy: &overlay.PolicyRequest{Policy: want}})
	p.schedule(policyKind.change(action, have.Name, diff, requests(errManagersOnly, steps...)))
}

// prunePolicies removes the policies of networks that stay.
func (p *planner) prunePolicies() {
	for _, name := range sortedKeys(p.current.networks) {
		n := p.current.networks[name]
		if p.policies.has(name) || p.prunesNetwork(n) || !p.ownsPolicy(n) {
			continue
		}
		if hasInheritedPolicy(n) {
			p.warnf("the policy of network %s is no longer declared, but --prune keeps it, because it came from files without an owner, which may still declare it; to open the network, run `heddle policy rm %[1]s`",
				name)
			continue
		}

		if p.Prune {
			p.warnf("without its policy, network %s allows all traffic", name)
		}
		p.scheduleRemoval(policyKind.change(Remove, name, nil, requests(errManagersOnly,
			overlay.Step{Ref: string(n.ID), RemovePolicy: true},
			overlay.Step{Ref: string(n.ID), UpdateNetwork: &overlay.NetworkUpdate{DropLabels: []string{overlay.LabelPolicyOwner}}},
		)))
	}
}
