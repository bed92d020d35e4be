package localnet

import (
	"maps"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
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
func (f StateSource) State() *overlay.ClusterState { return f.merge(f.Cluster) }

// merge merges the cluster state, if any, with the node-local networks.
func (n *Networks) merge(cluster func() *overlay.ClusterState) *overlay.ClusterState {
	n.mu.Lock()
	defer n.mu.Unlock()
	if cluster == nil {
		return n.clusterState
	}
	if c := cluster(); n.merged.cluster != c || n.merged.local != n.clusterState {
		merged := *c
		merged.Own = n.clusterState.Own
		merged.Leases = union(c.Leases, n.clusterState.Leases)
		if own := n.clusterState.Networks; own.Len() > 0 {
			merged.Networks = c.Networks.With(nil, own.All())
			if c.Catalog.Len() > 0 {
				merged.Catalog = c.Catalog.With(nil, own.All())
			}
		}
		n.merged = mergedState{c, n.clusterState, &merged}
	}
	return n.merged.result
}

// Changed signals that the state has changed.
func (f StateSource) Changed() <-chan struct{} { return f.News }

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
