package gossip

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	baseProbeInterval = time.Second // between probes of a node that memberlist reports dead
	probeTimeout      = time.Second // for one probe
	maxProbes         = 16          // concurrent probes
)

// liveness decides which nodes are suspended. memberlist is only a hint, because any member can
// report any node as dead. A node that it reports dead is suspended only if it also fails this
// node's own probe, and only until it responds. See also checkPath.
type liveness struct {
	nodes     *directory
	revisions *revisions
	life      *lifetime
	probe     func(context.Context, overlay.NodeID) error // authenticated reachability check
	noPath    func(context.Context, overlay.NodeID) bool  // see Node.hasNoPath
	suspended func(overlay.NodeID)                        // called when a node is suspended
	missed    func(overlay.NodeID)                        // called when memberlist fails to reach a node
	slots     chan struct{}                               // limits concurrent probes
	version   atomic.Uint64                               // counts changes that may affect a peer's state

	mu         sync.Mutex
	members    map[overlay.NodeID]bool // alive according to memberlist
	dead       map[overlay.NodeID]bool // according to memberlist
	suspicions map[overlay.NodeID]*suspicion
	pings      map[overlay.NodeID]ping
	lastPing   time.Time               // when any node last answered a memberlist ping
	checking   map[overlay.NodeID]bool // checkPath is running
}

// suspicion is the state of a node that memberlist has reported dead, or to which there is no path.
type suspicion struct {
	end       context.CancelFunc // stops its probes
	answered  time.Time          // last authenticated response
	suspended time.Time          // when it was suspended; zero if it is not
}

// isSuspended reports whether the node is suspended. It is safe to call on a nil suspicion.
func (d *suspicion) isSuspended() bool { return d != nil && !d.suspended.IsZero() }

// ping is the last memberlist ping that a node answered.
type ping struct {
	at     time.Time
	rtt    time.Duration
	missed bool // a later attempt failed
}

func newLiveness(nodes *directory, revisions *revisions, life *lifetime) *liveness {
	return &liveness{
		nodes: nodes, revisions: revisions, life: life,
		slots:      make(chan struct{}, maxProbes),
		members:    map[overlay.NodeID]bool{},
		dead:       map[overlay.NodeID]bool{},
		suspicions: map[overlay.NodeID]*suspicion{},
		pings:      map[overlay.NodeID]ping{},
		checking:   map[overlay.NodeID]bool{},
	}
}

// Suspended returns the nodes that fail this node's probes, with the time of their suspension. Their
// names and addresses are used only if there are no others, but their records are kept. Changed
// signals when the result changes.
func (l *liveness) Suspended() map[overlay.NodeID]time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := map[overlay.NodeID]time.Time{}
	for id, d := range l.suspicions {
		if d.isSuspended() {
			out[id] = d.suspended
		}
	}
	return out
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
func (l *liveness) setMember(id overlay.NodeID, is bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if is {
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
	d := &suspicion{end: cancel}
	if !l.life.begin(func() { l.probeSuspect(ctx, id, d) }) {
		cancel()
		return nil
	}
	l.suspicions[id] = d
	return d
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
}

// clearSuspicion stops probing a node that is alive or removed. The caller must hold mu.
func (l *liveness) clearSuspicion(id overlay.NodeID) {
	delete(l.dead, id)
	l.version.Add(1)
	d := l.suspicions[id]
	if d == nil {
		return
	}
	d.end()
	delete(l.suspicions, id)
	if d.isSuspended() {
		l.revisions.markChanged()
	}
}

// probeSuspect probes a node until its suspicion is cleared.
func (l *liveness) probeSuspect(ctx context.Context, id overlay.NodeID, d *suspicion) {
	for {
		// The backlog pings a suspended node. After a partition of a large cluster, probing each one
		// as well would overload the nodes on both sides.
		if !l.nodes.IsLarge() || !l.isSuspended(id) {
			l.probeOnce(ctx, id, d)
		}
		every := l.probeInterval()
		retry := time.NewTimer(every/2 + rand.N(every))
		select {
		case <-retry.C:
		case <-ctx.Done():
			retry.Stop()
			return
		}
	}
}

// probeInterval returns the mean time between probes of one node. In a large cluster, it limits all
// probes together to four a second.
func (l *liveness) probeInterval() time.Duration {
	if !l.nodes.IsLarge() {
		return baseProbeInterval
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return max(baseProbeInterval, time.Duration(len(l.suspicions))*baseProbeInterval/4)
}

// probeOnce probes a node, and suspends or resumes it accordingly.
func (l *liveness) probeOnce(ctx context.Context, id overlay.NodeID, d *suspicion) {
	select {
	case l.slots <- struct{}{}:
	case <-ctx.Done():
		return
	}
	begun := time.Now()
	err := l.probe(ctx, id)
	<-l.slots
	switch {
	case ctx.Err() != nil:
	case err == nil:
		l.markAnswered(id)
	case l.suspend(id, d, begun):
		l.suspended(id)
	}
}

// suspend suspends a node after a failed probe, unless it has responded since the probe began. It
// reports whether the node is newly suspended.
func (l *liveness) suspend(id overlay.NodeID, d *suspicion, begun time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.suspicions[id] != d || d.isSuspended() || !d.answered.Before(begun) {
		return false
	}
	d.suspended = time.Now()
	l.version.Add(1)
	l.revisions.markChanged()
	return true
}

// markAnswered records an authenticated response from a node.
func (l *liveness) markAnswered(id overlay.NodeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	d := l.suspicions[id]
	if d == nil {
		return
	}
	if d.answered.IsZero() {
		l.version.Add(1)
	}
	d.answered = time.Now()
	if !l.dead[id] {
		l.clearSuspicion(id)
	} else if d.isSuspended() {
		d.suspended = time.Time{}
		l.version.Add(1)
		l.revisions.markChanged()
	}
}

// notePing records that a node has answered a memberlist ping.
func (l *liveness) notePing(id overlay.NodeID, rtt time.Duration) {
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
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.pings[id]
	if p.missed != missed {
		l.version.Add(1)
	}
	p.missed = missed
	l.pings[id] = p
}

// describe fills in the reachability fields of p.
func (l *liveness) describe(p *overlay.PeerStatus) {
	l.mu.Lock()
	defer l.mu.Unlock()
	last, member := l.pings[p.Node], l.members[p.Node]
	p.LastProbe, p.RTT = last.at, last.rtt
	if d := l.suspicions[p.Node]; d != nil {
		p.Suspended = d.suspended
	}
	switch {
	case member && (last.missed || !p.Suspended.IsZero()):
		p.State = "suspect"
	case member:
		p.State = "alive"
	case l.dead[p.Node] && p.Suspended.IsZero() && l.nodes.IsLarge():
		// A refutation can take longer to spread than memberlist waits for it.
		p.State = "alive"
		if d := l.suspicions[p.Node]; d == nil || d.answered.IsZero() {
			p.State = "suspect"
		}
	case l.dead[p.Node]:
		p.State = "dead"
	default:
		p.State = "unknown"
	}
}
