package tunnel

import (
	"maps"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	maxSilentReads  = 4 // for each call of FindSetback
	maxWitnessReads = 2 // for each silent peer

	// The pause after a setback doubles between these limits, because a peer whose clock keeps jumping
	// looks like a series of snapshots.
	minPause   = time.Minute
	maxPause   = 10 * time.Minute
	pauseReset = 3 * maxPause // the time without a setback after which the pause is minPause again
)

// Reading is one comparison with a peer's clock.
type Reading struct {
	lead time.Duration
	// origin is the peer's wall time minus this node's monotonic time. A return to a snapshot changes
	// it, but setting this node's wall clock does not.
	origin time.Time
}

// NewReading returns the reading of a clock that is lead ahead of now. uptime is this node's monotonic time.
func NewReading(lead time.Duration, now time.Time, uptime time.Duration) Reading {
	return Reading{lead: lead, origin: now.Round(0).Add(lead).Add(-uptime)}
}

func (r Reading) isAhead() bool { return r.lead > MaxSetback }

func (r Reading) agreesWith(o Reading) bool { return r.origin.Sub(o.origin).Abs() <= MaxSetback }

// PeerClocks decides whether silent peers show that this node has returned to a snapshot. New keys
// cure that for all peers, and another return changes the reading of every clock. So after the first
// setback, only a change counts. The zero value is ready to use.
type PeerClocks struct {
	peers       map[overlay.NodeID]peerClock // since the last setback
	lastSetback time.Time
	pause       time.Duration
}

type peerClock struct {
	asked   time.Time
	last    Reading
	isKnown bool // last is valid
}

// FindSetback returns a silent peer whose clock calls for new keys, if there is one. The caller must then
// replace them. read asks a peer for its time; it is called for only a few peers, in turn.
func (c *PeerClocks) FindSetback(
	now time.Time, silent []overlay.NodeID, read func(overlay.NodeID) (Reading, bool),
) (peer overlay.NodeID, found bool) {
	if now.Sub(c.lastSetback) < c.pause {
		return "", false
	}
	if c.peers == nil {
		c.peers = map[overlay.NodeID]peerClock{}
	}

	silent = slices.SortedStableFunc(slices.Values(silent), c.compareAsked)
	for _, id := range silent[:min(len(silent), maxSilentReads)] {
		before := c.peers[id]
		reading, ok := read(id)
		if !ok {
			before.asked = now
			c.peers[id] = before
			continue
		}

		current := peerClock{asked: now, last: reading, isKnown: true}
		if reading.isAhead() && !c.isExplained(before, reading, read) {
			c.recordSetback(now, id, current)
			return id, true
		}
		c.peers[id] = current
	}
	return "", false
}

// isExplained reports whether a lead is older than the last setback. If the peer has no earlier reading,
// a witness decides: another peer whose lead is known to be that old. A peer that is not ahead is no
// witness, because it may have returned to a snapshot together with this node.
func (c *PeerClocks) isExplained(before peerClock, reading Reading, read func(overlay.NodeID) (Reading, bool)) bool {
	if before.isKnown {
		return reading.agreesWith(before.last)
	}

	witnesses := slices.DeleteFunc(slices.Sorted(maps.Keys(c.peers)), func(id overlay.NodeID) bool {
		return !c.peers[id].last.isAhead()
	})
	slices.SortStableFunc(witnesses, c.compareAsked)
	slices.Reverse(witnesses) // the latest readings have drifted least
	for _, id := range witnesses[:min(len(witnesses), maxWitnessReads)] {
		if again, ok := read(id); ok {
			return again.agreesWith(c.peers[id].last)
		}
	}
	return false
}

func (c *PeerClocks) compareAsked(a, b overlay.NodeID) int {
	return c.peers[a].asked.Compare(c.peers[b].asked)
}

// recordSetback drops the readings of the other peers, each of which would show the same setback again.
func (c *PeerClocks) recordSetback(now time.Time, id overlay.NodeID, current peerClock) {
	if now.Sub(c.lastSetback) >= pauseReset {
		c.pause = 0
	}
	c.lastSetback, c.pause = now, min(max(2*c.pause, minPause), maxPause)
	c.peers = map[overlay.NodeID]peerClock{id: current}
}

// Retain forgets the peers that have left the cluster.
func (c *PeerClocks) Retain(nodes map[overlay.NodeID]overlay.NodeRecord) {
	maps.DeleteFunc(c.peers, func(id overlay.NodeID, _ peerClock) bool {
		_, exists := nodes[id]
		return !exists
	})
}
