package changes

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
)

// members tells who has joined and left, and got another role or availability.
func (s *Story) members(now Look, tell func(Change)) {
	if now.Facts == s.last.Facts {
		return
	}
	changed := func(n overlay.Node, action, format string, args ...any) {
		if n.ID == now.Self && action != "updated" { // it says so itself
			return
		}
		what := fmt.Sprintf(format, args...)
		tell(Change{Sentence: "node " + n.Name + what, Event: Member(n, action)})
	}
	differences(s.last.Facts.Nodes, now.Facts.Nodes,
		func(n overlay.Node) { changed(n, "joined", " has joined as a %s", n.Role) },
		func(n overlay.Node) { changed(n, "left", " is out of the cluster") },
		func(old, n overlay.Node) {
			if old.Role != n.Role {
				changed(n, "updated", " is a %s now", n.Role)
			}
			if old.Availability != n.Availability {
				changed(n, "updated", " has the availability %s now", n.Availability)
			}
		})
}

// Member is an event of a node.
func Member(n overlay.Node, action string) event.Event {
	e := event.Event{
		Kind: event.Node, Action: action, ID: string(n.ID), Name: n.Name,
		Scope:      overlay.ScopeCluster,
		Attributes: map[string]string{"role": string(n.Role)},
	}
	if at := n.Control.Addr(); at.IsValid() {
		e.Attributes["addr"] = at.String()
	}
	if n.Availability != overlay.Active {
		e.Attributes["availability"] = string(n.Availability)
	}
	return e
}

// leaderless is how long there is no leader until that is told: an election takes less.
const leaderless = 5 * time.Second

// unexplained is the same while nobody knows why: silent managers are noticed meanwhile.
const unexplained = 2 * leaderless

// managers tells who leads them, and when nobody has for a while.
func (s *Story) managers(now Look, tell func(Change)) {
	if now.Leader == "" {
		why, known := noQuorum(now)
		since := now.At.Sub(s.led)
		if !s.lost && (since >= leaderless && known || since >= unexplained) {
			s.lost, s.leader = true, ""
			tell(Change{Sentence: why, Bad: true, Event: event.Event{
				Kind: event.Quorum, Action: "lost",
				Attributes: map[string]string{"silent": overlay.Several(silentManagers(now))},
			}})
		}
		return
	}
	name := now.Facts.NodeName(now.Leader)
	if s.led = now.At; s.lost {
		s.lost = false
		tell(Change{
			Sentence: "the managers have a quorum again: networks, services and nodes can be changed",
			Event:    event.Event{Kind: event.Quorum, Action: "back"},
		})
	}
	if s.leader != now.Leader {
		s.leader = now.Leader
		tell(Change{Sentence: name + " leads the managers", Event: event.Event{
			Kind: event.Leader, Action: "changed", ID: string(now.Leader), Name: name,
		}})
	}
}

// silentManagers are the names of those that do not answer this node.
func silentManagers(now Look) (names []string) {
	for _, p := range now.Peers {
		if now.Facts.Nodes[p.Node].Role == overlay.Manager && p.State != "alive" {
			names = append(names, p.Name)
		}
	}
	slices.Sort(names)
	return names
}

// noQuorum says what is wrong with the managers as far as this node can know, what goes on, and
// what to do. known is false where it can't tell what is wrong.
func noQuorum(now Look) (sentence string, known bool) {
	all, silent := now.Facts.Managers(), silentManagers(now)
	var why, do string
	met := slices.ContainsFunc(now.Peers,
		func(p overlay.PeerStatus) bool { return p.State == "alive" })
	known = true
	switch {
	case len(now.Peers) > 0 && !met:
		why = "this node reaches no other node, and so no quorum of the managers"
		do = "look at its network with `heddle doctor`"
	case 2*len(silent) >= len(all):
		why = fmt.Sprintf("the managers have no quorum: of %d, these do not answer: %s", len(all),
			overlay.Several(silent))
		do = "start heddle there; where they are lost for good, type `heddle recover` on a manager that is left"
	default:
		known = false
		why = "no manager leads the others"
		do = "if that lasts, type `heddle doctor` on the managers"
	}
	return why + ". Workloads, their names and services go on, and so do attach and detach inside the leases; networks, services and nodes can't be changed. What to do: " + do, known
}

// health is what was told of a node, and what is seen of it since when.
type health struct {
	told, seen string
	since      time.Time
}

// brief is how long a node may seem not to answer until that is told: packets get lost.
const brief = time.Second

// liveness tells which nodes answer no more, and again.
func (s *Story) liveness(now Look, tell func(Change)) {
	next := map[overlay.NodeID]health{}
	for _, p := range now.Peers {
		n, member := now.Facts.Nodes[p.Node]
		if !member {
			continue
		}
		h := s.nodes[p.Node]
		if h.seen != p.State {
			h.seen, h.since = p.State, now.At
		}
		news := p.State != "unknown" && p.State != cmp.Or(h.told, "alive")
		if h.told == "dead" && p.State == "suspect" { // on its way back
			news = false
		}
		if news && now.At.Sub(h.since) >= brief {
			h.told = p.State
			tell(answers(n, p))
		}
		next[p.Node] = h
	}
	s.nodes = next
}

func answers(n overlay.Node, p overlay.PeerStatus) Change {
	c := Change{Event: Member(n, "")}
	switch p.State {
	case "suspect":
		c.Action = "suspected"
		c.Sentence = "node " + n.Name + " does not answer; others are asked for it"
	case "dead":
		c.Action, c.Bad = "dead", true
		c.Sentence = "node " + n.Name + " is dead: its workloads are left out of names and services while there are others. Look at heddle there; if it is gone for good, type `heddle node rm " + n.Name + "`"
	default:
		c.Action, c.Sentence = "returned", "node "+n.Name+" answers again"
	}
	return c
}
