package rpc

import (
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

// A worker does not have to act on another worker's join right away, because the
// new node announces its record, its lease and its endpoints over gossip. It therefore signals and
// saves such changes in batches.
const (
	joinBatchPerNode = 2 * time.Millisecond
	joinSavePerNode  = 100 * time.Millisecond
	maxJoinBatch     = 2 * time.Second
)

// concernsOnlyOthers reports whether a delta consists only of other workers and other nodes' leases.
func concernsOnlyOthers(delta overlay.Delta, self overlay.NodeID) bool {
	if len(delta.Nodes) == 0 && len(delta.Leases) == 0 {
		return false
	}

	isSelfOrManager := func(n overlay.Node) bool { return n.ID == self || n.Role == overlay.Manager }
	isOwnLease := func(l overlay.LeaseRow) bool { return l.Node == self }
	if slices.ContainsFunc(delta.Nodes, isSelfOrManager) || slices.ContainsFunc(delta.Leases, isOwnLease) {
		return false
	}

	nodesAndLeases := overlay.Delta{
		V:          delta.V,
		Revision:   delta.Revision,
		Digest:     delta.Digest,
		Checkpoint: delta.Checkpoint,
		Nodes:      delta.Nodes,
		Leases:     delta.Leases,
	}
	return reflect.DeepEqual(delta, nodesAndLeases)
}

// onlyAddsOthers reports whether a delta only adds other workers, and other nodes' first leases in a
// network, to the state of a worker.
func onlyAddsOthers(delta overlay.Delta, state *overlay.ClusterState, self overlay.NodeID) bool {
	if state.Nodes[self].Role != overlay.Worker || !concernsOnlyOthers(delta, self) {
		return false
	}

	nodeExists := func(n overlay.Node) bool {
		_, exists := state.Nodes[n.ID]
		return exists
	}
	leaseExists := func(l overlay.LeaseRow) bool {
		_, exists := state.Leases[l.Network][l.Node]
		return exists
	}
	return !slices.ContainsFunc(delta.Nodes, nodeExists) && !slices.ContainsFunc(delta.Leases, leaseExists)
}

// delayedSignal sends a signal after a delay. The zero value is ready to use.
type delayedSignal struct{ pending atomic.Bool }

// send sends s after the delay, unless an earlier call is still waiting to.
func (d *delayedSignal) send(s wake.Signal, delay time.Duration) {
	if d.pending.CompareAndSwap(false, true) {
		time.AfterFunc(delay, func() {
			d.pending.Store(false)
			s.Send()
		})
	}
}
