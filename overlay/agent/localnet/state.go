package localnet

import (
	"crypto/ed25519"
	"maps"
	"math"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/immutable"
)

// StateSource provides an agent with the cluster state merged with the node-local networks. Outside
// a cluster, it provides only those networks.
type StateSource struct {
	*Networks
	Cluster func() *overlay.ClusterState // nil outside a cluster; changes are signaled on News
}

var _ agent.ClusterStateSource = StateSource{}

// mergedState caches the result of merging the cluster state with the node-local networks.
type mergedState struct{ cluster, local, result *overlay.ClusterState }

// State returns the latest state. It returns the same pointer until something changes.
func (s StateSource) State() *overlay.ClusterState { return s.merge(s.Cluster) }

// merge merges the cluster state, if any, with the node-local networks.
func (n *Networks) merge(clusterState func() *overlay.ClusterState) *overlay.ClusterState {
	n.mu.Lock()
	defer n.mu.Unlock()

	local := n.clusterState
	if clusterState == nil {
		return local
	}
	cluster := clusterState()
	if n.merged.cluster == cluster && n.merged.local == local {
		return n.merged.result
	}

	merged := *cluster
	merged.Own = local.Own
	merged.Leases = union(cluster.Leases, local.Leases)
	if local.Networks.Len() > 0 {
		merged.Networks = cluster.Networks.With(nil, local.Networks.All())
		if cluster.Catalog.Len() > 0 {
			merged.Catalog = cluster.Catalog.With(nil, local.Networks.All())
		}
	}

	n.merged = mergedState{cluster: cluster, local: local, result: &merged}
	return n.merged.result
}

// Changed signals that the state has changed.
func (s StateSource) Changed() <-chan struct{} { return s.Updates }

// union returns the entries of a and b without modifying either.
func union[K comparable, V any](a, b map[K]V) map[K]V {
	if len(b) == 0 {
		return a
	}
	all := make(map[K]V, len(a)+len(b))
	maps.Copy(all, a)
	maps.Copy(all, b)
	return all
}

// clusterStateOf presents state as that of a single-node cluster that manages itself. It has no
// other networks, so an agent drops any that remain from a former cluster.
func (n *Networks) clusterStateOf(state State) (*overlay.ClusterState, error) {
	self := overlay.Node{
		ID:           n.self.ID,
		Name:         n.self.Name,
		Number:       1,
		Key:          n.self.Key.Public().(ed25519.PublicKey),
		Availability: overlay.Active,
	}
	cluster := &overlay.ClusterState{
		V:        1,
		Revision: math.MaxUint64,
		Own:      state.Revision,
		Level:    overlay.Level,
		Params: overlay.Params{
			Pools:     []netip.Prefix{Pool4, n.pool6()},
			PoolBits4: defaultBits4,
			PoolBits6: defaultBits6,
		},
		Nodes:  map[overlay.NodeID]overlay.Node{self.ID: self},
		Leases: map[overlay.NetworkID]map[overlay.NodeID]overlay.Signed{},
	}

	networks := map[overlay.NetworkID]overlay.Network{}
	for _, network := range state.Networks {
		lease, err := overlay.Sign(overlay.DomainLease, n.self.Key, overlay.Lease{
			V:       1,
			Network: network.ID,
			Node:    self.ID,
			Key:     self.Key,
			Index:   state.Revision,
			Grants:  network.Grants,
		})
		if err != nil {
			return nil, overlay.Errorf(overlay.Exhausted,
				"the addresses in use in network %s are too fragmented; detach workloads or use another network: %w",
				network.Name, err)
		}

		networks[network.ID] = network.Network
		cluster.Leases[network.ID] = map[overlay.NodeID]overlay.Signed{self.ID: lease}
	}

	cluster.Networks = immutable.Of(networks)
	return cluster, nil
}
