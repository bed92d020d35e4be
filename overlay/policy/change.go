package policy

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Target is a network and the surroundings against which its new policy is checked.
type Target struct {
	Network      overlay.Network
	Endpoints    []overlay.Endpoint
	Services     []overlay.ServiceSpec
	Nodes        map[overlay.NodeID]overlay.Node
	Participants []overlay.NodeID
	IsNode       func(netip.Addr) bool // see [PartyAt]
}

// Review validates next, runs its tests, and describes the change from the network's current
// policy. If next is nil, the change is a removal.
func Review(t Target, next *overlay.NetworkPolicy) (overlay.PolicyChange, error) {
	n := t.Network
	if err := n.CheckPolicy(next); err != nil {
		return overlay.PolicyChange{}, err
	}
	if err := checkLengths(next); err != nil {
		return overlay.PolicyChange{}, err
	}

	change := overlay.PolicyChange{
		Network:   n.Name,
		NetworkID: n.ID,
		Changed:   next.Digest() != n.PolicyVersion.Digest,
		Diff:      Diff(n.Policy, next),
	}
	if next == nil {
		return change, nil
	}

	if err := RunTests(next, n, t.IsNode, t.Services...); err != nil {
		return overlay.PolicyChange{}, err
	}
	n.Policy = next
	change.Warnings = slices.Concat(t.tagWarnings(next), t.nodeWarnings(next), t.ruleWarnings(next), t.conditionWarnings(next),
		AliasWarnings(n, t.Services, t.IsNode))
	return change, nil
}

// Row returns the API representation of a network's policy.
func Row(n overlay.Network) overlay.PolicyRow {
	return overlay.PolicyRow{Network: n.Name, NetworkID: n.ID, Policy: n.Policy, Version: n.PolicyVersion}
}

// ErrMissing is the error for a request to apply no policy, which must not act as a removal.
var ErrMissing = overlay.Errorf(overlay.Invalid,
	"the request has no policy; to remove a policy, run `heddle policy rm`")
