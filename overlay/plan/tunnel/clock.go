package tunnel

import (
	"slices"
	"time"
)

// A WireGuard initiation has the sender's wall time, and a peer ignores one that is not later than the
// last from the same key. So a node whose clock goes back needs new keys (decision 123).

// MaxSetback is how far a clock may go back without harm, because WireGuard repeats an initiation that soon.
const MaxSetback = 5 * time.Second

// AreFromFuture reports whether the keys were made or used at a later wall time than now.
func (k Keys) AreFromFuture(now time.Time) bool {
	return slices.ContainsFunc([]time.Time{k.Created[0], k.Created[1], k.Used}, now.Round(0).Add(MaxSetback).Before)
}

// Rewind replaces the idle device's key, and begins the rotation of the other. An ordinary rotation would
// first need handshakes with the idle device's old key.
func (k Keys) Rewind(now time.Time, generate func() [32]byte) Keys {
	busy, idle := 0, 1
	if k.Leaving[0] {
		busy, idle = 1, 0
	}

	next := New(now, generate)
	next.RenewBefore = next.Created[idle].Add(-1)
	next.Private[busy], next.Created[busy], next.Leaving[busy] = k.Private[busy], next.RenewBefore, true
	return next
}
