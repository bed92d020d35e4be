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

// unknownCauseDelay replaces leaderless while the cause is unknown, to allow time for detecting
// unreachable managers.
const unknownCauseDelay = 2 * noLeaderDelay

// managers reports leader changes, and the loss and return of quorum.
func (t *Tracker) managers(now Snapshot, emit func(Change)) {
	if now.Leader == "" {
		cause, known := noQuorum(now)
		since := now.At.Sub(t.lastLeaderAt)
		if !t.quorumLost && (since >= noLeaderDelay && known || since >= unknownCauseDelay) {
			t.quorumLost, t.leader = true, ""
			emit(Change{Sentence: cause, Warning: true, Event: event.Event{
				Kind: event.Quorum, Action: "lost",
				Attributes: map[string]string{"silent": overlay.Several(unreachableManagers(now))},
			}})
		}
		return
	}
	name := now.ClusterState.NodeName(now.Leader)
	if t.lastLeaderAt = now.At; t.quorumLost {
		t.quorumLost = false
		emit(Change{
			Sentence: "the managers have a quorum again: networks, services and nodes can be changed",
			Event:    event.Event{Kind: event.Quorum, Action: "back"},
		})
	}
	if t.leader != now.Leader {
		t.leader = now.Leader
		emit(Change{Sentence: name + " is the Raft leader", Event: event.Event{
			Kind: event.Leader, Action: "changed", ID: string(now.Leader), Name: name,
		}})
	}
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
// known is false if the cause is unknown.
func noQuorum(now Snapshot) (message string, known bool) {
	all, unreachable := now.ClusterState.Managers(), unreachableManagers(now)
	var cause, remedy string
	anyAlive := slices.ContainsFunc(now.Peers,
		func(p overlay.PeerStatus) bool { return p.State == "alive" })
	known = true
	switch {
	case len(now.Peers) > 0 && !anyAlive:
		cause = "this node cannot reach any other node, so it has no quorum of managers"
		remedy = "check its network with `heddle doctor`"
	case 2*len(unreachable) >= len(all):
		cause = fmt.Sprintf("the managers have no quorum: of %d, these are unreachable: %s", len(all),
			overlay.Several(unreachable))
		remedy = "start heddle on them; if they are permanently lost, run `heddle recover` on a remaining manager"
	default:
		known = false
		cause = "there is no Raft leader"
		remedy = "if this persists, run `heddle doctor` on the managers"
	}
	return cause + ". Workloads, DNS and services keep working, as do attach and detach within existing leases, but networks, services and nodes cannot be changed. To fix: " + remedy, known
}

// health holds a node's last reported state, and its observed state with the time when that began.
type health struct {
	reported, seen string
	since          time.Time
}

// debounce is how long a node's state must last before it is reported, because packets get lost.
const debounce = time.Second

// liveness reports nodes that became unreachable or reachable again.
func (t *Tracker) liveness(now Snapshot, emit func(Change)) {
	if t.settled && now.ClusterState == t.last.ClusterState && slices.Equal(now.Peers, t.last.Peers) {
		return
	}
	t.settled = true
	next := make(map[overlay.NodeID]health, len(now.Peers))
	for _, p := range now.Peers {
		n, member := now.ClusterState.Nodes[p.Node]
		if !member {
			continue
		}
		h := t.nodes[p.Node]
		if h.seen != p.State {
			h.seen, h.since = p.State, now.At
		}
		changed := p.State != "unknown" && p.State != cmp.Or(h.reported, "alive")
		if h.reported == "dead" && p.State == "suspect" { // it is recovering
			changed = false
		}
		if changed && now.At.Sub(h.since) >= debounce {
			h.reported = p.State
			emit(livenessChange(n, p))
		} else if changed {
			t.settled = false
		}
		next[p.Node] = h
	}
	t.nodes = next
}

func livenessChange(n overlay.Node, p overlay.PeerStatus) Change {
	c := Change{Event: Member(n, "")}
	switch p.State {
	case "suspect":
		c.Action = "suspected"
		c.Sentence = "node " + n.Name + " is not responding; probing it through other nodes"
	case "dead":
		c.Action, c.Warning = "dead", true
		c.Sentence = "node " + n.Name + " is down: its workloads are used for a name or a service only if there are no others. Check heddle on that host; if it is permanently gone, run `heddle node rm " + n.Name + "`"
	default:
		c.Action, c.Sentence = "returned", "node "+n.Name+" is reachable again"
	}
	return c
}
