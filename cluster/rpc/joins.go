package rpc

import (
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

// A worker in a large cluster does not have to act on another worker's join right away, because the
// new node announces its record, its lease and its endpoints over gossip. It therefore signals and
// saves such changes in batches.
const (
	joinBatchPerNode = 10 * time.Millisecond
	maxJoinBatch     = 2 * time.Second
)

// concernsOthers reports whether d consists only of other workers' rows and other nodes' leases.
func concernsOthers(d overlay.Delta, self overlay.NodeID) bool {
	rows := overlay.Delta{
		V: d.V, Revision: d.Revision, Digest: d.Digest, Checkpoint: d.Checkpoint, Nodes: d.Nodes, Leases: d.Leases,
	}
	return len(d.Nodes)+len(d.Leases) > 0 &&
		!slices.ContainsFunc(d.Nodes, func(n overlay.Node) bool { return n.ID == self || n.Role == overlay.Manager }) &&
		!slices.ContainsFunc(d.Leases, func(l overlay.LeaseRow) bool { return l.Node == self }) &&
		reflect.DeepEqual(d, rows)
}

// onlyAddsOthers reports whether d only adds other workers, and other nodes' first leases in a
// network, to the state of a worker in a large cluster.
func onlyAddsOthers(d overlay.Delta, f *overlay.ClusterState, self overlay.NodeID) bool {
	knownNode := func(n overlay.Node) bool {
		_, known := f.Nodes[n.ID]
		return known
	}
	knownLease := func(l overlay.LeaseRow) bool {
		_, known := f.Leases[l.Network][l.Node]
		return known
	}
	return len(f.Nodes) > spreadAbove && f.Nodes[self].Role == overlay.Worker && concernsOthers(d, self) &&
		!slices.ContainsFunc(d.Nodes, knownNode) && !slices.ContainsFunc(d.Leases, knownLease)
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
