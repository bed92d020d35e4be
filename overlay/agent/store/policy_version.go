package store

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
)

// policyVersion is the format version of a stored value that contains a network policy. It differs
// from version 1 only in its number, which makes older builds refuse to start. They would otherwise
// ignore the policy and open the network.
const policyVersion = 2

// markClusterState returns the cluster state with the version under which it is stored.
func markClusterState(cluster *overlay.ClusterState) *overlay.ClusterState {
	if cluster == nil {
		return nil
	}
	for _, n := range cluster.All() {
		if n.Policy != nil {
			marked := *cluster
			marked.V = policyVersion
			return &marked
		}
	}
	return cluster
}

// markLocalNetworks returns s with the version under which it is stored.
func markLocalNetworks(s localnet.State) localnet.State {
	if slices.ContainsFunc(s.Networks, func(n localnet.Network) bool { return n.Policy != nil }) {
		s.V = policyVersion
	}
	return s
}

// unmarked returns the format version of a value that was stored with version v.
func unmarked(v int) int {
	if v == policyVersion {
		return 1
	}
	return v
}
