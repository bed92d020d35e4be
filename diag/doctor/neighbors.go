//go:build linux

package doctor

import (
	"fmt"

	"github.com/heddle-net/heddle/diag/capacity"
	"github.com/heddle-net/heddle/overlay"
)

func neighbors(k Kernel) (out findings) {
	for _, n := range k.Neighbors {
		name := "neighbours IPv4"
		if n.IPv6 {
			name = "neighbours IPv6"
		}

		isNearlyFull := n.InUse*10 >= n.Limit*9
		switch {
		case isNearlyFull:
			out.add(name, overlay.Problem, raiseLimitCommand(n),
				"%d of %d entries in use across all namespaces: workloads lose connectivity when the table is full",
				n.InUse, n.Limit)
		case n.InUse+n.Potential > n.Limit:
			out.add(name, overlay.Warning, raiseLimitCommand(n),
				"%d entries in use, and up to %d more if local workloads contact all their peers: that exceeds the limit of %d, which all namespaces share",
				n.InUse, n.Potential, n.Limit)
		default:
			out.add(name, overlay.Good, "", "%d of %d entries in use; local workloads can add up to %d",
				n.InUse, n.Limit, n.Potential)
		}
	}
	return out
}

// raiseLimitCommand returns the command that makes room for twice the worst case.
func raiseLimitCommand(n capacity.Neighbors) string {
	limit := 1024 // the kernel's default
	for limit < 2*(n.InUse+n.Potential) {
		limit *= 2
	}
	return fmt.Sprintf("sysctl -w net.%s.neigh.default.gc_thresh3=%d net.%s.neigh.default.gc_thresh2=%d",
		n.Family(), limit, n.Family(), limit/2)
}
