package zone

import (
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// rank orders the workloads that share a name, best first.
type rank int

const (
	rankReady     rank = iota
	rankSuspended      // its node does not respond, but it may well be running
	rankNotReady       // its engine reports that it is starting or unhealthy
	rankStopping       // its engine has told it to stop
	rankDrained        // its node is drained
)

// engineRank returns the rank that follows from a workload's health. heddle's own checks do not count.
func engineRank(state, detail string) rank {
	switch {
	case !health.IsFromEngine(detail):
		return rankReady
	case state == overlay.HealthLeaving:
		return rankStopping
	}
	return rankNotReady
}

// answer collects the addresses of the workloads with the best rank. A name thus never loses its last
// address, which the members of a cluster need to find each other before any of them is healthy.
type answer struct {
	ips  []netip.Addr
	rank rank
}

func (a *answer) add(r rank, ips []netip.Addr) {
	if len(a.ips) == 0 || r < a.rank {
		a.ips, a.rank = nil, r
	}
	if r == a.rank {
		a.ips = append(a.ips, ips...)
	}
}
