package tunnel

import (
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// A WireGuard initiation has the sender's wall time, and a peer ignores one that is not later than the
// last from the same key. So a node whose clock goes back needs new keys (decision 123).

// MaxSetback is how far a clock may go back without harm, because WireGuard repeats an initiation that soon.
const MaxSetback = 5 * time.Second

// keepLimit is how long a Rewind keeps the old key for peers that cannot learn the new one.
const keepLimit = time.Hour

// AreFromFuture reports whether the keys were made or used at a later wall time than now.
func (k Keys) AreFromFuture(now time.Time) bool {
	return slices.ContainsFunc([]time.Time{k.Created[0], k.Created[1], k.Used}, now.Round(0).Add(MaxSetback).Before)
}

// Rewind replaces the idle device's key, and begins the rotation of the other. An ordinary rotation would
// first need handshakes with the idle device's old key.
func (k Keys) Rewind(now time.Time, generate func() [32]byte) Keys {
	isUnfinished := !k.KeepUntil.IsZero() // the old key is then kept again, and its successor is replaced
	busy, idle := 0, 1
	if k.Leaving[0] && !isUnfinished {
		busy, idle = 1, 0
	}

	next := New(now, generate)
	next.RenewBefore = next.Created[idle].Add(-1)
	next.Private[busy], next.Created[busy], next.Leaving[busy] = k.Private[busy], next.RenewBefore, true
	if interruptsRotation := k.Leaving != [2]bool{} && !isUnfinished; interruptsRotation {
		return next // that rotation would not have kept an old key either
	}

	next.KeepUntil = now.Round(0).Add(keepLimit)
	if isUnfinished && k.KeepUntil.Before(next.KeepUntil) {
		next.KeepUntil = k.KeepUntil
	}
	return next
}

// WaitsForPeer reports whether the rotation that Rewind began must pause, because a peer whose daemon is
// down still has a session with the old key. The other peers use the new key meanwhile. After a real
// setback, that session ends, and so does the pause.
func (k Keys) WaitsForPeer(now time.Time, sessions map[overlay.NodeID]Session, isUp func(overlay.NodeID) bool) bool {
	if !now.Before(k.KeepUntil) {
		return false
	}
	for id, s := range sessions {
		if s.Routed && s.Device == 0 && s.Alive[0] && !isUp(id) {
			return true
		}
	}
	return false
}
