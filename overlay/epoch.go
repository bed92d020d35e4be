package overlay

// A new epoch starts when a manager forces a single-manager cluster after quorum loss. The upper
// half of a revision is its epoch. Every cluster state, certificate and lease therefore carries its
// epoch, and anything from a later epoch compares as newer, even in versions that predate epochs.

const epochBits = 32

// EpochOf returns the epoch of a revision. A new cluster starts in epoch 1.
func EpochOf(revision uint64) uint64 { return 1 + revision>>epochBits }

// NextEpoch returns the first revision of the epoch that follows the revision's.
func NextEpoch(revision uint64) uint64 { return EpochOf(revision) << epochBits }
