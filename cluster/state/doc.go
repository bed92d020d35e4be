// Package state implements the state machine that the managers replicate with Raft: nodes,
// networks, leases, services, removals, tokens and keys.
//
// It is deterministic: the same commands at the same indexes produce the same state, signatures and
// snapshot on every manager. It uses no clock, randomness or I/O; time, IDs and keys arrive inside
// the commands. In normal operation only [State.Apply] and [State.Restore] change it. Commands are
// authorized before they are proposed.
//
// # Error messages are replicated state
//
// The state keeps the errors of the last 4096 requests, and the first history digest covers the
// whole snapshot at the entry that raises the feature level to 7 or more. Every build must compute
// the same digest from that log, so below level 7 an error must be recorded with its original kind
// and text. That includes errors from the packages overlay and overlay/ipam. To reword such an error,
// list its original format in internal/legacytext. The original text is recorded until level 10,
// so that snapshots equal those of older builds. TestFirstDigestIsStable pins the result.
//
// Two kinds of error need no entry there. One is an error that managers have always ruled out before
// proposing, with a check that does not depend on the state; a check that does can be overtaken by
// a concurrent command. The other is an error of a command or field from level 7 on, because later
// digests cover only the changed rows. A recovery also hashes the whole snapshot, but only one
// manager computes that digest, and the others receive it in a snapshot.
package state
