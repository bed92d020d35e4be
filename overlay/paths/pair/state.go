package pair

import (
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// State is everything that a node has found out about its path to one peer. The zero value assumes
// that the path works. Before each Step, the caller refreshes the records in Pair, and Facts.
type State struct {
	Pair
	Facts

	watch     *watch  // nil while the route is assumed
	tunnel    *tunnel // nil unless WireGuard's endpoints are found by probing
	diverting diverting

	now     time.Time // of the current step
	actions []Action  // of the current step
}

// Facts is what gossip knows about a peer.
type Facts struct {
	HasRecord bool // if not, Pair.Peer has only the addresses from the cluster state
	IsMember  bool // some node reaches it
	Removed   bool
}

// Event is an input of Step.
type Event interface{ apply(*State) }

// Action is an output of Step. The caller publishes the new route before it performs any.
type Action interface{ isAction() }

// action marks the types that are actions.
type action struct{}

func (action) isAction() {}

// request is an action with a result. The caller must pass that to Step exactly once, as a Reply.
type request[T any] struct {
	action
	then func(T)
}

// then returns a request that continues with next.
func then[T any](next func(T)) request[T] { return request[T]{then: next} }

// Reply returns the event that reports the result of the action.
func (r request[T]) Reply(result T) Event { return reply(func() { r.then(result) }) }

type reply func()

func (r reply) apply(*State) { r() }

// Due reports that the Deadline has passed.
type Due struct{}

func (Due) apply(*State) {}

// Step applies an event and whatever has become due, and returns what the caller must do.
func (s *State) Step(now time.Time, e Event) []Action {
	s.now, s.actions = now, nil
	e.apply(s)
	if s.watch != nil {
		s.watch.advance()
	}
	s.advanceDiversion()

	if s.Removed {
		s.Route, s.Diversion, s.Hint = Route{}, Diversion{}, ""
	}
	return s.actions
}

func (s *State) do(a Action) { s.actions = append(s.actions, a) }

// Deadline returns when the state needs a step even if nothing happens, or the zero value.
func (s *State) Deadline() (at time.Time) {
	if s.watch != nil {
		at = s.watch.deadline()
	}
	return Earliest(at, s.diversionDeadline())
}

// IsIdle reports whether the state can be forgotten.
func (s *State) IsIdle() bool {
	hasChoices := s.Route != Route{} || s.Hint != "" || s.IsDiverted()
	return !hasChoices && s.watch == nil && s.tunnel == nil && !s.diverting.silent && !s.diverting.asking
}

// Earliest returns the earlier of two deadlines. A zero one never passes.
func Earliest(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

func (s *State) hasPassed(deadline time.Time) bool {
	return !deadline.IsZero() && !s.now.Before(deadline)
}

// Way is how a route probe travels. Its acknowledgement returns the same way, whatever the routes of
// the two nodes are. The values are part of the protocol.
type Way string

const (
	ByRoute  Way = ""       // like any other packet
	ByDirect Way = "direct" // to the peer's address
	ByDetour Way = "detour" // inside WireGuard, or through a relay
	ByMember Way = "member" // a third node passes it on
	// ByChosen is ByMember, and asks the receiver to use that node as a relay for the sender.
	ByChosen Way = "chosen"
	// ByDiversion is ByChosen for WireGuard alone. Without a third node, the receiver is the relay.
	ByDiversion Way = "diversion"
)

// Ask sends route probes. Its result is whether the peer has acknowledged one.
type Ask struct {
	request[bool]
	Way     Way
	Through overlay.NodeID
}

func (s *State) ask(way Way, through overlay.NodeID, next func(replied bool)) {
	s.do(Ask{request: then(next), Way: way, Through: through})
}

// FindRelay looks for the best relay that both nodes reach. Its result is empty if there is none.
type FindRelay struct {
	request[overlay.NodeID]
	Skip   []overlay.NodeID
	OrPeer bool // the peer itself is the last resort
}

// Asked reports a route probe from the peer.
type Asked struct {
	Way Way
	// Relay is the member through which the probe was acknowledged, or this node if it needed none. It
	// is empty if the probe could not be acknowledged.
	Relay overlay.NodeID
}

func (e Asked) apply(s *State) {
	if e.Way == ByDiversion {
		s.acceptDiversion(e.Relay)
		return
	}

	hasNewRelay := e.Way == ByChosen && e.Relay != "" && e.Relay != s.PeerRelay
	if hasNewRelay {
		s.PeerRelay = e.Relay
	}
	if contradicts := (e.Way == ByDirect) != s.IsDirect(); contradicts || hasNewRelay {
		News.apply(s)
	}
}

// Moved reports that the proven addresses are no longer the peer's.
type Moved struct{}

func (Moved) apply(s *State) { s.Route = s.AfterMove() }

// Review reports that the addresses or the version of either node have changed.
type Review struct{}

func (Review) apply(s *State) {
	if s.watch != nil || s.Route != (Route{}) || s.NeedsProbe() {
		News.apply(s)
	}
}

// Hinted reports where the user has said that the peer's control port is, as HOST:PORT.
type Hinted string

func (e Hinted) apply(s *State) {
	if s.Hint != string(e) {
		s.Hint = string(e)
		Review{}.apply(s)
	}
}
