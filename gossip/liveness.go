package gossip

import (
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/internal/shortage"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths"
)

const (
	baseProbeInterval = time.Second // between probes of a node that memberlist reports dead
	probeTimeout      = time.Second // for one probe
	maxProbes         = 16          // concurrent probes
)

// liveness decides which nodes are suspended. memberlist is only a hint, because any member can
// report any node as dead. A node that it reports dead is suspended only if it also fails this
// node's own probe, and only until it responds. See also suspendMember.
type liveness struct {
	nodes       *directory
	revisions   *revisions
	life        *lifetime
	probe       func(context.Context, overlay.NodeID) error // authenticated reachability check
	cannotProbe func() bool                                 // see Config.CannotProbe
	onSuspended func(overlay.NodeID)                        // called when a node is suspended
	onMissed    func(overlay.NodeID)                        // called when memberlist fails to reach a node
	probeSlots  chan struct{}                               // limits concurrent probes
	version     atomic.Uint64                               // counts changes that may affect a peer's state

	mu         sync.Mutex
	members    map[overlay.NodeID]bool // alive according to memberlist
	dead       map[overlay.NodeID]bool // according to memberlist
	suspicions map[overlay.NodeID]*suspicion
	pings      map[overlay.NodeID]ping
	lastPing   time.Time // when any node last answered a memberlist ping
}

// suspicion is the state of a node that memberlist has reported dead, or to which there is no path.
type suspicion struct {
	stopProbes  context.CancelFunc
	answeredAt  time.Time // last authenticated response
	suspendedAt time.Time // when it was suspended; zero if it is not
	gossips     bool      // it has acknowledged a packet since it was suspected or suspended
}

// isSuspended reports whether the node is suspended. It is safe to call on a nil suspicion.
func (s *suspicion) isSuspended() bool { return s != nil && !s.suspendedAt.IsZero() }

// ping is the last memberlist ping that a node answered.
type ping struct {
	at     time.Time
	rtt    time.Duration
	missed bool // a later attempt failed
}

func newLiveness(nodes *directory, revisions *revisions, life *lifetime) *liveness {
	return &liveness{
		nodes:       nodes,
		revisions:   revisions,
		life:        life,
		cannotProbe: func() bool { return false },
		probeSlots:  make(chan struct{}, maxProbes),
		members:     map[overlay.NodeID]bool{},
		dead:        map[overlay.NodeID]bool{},
		suspicions:  map[overlay.NodeID]*suspicion{},
		pings:       map[overlay.NodeID]ping{},
	}
}

// Suspended returns the nodes that fail this node's probes, with the time of their suspension. Their
// names and addresses are used only if there are no others, but their records are kept. Changed
// signals when the result changes.
func (l *liveness) Suspended() map[overlay.NodeID]time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	since := map[overlay.NodeID]time.Time{}
	for id, s := range l.suspicions {
		if s.isSuspended() {
			since[id] = s.suspendedAt
		}
	}
	return since
}

// isSuspended reports whether a node is suspended.
func (l *liveness) isSuspended(id overlay.NodeID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.suspicions[id].isSuspended()
}

// isDead reports whether memberlist considers a node dead.
func (l *liveness) isDead(id overlay.NodeID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.dead[id]
}

// IsMember reports whether memberlist considers another node alive.
func (l *liveness) IsMember(id overlay.NodeID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.members[id]
}

// setMember records whether memberlist lists a node.
func (l *liveness) setMember(id overlay.NodeID, isMember bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if isMember {
		l.members[id] = true
	} else {
		delete(l.members, id)
	}
	l.version.Add(1)
}

// markDead records that memberlist considers a node dead, and starts probing it.
func (l *liveness) markDead(id overlay.NodeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dead[id] = true
	l.version.Add(1)
	l.suspect(id)
}

