// Package changes tells what has happened in a cluster, by what a node sees of it now and saw
// before: each thing once, in a sentence for the log and as an event.
package changes

import (
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
)

// Look is a cluster as a node sees it at one moment.
type Look struct {
	At     time.Time
	Self   overlay.NodeID
	Facts  *overlay.Facts
	Leader overlay.NodeID // of the managers; "" while this node hears of none
	Peers  []overlay.PeerStatus
	// with their backends; nil on a worker, which does not see them all
	Services []overlay.ServiceRow
}

// Change is something that has happened.
type Change struct {
	Sentence string
	Bad      bool // an operator should look at it
	Common   bool // it happens all the time
	event.Event
}

// Story is what was told of a cluster. The zero value is that of a node which has just begun, and
// tells nothing of what it finds.
type Story struct {
	last   Look
	nodes  map[overlay.NodeID]health
	leader overlay.NodeID
	led    time.Time // when there was a leader last
	lost   bool      // it was told that there is none
}

// Next takes another look, and tells what is new.
func (s *Story) Next(now Look) (out []Change) {
	tell := func(c Change) {
		c.Scope = overlay.ScopeCluster
		out = append(out, c)
	}
	if s.last.Facts == nil {
		s.last, s.led, s.nodes = now, now.At, map[overlay.NodeID]health{}
	}
	s.members(now, tell)
	s.managers(now, tell)
	s.liveness(now, tell)
	if now.Services != nil {
		s.networks(now, tell)
		s.services(now, tell)
	}
	s.last = now
	return out
}

// differences calls back for the rows that are in one of two maps alone, and those in both.
func differences[K comparable, R any](before, now map[K]R, came, went func(R), both func(a, b R)) {
	for k, r := range now {
		if old, had := before[k]; had {
			both(old, r)
		} else {
			came(r)
		}
	}
	for k, r := range before {
		if _, has := now[k]; !has {
			went(r)
		}
	}
}
