package pki

import (
	"slices"
	"time"
)

// ClockSkew reports whether this host's clock is skewed, and how far the other hosts are ahead of
// it. ahead holds the offset of each host that responded, and hosts is the number of hosts including
// this one. The clock is skewed if a majority agree with each other within the tolerance, but not
// with this host.
func ClockSkew(ahead []time.Duration, hosts int, tolerance time.Duration) (by time.Duration, skewed bool) {
	sorted := slices.Sorted(slices.Values(ahead))
	majority := hosts/2 + 1
	for i := 0; i+majority <= len(sorted); i++ {
		group := sorted[i : i+majority]
		spread := group[majority-1] - group[0]
		median := group[majority/2]
		if spread <= tolerance && median.Abs() > tolerance {
			return median, true
		}
	}
	return 0, false
}