// suspect starts probing a node and returns the new suspicion, or nil if it has not created one. The
// caller must hold mu.
func (l *liveness) suspect(id overlay.NodeID) *suspicion {
	if l.nodes.isRemoved(id) || l.suspicions[id] != nil {
		return nil
	}

	ctx, cancel := context.WithCancel(l.life)
	s := &suspicion{stopProbes: cancel}
	if !l.life.begin(func() { l.probeSuspect(ctx, id, s) }) {
		cancel()
		return nil
	}
	l.suspicions[id] = s
	return s
}

// markAlive records that memberlist considers a node alive. A suspended node stays suspended until
// it responds.
func (l *liveness) markAlive(id overlay.NodeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.dead, id)
	l.version.Add(1)
	if !l.suspicions[id].isSuspended() {
		l.clearSuspicion(id)
	}
}

// forget drops a node that was removed from the cluster.
func (l *liveness) forget(id overlay.NodeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.clearSuspicion(id)
	delete(l.pings, id)
}

// clearSuspicion stops probing a node that is alive or removed. The caller must hold mu.
func (l *liveness) clearSuspicion(id overlay.NodeID) {
	delete(l.dead, id)
	l.version.Add(1)

	s := l.suspicions[id]
	if s == nil {
		return
	}
	s.stopProbes()
	delete(l.suspicions, id)
	if s.isSuspended() {
		l.revisions.markChanged()
	}
}

// probeSuspect probes a node until its suspicion is cleared.
func (l *liveness) probeSuspect(ctx context.Context, id overlay.NodeID, s *suspicion) {
	for {
		// The backlog pings a suspended node. After a partition, probing each one as well could
		// overload the nodes on both sides.
		if !l.isSuspended(id) {
			l.probeOnce(ctx, id, s)
		}

		interval := l.probeInterval()
		retry := time.NewTimer(interval/2 + rand.N(interval))
		select {
		case <-retry.C:
		case <-ctx.Done():
			retry.Stop()
			return
		}
	}
}

// probeInterval returns the mean time between probes of one node. It limits all probes together to
// maxProbes a second.
func (l *liveness) probeInterval() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return max(baseProbeInterval, time.Duration(len(l.suspicions))*baseProbeInterval/maxProbes)
}

// probeOnce probes a node, and suspends or resumes it accordingly.
func (l *liveness) probeOnce(ctx context.Context, id overlay.NodeID, s *suspicion) {
	select {
	case l.probeSlots <- struct{}{}:
	case <-ctx.Done():
		return
	}

	begun := time.Now()
	err := l.probe(ctx, id)
	<-l.probeSlots

	if ctx.Err() != nil {
		return
	}
	if err == nil {
		l.markAnswered(id)
		return
	}
	if !shortage.Is(err) && !l.cannotProbe() && l.suspend(id, s, begun) {
		l.onSuspended(id)
	}
}

// suspend suspends a node after a failed probe, unless it has responded since the probe began. It
// reports whether the node is newly suspended.
func (l *liveness) suspend(id overlay.NodeID, s *suspicion, begun time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	respondedSince := !s.answeredAt.Before(begun)
	if l.suspicions[id] != s || s.isSuspended() || respondedSince {
		return false
	}
	l.setSuspended(s, time.Now())
	return true
}

// setSuspended suspends a node, or resumes it if at is zero. The caller must hold mu.
func (l *liveness) setSuspended(s *suspicion, at time.Time) {
	s.suspendedAt = at
	if s.isSuspended() {
		s.gossips = false
	}
	l.version.Add(1)
	l.revisions.markChanged()
}

// markAnswered records an authenticated response from a node.
func (l *liveness) markAnswered(id overlay.NodeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.suspicions[id]
	if s == nil {
		return
	}

	s.answeredAt = time.Now()
	if !l.dead[id] {
		l.clearSuspicion(id)
	} else if s.isSuspended() {
		l.setSuspended(s, time.Time{})
	}
}

