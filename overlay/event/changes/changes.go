// Package changes detects cluster events by comparing successive snapshots of a node's view. It
// reports each change once, as a log message and an event.
package changes

import (
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
)

// Snapshot is a node's view of the cluster at one moment.
type Snapshot struct {
	At           time.Time
	Self         overlay.NodeID
	ClusterState *overlay.ClusterState
	Leader       overlay.NodeID // the Raft leader; "" if none is known
	Peers        []overlay.PeerStatus
	// Services includes the backends. It is nil on a worker, which does not see them all.
	Services []overlay.ServiceRow
}

// Change is an event with its log message.
type Change struct {
	Sentence string
	Warning  bool // it needs an operator's attention
	Routine  bool // it is frequent and routine
	event.Event
}

// Tracker remembers what has been reported about a cluster. The zero value is ready to use, and
// does not report the initial state.
type Tracker struct {
	last         Snapshot
	health       map[overlay.NodeID]nodeHealth
	leader       overlay.NodeID
	lastLeaderAt time.Time // when there last was a leader
	quorumLost   bool      // the loss of quorum was reported

	livenessReported bool // no node has a state that is still to be reported
}

// Next returns the changes since the previous snapshot.
func (t *Tracker) Next(now Snapshot) (out []Change) {
	emit := func(c Change) {
		c.Scope = overlay.ScopeCluster
		out = append(out, c)
	}
	if t.last.ClusterState == nil {
		t.last = now
		t.lastLeaderAt = now.At
		t.health = map[overlay.NodeID]nodeHealth{}
	}

	t.members(now, emit)
	t.managers(now, emit)
	t.liveness(now, emit)
	if now.Services != nil {
		t.networks(now, emit)
		t.services(now, emit)
	}

	t.last = now
	return out
}

// diffMaps calls added for the keys only in now, removed for those only in before, and kept for the
// rest.
func diffMaps[K comparable, V any](before, now map[K]V, added, removed func(V), kept func(a, b V)) {
	for k, v := range now {
		if old, had := before[k]; had {
			kept(old, v)
		} else {
			added(v)
		}
	}
	for k, v := range before {
		if _, has := now[k]; !has {
			removed(v)
		}
	}
}
