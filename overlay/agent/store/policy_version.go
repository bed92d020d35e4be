package store

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
)

// The format versions of stored values that contain network policies. They make older builds refuse to
// start, instead of opening the network.
const (
	// policyVersion differs from version 1 only in its number.
	policyVersion = 2
	// conditionsVersion is for selectors with conditions. Its value is an envelope, because older builds
	// would fail to parse the selectors before they looked at the version.
	conditionsVersion = 3
)

// envelope is a value of conditionsVersion.
type envelope[T any] struct {
	V     int `json:"v"`
	Value T   `json:"value"`
}

// markClusterState returns the cluster state in the form in which it is stored.
func markClusterState(cluster *overlay.ClusterState) any {
	if cluster == nil {
		return cluster
	}

	marked := *cluster
	for _, n := range cluster.All() {
		if n.Policy.HasConditions() {
			return envelope[*overlay.ClusterState]{V: conditionsVersion, Value: cluster}
		}
		if n.Policy != nil {
			marked.V = policyVersion
		}
	}
	return &marked
}

// markLocalNetworks returns s in the form in which it is stored.
func markLocalNetworks(s localnet.State) any {
	if slices.ContainsFunc(s.Networks, func(n localnet.Network) bool { return n.Policy.HasConditions() }) {
		return envelope[localnet.State]{V: conditionsVersion, Value: s}
	}
	if slices.ContainsFunc(s.Networks, func(n localnet.Network) bool { return n.Policy != nil }) {
		s.V = policyVersion
	}
	return s
}

// getMarked reads a value that may contain policies. Its version may still be policyVersion.
func getMarked[T any](s *Store, key []byte) (value T, err error) {
	var stored envelope[T]
	if err := s.get(key, &stored); err != nil || stored.V == conditionsVersion {
		return stored.Value, err
	}
	err = s.get(key, &value)
	return value, err
}

// unmarked returns the format version of a value that was stored with version v.
func unmarked(v int) int {
	if v == policyVersion {
		return 1
	}
	return v
}

// storedGrant is a network and its leases as they are stored. A grant stays on the disk after the
// cluster state has superseded it, so its policy must not keep an older build from starting. Such a
// build sees one without rules in place of a policy with conditions.
type storedGrant struct {
	agent.NetworkLeases
	Policy *overlay.NetworkPolicy `json:"policy,omitempty"` // replaces the network's
}

func encodeGrant(grant agent.NetworkLeases) storedGrant {
	stored := storedGrant{NetworkLeases: grant}
	if grant.Network.Policy.HasConditions() {
		stored.Policy = grant.Network.Policy
		stored.Network.Policy = &overlay.NetworkPolicy{Mode: stored.Policy.Mode, Nodes: stored.Policy.Nodes, Tags: stored.Policy.Tags}
	}
	return stored
}

func (g storedGrant) decode() agent.NetworkLeases {
	if g.Policy != nil {
		g.Network.Policy = g.Policy
	}
	return g.NetworkLeases
}