// notePacketAck is markAnswered for the acknowledgement of a packet. Unlike a response on a stream, that
// shows that the node has the gossip key and that UDP passes.
func (l *liveness) notePacketAck(id overlay.NodeID) {
	l.markAnswered(id)

	l.mu.Lock()
	defer l.mu.Unlock()
	if s := l.suspicions[id]; s != nil && !s.gossips {
		s.gossips = true
		l.version.Add(1)
	}
}

// notePing records that a node has answered a memberlist ping.
func (l *liveness) notePing(id overlay.NodeID, rtt time.Duration) {
	if l.nodes.isRemoved(id) { // a ping that was in progress must not undo forget
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if l.pings[id].missed {
		l.version.Add(1)
	}
	l.lastPing = time.Now()
	l.pings[id] = ping{at: l.lastPing, rtt: rtt}
}

// noteMissed records whether the last attempt to reach a node failed.
func (l *liveness) noteMissed(id overlay.NodeID, missed bool) {
	if l.nodes.isRemoved(id) {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.pings[id]
	if p.missed != missed {
		l.version.Add(1)
	}
	p.missed = missed
	l.pings[id] = p
}

// noteMissedSince records a failed attempt to reach a node, and reports whether it did. It does not if
// the node has answered a ping since the attempt began.
func (l *liveness) noteMissedSince(id overlay.NodeID, begun time.Time) bool {
	l.mu.Lock()
	answered := l.pings[id].at.After(begun)
	l.mu.Unlock()

	if !answered {
		l.noteMissed(id, true)
	}
	return !answered
}

// describe fills in the reachability fields of status.
func (l *liveness) describe(status *overlay.PeerStatus) {
	l.mu.Lock()
	defer l.mu.Unlock()
	last := l.pings[status.Node]
	status.LastProbe, status.RTT = last.at, last.rtt
	s := l.suspicions[status.Node]
	if s != nil {
		status.Suspended = s.suspendedAt
	}

	member, dead := l.members[status.Node], l.dead[status.Node]
	suspended := !status.Suspended.IsZero()
	switch {
	case member && (last.missed || suspended):
		status.State = "suspect"
	case member:
		status.State = "alive"
	case dead && !suspended:
		// A refutation can take longer to spread than memberlist waits for it.
		status.State = "suspect"
		if s != nil && s.gossips {
			status.State = "alive"
		}
	case dead:
		status.State = "dead"
	default:
		status.State = "unknown"
	}
}

// pingIfSuspended checks a sign of life that any member could have forged. After a restart of all nodes,
// the backlog would take many seconds to reach each suspended one.
func (n *Node) pingIfSuspended(id overlay.NodeID) {
	if n.isSuspended(id) {
		n.life.begin(func() { n.pushes.ping([]overlay.NodeID{id}) }) // the caller may hold memberlist's lock
	}
}

// probe returns nil if the node acknowledges a packet, whose ID only it can know, or else responds on a
// stream. The packet gets a head start, because every node probes at once, and their handshakes would
// finish off a node that is only overloaded.
func (n *Node) probe(ctx context.Context, id overlay.NodeID) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	replied := make(chan bool, 1)
	go func() {
		_, ok := n.pushes.request(ctx, id, n.emptyFrame())
		replied <- ok
		if ok {
			cancel()
		}
	}()

	sleep(ctx, n.paced(pingPace)+n.trips.To(id)+n.patience())
	err := ctx.Err()
	if err == nil {
		err = n.probeStream(ctx, id)
	}

	cancel()
	if <-replied {
		return nil
	}
	return err
}

// probeStream returns nil if the node accepts a stream, which authenticates it, and responds on it.
func (n *Node) probeStream(ctx context.Context, id overlay.NodeID) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout+(paths.DialTrips+1)*n.trips.To(id))
	defer cancel()
	return n.withStream(ctx, id, probeTimeout, func(conn net.Conn) error {
		_, err := sendAndReceive(conn, frame{Kind: kindNodes, From: n.Self})
		return err
	})
}
