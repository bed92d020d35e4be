package pki

import (
	"slices"
	"time"
)

// ClockSkew reports whether this host's clock is skewed, and how far the other hosts are ahead of
// it. ahead holds the offset of each host that responded, and all is the number of hosts including
// this one. The clock is skewed if a majority agree with each other within the tolerance, but not
// with this host.
func ClockSkew(ahead []time.Duration, all int, within time.Duration) (by time.Duration, off bool) {
	sorted := slices.Sorted(slices.Values(ahead))
	need := all/2 + 1
	for i := 0; i+need <= len(sorted); i++ {
		middle := sorted[i+need/2]
		if sorted[i+need-1]-sorted[i] <= within && middle.Abs() > within {
			return middle, true
		}
	}
	return 0, false
}
