// Package state implements the state machine that the managers replicate with Raft: nodes,
// networks, leases, services, removals, tokens and keys.
//
// It is deterministic: the same commands at the same indexes produce the same state, signatures and
// snapshot on every manager. It uses no clock, randomness or I/O; time, IDs and keys arrive inside
// the commands. In normal operation only [State.Apply] and [State.Restore] change it. Commands are
// authorized before they are proposed.
//
// The error messages of commands are replicated state too. They are stored in snapshots and hashed
// into the first history digest, so rewording one can give managers of different versions different
// digests for the same log.
package state
