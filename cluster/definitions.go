package cluster

import (
	"context"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/policy"
)

var _ calls.Declarative = (*Manager)(nil)

// Definitions returns what operators have defined in the cluster.
func (ns *networks) Definitions(context.Context) (overlay.Definitions, error) {
	d := ns.state.Definitions()
	for i := range d.Nodes {
		node := &d.Nodes[i]
		record, _ := ns.Observer.Record(node.ID)
		for _, a := range []netip.Addr{record.DataPath4, record.DataPath6} {
			if a.IsValid() && !slices.Contains(node.Addrs, a) {
				node.Addrs = append(node.Addrs, a)
			}
		}
	}
	return d, nil
}

// CreateNetworkWithPolicy creates a network and its policy with one command.
func (m *Manager) CreateNetworkWithPolicy(
	ctx context.Context, r overlay.NetworkWithPolicy,
) (overlay.NetworkRow, error) {
	if r.Policy == nil {
		return overlay.NetworkRow{}, overlay.Errorf(overlay.Invalid,
			"the request has no policy; add one, or create the network with POST /v1/networks")
	}
	if err := r.Spec.ValidateNew(); err != nil {
		return overlay.NetworkRow{}, err
	}

	m.policies.mu.Lock()
	defer m.policies.mu.Unlock()

	if isRetry, _ := m.alreadyApplied(ctx, "network"); !isRetry {
		if err := m.checkFirstPolicy(ctx, overlay.Network{NetworkSpec: r.Spec}, r.Policy); err != nil {
			return overlay.NetworkRow{}, err
		}
	}
	return m.createNetwork(ctx, r.Spec, r.Policy)
}

// checkFirstPolicy checks the policy of a network that does not exist yet.
func (ps *policies) checkFirstPolicy(ctx context.Context, n overlay.Network, p *overlay.NetworkPolicy) error {
	v := ps.state.View()
	if _, err := policy.Review(ps.policyTarget(v, n), p); err != nil {
		return err
	}
	return ps.checkPolicyFits(v, n, p)
}
