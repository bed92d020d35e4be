// Package expiry decides when unreachable ephemeral nodes are removed. See docs/dev/decisions/0111.
package expiry

import (
	"cmp"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	// maxPause is how long a removal is postponed without any sign of the node.
	maxPause = 24 * time.Hour
	// spread is the time within which the nodes of one outage are found missing, or return.
	spread = 2 * time.Minute
	// maxGap is the longest time between surveys that is not a suspension or a jump of the clock.
	maxGap = time.Minute
	// confirmTime keeps a single survey from deciding anything.
	confirmTime = 3 * time.Second
)

// Survey is what the leader has found out about all nodes at one time.
type Survey struct {
	At    time.Time
	Nodes map[overlay.NodeID]overlay.Node
	Signs map[overlay.NodeID]Signs
}

// Signs are a node's signs of life.
type Signs struct {
	Responds  bool // to the leader, or is the leader
	Witnesses bool // it has reported which of the missing nodes it reaches

	DaemonSeenBy    string // a node that reaches its daemon
	WorkloadsSeenBy string // a node whose data path to it works
	ProbedBy        string // a node that has no verdict on that path yet
	HostIsUp        bool   // its address refuses connections, and no node can probe its workloads
}

// objection returns the sign that rules out a removal, or "".
func (s Signs) objection() string {
	switch {
	case s.DaemonSeenBy != "":
		return "node " + s.DaemonSeenBy + " still reaches it"
	case s.WorkloadsSeenBy != "":
		return "node " + s.WorkloadsSeenBy + " still reaches its workloads"
	case s.ProbedBy != "":
		return "node " + s.ProbedBy + " is probing its workloads"
	}
	return ""
}

// State is what one leader has concluded from its surveys. It is immutable, and starts as the zero value.
type State struct {
	at       time.Time
	absences map[overlay.NodeID]absence
}

// absence describes a node, ephemeral or not, that does not respond to the leader.
type absence struct {
	since     time.Time
	lastSign  time.Time // no earlier than since
	lastDoubt time.Time
	witnessed bool // a node in the same location has missed it too
	verdict   Verdict
}

// Verdict is the decision on an ephemeral node.
type Verdict struct {
	overlay.PendingRemoval
	Silent bool // no node reaches it or its workloads
	Due    bool // it is to be removed now
}

// Verdict returns the decision on a node, and false if it is not a missing ephemeral node.
func (s State) Verdict(id overlay.NodeID) (Verdict, bool) {
	v := s.absences[id].verdict
	return v, v != Verdict{}
}

// Next returns the state after a survey.
func (s State) Next(survey Survey) State {
	now := survey.At
	if gap := now.Sub(s.at); gap < 0 || gap > maxGap {
		s = State{}
	}

	next := State{at: now, absences: map[overlay.NodeID]absence{}}
	for id, n := range survey.Nodes {
		signs := survey.Signs[id]
		if signs.Responds {
			continue
		}

		a, known := s.absences[id]
		if !known || signs.DaemonSeenBy != "" || signs.WorkloadsSeenBy != "" {
			a = absence{since: cmp.Or(a.since, now), lastSign: now}
		}
		a.witnessed = a.witnessed || now.After(a.lastSign) && survey.hasWitnessBeside(n)
		a.verdict = Verdict{}
		next.absences[id] = a
	}

	for id, a := range next.absences {
		if n := survey.Nodes[id]; n.Ephemeral() > 0 && now.Sub(a.since) >= confirmTime {
			next.absences[id] = next.judge(survey, n, a)
		}
	}
	return next
}

// judge returns the absence with its verdict.
func (s State) judge(survey Survey, n overlay.Node, a absence) absence {
	v := &a.verdict
	if v.Paused = survey.Signs[n.ID].objection(); v.Paused != "" {
		return a
	}

	v.At = a.lastSign.Add(n.Ephemeral())
	v.Paused = s.doubt(survey, n, a)
	if v.Paused != "" {
		a.lastDoubt = s.at
		v.At = v.At.Add(maxPause)
	} else if settled := a.lastDoubt.Add(min(n.Ephemeral(), spread)); settled.After(v.At) {
		v.At = settled // the first node to return from an outage must not condemn the others
	}

	v.Silent = s.at.Sub(a.lastSign) >= confirmTime
	v.Due = !s.at.Before(v.At)
	return a
}

// doubt returns why a silent node may be healthy, or "".
func (s State) doubt(survey Survey, n overlay.Node, a absence) string {
	switch {
	case survey.Signs[n.ID].HostIsUp:
		return "its host is up, and may still run workloads"
	case a.witnessed:
		return ""
	case len(s.absences) == len(survey.Nodes)-1:
		return "the leader reaches no other node"
	}

	for id, other := range s.absences {
		// Gossip can take much longer to give up on a node than a survey takes to miss it.
		apart := min(other.since.Sub(a.since).Abs(), other.lastSign.Sub(a.lastSign).Abs())
		together := id != n.ID && !other.witnessed && apart <= spread
		if together && (survey.Nodes[id].Role == overlay.Worker || sameZone(survey.Nodes[id], n)) {
			return "it was lost together with other nodes, as in a partition"
		}
	}
	return ""
}

// hasWitnessBeside reports whether the leader hears from a worker that a partition would have cut off
// together with n.
func (s Survey) hasWitnessBeside(n overlay.Node) bool {
	for id, w := range s.Nodes {
		if s.Signs[id].Witnesses && w.Role == overlay.Worker && (sameZone(w, n) || hasLabelsOf(w, n)) {
			return true
		}
	}
	return false
}

func sameZone(a, b overlay.Node) bool {
	zone := a.Labels[overlay.ZoneLabel]
	return zone != "" && zone == b.Labels[overlay.ZoneLabel]
}

// hasLabelsOf reports whether w has all labels of n that could describe a location.
func hasLabelsOf(w, n overlay.Node) bool {
	for key, want := range n.Labels {
		if have, ok := w.Labels[key]; (!ok || have != want) && !strings.HasPrefix(key, "heddle.") {
			return false
		}
	}
	return true
}
