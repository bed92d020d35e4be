package changes

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
)

// members reports nodes that joined, left, or changed their role or availability.
func (t *Tracker) members(now Snapshot, emit func(Change)) {
	if now.ClusterState == t.last.ClusterState {
		return
	}

	changed := func(n overlay.Node, action, format string, args ...any) {
		if n.ID == now.Self && action != "updated" { // a node logs its own joining and leaving
			return
		}
		detail := fmt.Sprintf(format, args...)
		emit(Change{Sentence: "node " + n.Name + detail, Event: Member(n, action)})
	}

	diffMaps(t.last.ClusterState.Nodes, now.ClusterState.Nodes,
		func(n overlay.Node) { changed(n, "joined", " joined as a %s", n.Role) },
		func(n overlay.Node) { changed(n, "left", " left the cluster") },
		func(old, n overlay.Node) {
			if old.Role != n.Role {
				changed(n, "updated", " is now a %s", n.Role)
			}
			if old.Availability != n.Availability {
				changed(n, "updated", " changed its availability to %s", n.Availability)
			}
		})
}

// Member returns an event about node n.
func Member(n overlay.Node, action string) event.Event {
	e := event.Event{
		Kind: event.Node, Action: action, ID: string(n.ID), Name: n.Name,
		Scope:      overlay.ScopeCluster,
		Attributes: map[string]string{"role": string(n.Role)},
	}
	if at := n.Control.Addr(); at.IsValid() && !n.NATed() {
		e.Attributes["addr"] = at.String()
	}
	if n.Availability != overlay.Active {
		e.Attributes["availability"] = string(n.Availability)
	}
	return e
}

// noLeaderDelay is how long there must be no leader before that is reported. An election takes less.
const noLeaderDelay = 5 * time.Second

// unknownCauseDelay replaces noLeaderDelay while the cause is unknown, to allow time for detecting
// unreachable managers.
const unknownCauseDelay = 2 * noLeaderDelay

// managers reports leader changes, and the loss and return of quorum.
func (t *Tracker) managers(now Snapshot, emit func(Change)) {
	if now.Leader == "" {
		t.noLeader(now, emit)
		return
	}
	t.lastLeaderAt = now.At

	if t.quorumLost {
		t.quorumLost = false
		emit(Change{
			Sentence: "the managers have a quorum again: networks, services and nodes can be changed",
			Event:    event.Event{Kind: event.Quorum, Action: "back"},
		})
	}

	if t.leader != now.Leader {
		t.leader = now.Leader
		name := now.ClusterState.NodeName(now.Leader)
		emit(Change{
			Sentence: name + " is the Raft leader",
			Event:    event.Event{Kind: event.Leader, Action: "changed", ID: string(now.Leader), Name: name},
		})
	}
}

// noLeader reports the loss of quorum, once there has been no leader for long enough.
func (t *Tracker) noLeader(now Snapshot, emit func(Change)) {
	message, causeKnown := noQuorum(now)
	delay := unknownCauseDelay
	if causeKnown {
		delay = noLeaderDelay
	}
	if t.quorumLost || now.At.Sub(t.lastLeaderAt) < delay {
		return
	}

	t.quorumLost = true
	t.leader = ""
	emit(Change{
		Sentence: message,
		Warning:  true,
		Event: event.Event{
			Kind: event.Quorum, Action: "lost",
			Attributes: map[string]string{"silent": overlay.Several(unreachableManagers(now))},
		},
	})
}

// unreachableManagers returns the sorted names of the managers that this node cannot reach.
func unreachableManagers(now Snapshot) (names []string) {
	for _, p := range now.Peers {
		if now.ClusterState.Nodes[p.Node].Role == overlay.Manager && p.State != "alive" {
			names = append(names, p.Name)
		}
	}
	slices.Sort(names)
	return names
}

// noQuorum returns a message with the likely cause of a loss of quorum, its impact and the remedy.
// causeKnown is false if it cannot tell the cause.
func noQuorum(now Snapshot) (message string, causeKnown bool) {
	all, unreachable := now.ClusterState.Managers(), unreachableManagers(now)
	anyAlive := slices.ContainsFunc(now.Peers, func(p overlay.PeerStatus) bool { return p.State == "alive" })

	var cause, remedy string
	causeKnown = true
	switch {
	case len(now.Peers) > 0 && !anyAlive:
		cause = "this node cannot reach any other node, so it has no quorum of managers"
		remedy = "check its network with `heddle doctor`"
	case 2*len(unreachable) >= len(all):
		cause = fmt.Sprintf("the managers have no quorum: of %d, these are unreachable: %s", len(all),
			overlay.Several(unreachable))
		remedy = "start heddle on them; if they are permanently lost, run `heddle recover` on a remaining manager"
	default:
		causeKnown = false
		cause = "there is no Raft leader"
		remedy = "if this persists, run `heddle doctor` on the managers"
	}

	const impact = "Workloads, DNS and services keep working, as do attach and detach within existing leases, but networks, services and nodes cannot be changed"
	return cause + ". " + impact + ". To fix: " + remedy, causeKnown
}

// nodeHealth holds a node's last reported state, and its observed state with the time when that began.
type nodeHealth struct {
	reported, observed string
	since              time.Time
}

// hasChanged reports whether the observed state is worth reporting.
func (h nodeHealth) hasChanged() bool {
	isRecovering := h.reported == "dead" && h.observed == "suspect"
	return h.observed != "unknown" && h.observed != cmp.Or(h.reported, "alive") && !isRecovering
}

// debounce is how long a node's state must last before it is reported, because packets get lost.
const debounce = time.Second

// liveness reports nodes that became unreachable or reachable again.
func (t *Tracker) liveness(now Snapshot, emit func(Change)) {
	if t.livenessReported && now.ClusterState == t.last.ClusterState && slices.Equal(now.Peers, t.last.Peers) {
		return
	}

	t.livenessReported = true
	next := make(map[overlay.NodeID]nodeHealth, len(now.Peers))
	for _, p := range now.Peers {
		n, member := now.ClusterState.Nodes[p.Node]
		if !member {
			continue
		}

		h := t.health[p.Node]
		if h.observed != p.State {
			h.observed = p.State
			h.since = now.At
		}

		switch {
		case h.hasChanged() && now.At.Sub(h.since) >= debounce:
			h.reported = p.State
			emit(livenessChange(n, p))
		case h.hasChanged():
			t.livenessReported = false
		}
		next[p.Node] = h
	}
	t.health = next
}

func livenessChange(n overlay.Node, p overlay.PeerStatus) Change {
	c := Change{Event: Member(n, "")}
	switch p.State {
	case "suspect":
		c.Action = "suspected"
		c.Sentence = "node " + n.Name + " is not responding; probing it through other nodes"
	case "dead":
		c.Action = "dead"
		c.Warning = true
		c.Sentence = "node " + n.Name + " is down: its workloads are used for a name or a service only if there are no others. Check heddle on that host; if it is permanently gone, run `heddle node rm " + n.Name + "`"
	default:
		c.Action = "returned"
		c.Sentence = "node " + n.Name + " is reachable again"
	}
	return c
}
