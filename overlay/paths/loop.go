package paths

import (
	"cmp"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/paths/punch"
)

// maxChecks is the number of routes that are checked concurrently.
const maxChecks = 64

// loop is the state that only the loop's goroutine uses.
type loop struct {
	*Paths

	states  map[overlay.NodeID]*pair.State // without the idle ones
	due     time.Time                      // no state has an earlier deadline
	watched int                            // states whose route is checked

	freeTurns int
	queue     []turn

	hasCluster     bool
	standingRelays []overlay.NodeID // for NATed nodes

	tunnels   map[overlay.NodeID]*pair.State // the states that have one
	discovery [2]*punch.Discovery            // nil unless this node is NATed and has tunnels
	nextTick  time.Time
	ticks     int

	nextEcho time.Time // when the prober is due

	// These wait for flush.
	newDataPaths   overlay.DataPaths
	actions        []peerAction
	moved          []overlay.NodeID // peers whose connections lead to an old address
	routesChanged  bool
	tunnelsChanged bool
}

type peerAction struct {
	peer   overlay.NodeID
	action pair.Action
}

// turn is a peer whose route is waiting to be checked.
type turn struct {
	peer overlay.NodeID
	pair.AwaitTurn
}

func (l *loop) run() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-l.life.Done():
			return
		case <-l.woken:
		case <-l.prober.wake:
			l.nextEcho = time.Now()
		case <-timer.C:
		}

		l.mu.Lock()
		inputs := l.inbox
		l.inbox = nil
		l.mu.Unlock()
		for _, input := range inputs {
			input(l)
		}

		l.probeDataPaths(time.Now())
		l.stepDue(time.Now())
		l.tickTunnels(time.Now())
		l.flush()

		timer.Stop()
		if next := pair.Earliest(l.due, pair.Earliest(l.nextTick, l.nextEcho)); !next.IsZero() {
			timer.Reset(time.Until(next))
		}
	}
}

func (l *loop) state(id overlay.NodeID) *pair.State {
	if l.states[id] == nil {
		l.states[id] = &pair.State{Pair: pair.Pair{Confined: l.cfg.Confined}}
	}
	return l.states[id]
}

// step passes an event to a peer's state, and leaves the consequences to flush.
func (l *loop) step(id overlay.NodeID, e pair.Event) {
	if id == l.cfg.Self {
		return
	}
	s := l.state(id)
	s.Self, _ = l.gossip.Published(l.cfg.Self)
	s.Peer, s.HasRecord = l.gossip.Published(id)
	s.IsMember, s.Removed = l.gossip.IsMember(id), l.gossip.Removed(id)

	route, hint, diversion := s.Route, s.Hint, s.Diversion
	if s.IsWatched() {
		l.watched--
	}
	for _, action := range s.Step(time.Now(), e) {
		l.actions = append(l.actions, peerAction{peer: id, action: action})
	}
	if s.IsWatched() {
		l.watched++
	}

	l.due = pair.Earliest(l.due, s.Deadline())
	l.routesChanged = l.routesChanged || s.Route != route || s.Hint != hint || s.Diversion != diversion
	l.trackTunnel(id, s)
	if s.Addr != route.Addr || s.ControlPort != route.ControlPort || s.Unreached != route.Unreached {
		l.moved = append(l.moved, id)
	}
	if s.Addr != route.Addr || s.Spare != route.Spare {
		l.claimAddresses(s)
	}
	if s.IsIdle() {
		delete(l.states, id)
	}
}

// claimAddresses takes a peer's addresses from any other that had proven them, because clouds reuse the
// addresses of deleted instances.
func (l *loop) claimAddresses(s *pair.State) {
	isTaken := func(a netip.Addr) bool { return a.IsValid() && (a == s.Addr || a == s.Spare) }
	for id, other := range l.states {
		samePort := other.Peer.Gossip.Port() == s.Peer.Gossip.Port()
		if other != s && samePort && (isTaken(other.Addr) || isTaken(other.Spare)) {
			l.step(id, pair.Moved{})
		}
	}
}

func (l *loop) stepDue(now time.Time) {
	if l.due.IsZero() || now.Before(l.due) {
		return
	}

	l.due = time.Time{}
	for id, s := range l.states {
		if due := s.Deadline(); due.IsZero() || now.Before(due) {
			l.due = pair.Earliest(l.due, due)
		} else {
			l.step(id, pair.Due{})
		}
	}
}

// review has a route checked unless it can be assumed, which also depends on this node's record.
func (l *loop) review(id overlay.NodeID) {
	if _, knowsSelf := l.gossip.Published(l.cfg.Self); knowsSelf {
		l.step(id, pair.Review{})
	}
}

func (l *loop) reviewAll() {
	peers := l.gossip.Others()
	for id := range l.states {
		peers[id] = true
	}
	for id := range peers {
		l.review(id)
	}
}

// flush publishes the changes, and only then performs the actions that go with them.
func (l *loop) flush() {
	for {
		for ; l.freeTurns > 0 && len(l.queue) > 0; l.queue = l.queue[1:] {
			l.freeTurns--
			l.step(l.queue[0].peer, l.queue[0].Reply(l.watched))
		}
		l.publish()

		if len(l.actions) == 0 {
			return
		}
		for _, a := range l.actions {
			l.perform(a.peer, a.action)
		}
		l.actions = nil
	}
}

// perform carries out an action without blocking.
func (l *loop) perform(id overlay.NodeID, action pair.Action) {
	switch a := action.(type) {
	case pair.AwaitTurn:
		l.queue = append(l.queue, turn{peer: id, AwaitTurn: a})
	case pair.EndTurn:
		l.freeTurns++
	case pair.Rerouted:
		l.useNewRoute(id)
	case pair.Suspend:
		l.gossip.Suspend(id, a.Since)
	case pair.Transmit:
		l.Tunnels.Transmit(a.Packet)
	case pair.UseEndpoint:
		l.useEndpoint(id, a)
	case pair.PingInband:
		l.Tunnels.Ping(id)
	default:
		l.tasks.Go(func() {
			if reply := l.request(l.life, id, a); l.life.Err() == nil { // an interrupted probe proves nothing
				l.Observe(id, reply)
			}
		})
	}
}

func (p *Paths) useNewRoute(id overlay.NodeID) {
	route := p.Pair(id)
	p.cfg.Log.Info("changed the route to a node", "node", p.name(id), "direct", route.IsDirect(),
		"addr", overlay.DisplayAddr(route.GossipAddr()), "reason", route.Describe().Reason)
	if !p.gossip.IsMember(id) {
		p.gossip.Rejoin(id, route.GossipAddr())
	}
}

func (p *Paths) name(id overlay.NodeID) string { return cmp.Or(p.cfg.Nodes()[id].Name, id.Short()) }
