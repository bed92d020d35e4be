package gossip

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// If only the path between two nodes fails, memberlist reaches each through a third node and never
// declares it dead. Each of the two therefore checks the path itself and suspends the other.

// pathProbes is the number of consecutive probes, of one to two seconds each, that must fail.
const pathProbes = 3

// noPathError is a connection attempt to which the other host did not respond. Its kernel completes
// or refuses a TCP handshake even if the daemon is overloaded or restarting.
type noPathError struct{ error }

func (e noPathError) Unwrap() error { return e.error }

// classifyConnect returns the error of a failed TCP handshake, as a noPathError if it is one.
func classifyConnect(err error) error {
	if errors.Is(err, syscall.ECONNREFUSED) {
		return err
	}
	return noPathError{err}
}

func isNoPath(err error) bool {
	_, ok := errors.AsType[noPathError](err)
	return ok
}

// hasNoPath reports whether a node's host responds neither over UDP nor over TCP.
func (n *Node) hasNoPath(ctx context.Context, id overlay.NodeID) bool {
	if _, ok := n.pushes.request(ctx, id, n.emptyFrame()); ok {
		return false
	}
	return isNoPath(n.probe(ctx, id)) && ctx.Err() == nil
}

// checkPath starts probing a member that memberlist could not reach directly, and suspends it if all
// probes fail.
func (l *liveness) checkPath(id overlay.NodeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.checkingPath[id] || l.suspicions[id] != nil {
		return
	}

	l.checkingPath[id] = true
	l.life.begin(func() {
		begun := time.Now()
		failed := 0
		for failed < pathProbes && !l.isDead(id) && l.noPath(l.life, id) {
			failed++
		}
		if l.endPathCheck(id, begun, failed == pathProbes) {
			l.onSuspended(id)
		}
	})
}

// endPathCheck suspends a node whose probes have all failed, and reports whether it did. Some other
// node must have responded meanwhile, or else this node may be the one that is overloaded.
func (l *liveness) endPathCheck(id overlay.NodeID, begun time.Time, failed bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.checkingPath, id)

	unreachable := failed && l.pings[id].missed
	othersResponded := l.lastPing.After(begun)
	if !unreachable || !othersResponded || !l.members[id] {
		return false
	}

	s := l.suspect(id)
	if s == nil {
		return false
	}
	l.setSuspended(s, time.Now())
	return true
}

// Down is like Suspended, but omits the nodes that only this node cannot reach.
func (l *liveness) Down() map[overlay.NodeID]time.Time {
	down := l.Suspended()
	for id := range down {
		if l.IsMember(id) {
			delete(down, id)
		}
	}
	return down
}
