package zone

import (
	"net/netip"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// Candidate returns the facts that determine the rank of a workload in z, apart from any service.
func (c *Client) Candidate(z *Zone, r *overlay.Record) services.Candidate {
	return services.Candidate{
		Health:      health.Parse(r.Health),
		Unreachable: c.table.suspended[r.Owner] || z.unreached[r.Owner],
		DataPath:    z.impaired[r.Owner].State,
		Drained:     c.table.excluded[r.Owner],
		CutOff:      z.destinations.CutsOff(r, overlay.ServiceSpec{}),
	}
}

// nameRank returns the rank of a workload among those that share a name or alias. Checks that select a
// service's backends do not count, because a database's standbys still need their names.
func (c *Client) nameRank(z *Zone, r *overlay.Record) services.Rank {
	candidate := c.Candidate(z, r)
	candidate.Health = health.Status{Engine: candidate.Health.Engine, Drained: candidate.Health.Drained}
	if candidate.Health.Engine == health.ContainerUnknown {
		candidate.Health.Engine = health.ContainerStarting
	}
	return candidate.Rank()
}

// answer collects the addresses of the workloads with the best rank. A name thus never loses its last
// address, which the members of a cluster need to find each other before any of them is healthy.
type answer struct {
	ips  []netip.Addr
	rank services.Rank
}

func (a *answer) add(r services.Rank, ips []netip.Addr) {
	if len(a.ips) == 0 || r < a.rank {
		a.ips, a.rank = nil, r
	}
	if r == a.rank {
		a.ips = append(a.ips, ips...)
	}
}

// HasHealthy reports whether a name belongs to a workload that its engine finds no fault with, and that is
// neither drained nor out of reach.
func (z *Zone) HasHealthy(name string) bool {
	for r := range z.recordsNamed(strings.ToLower(name)) {
		if status := health.Parse(r.Health); status.Engine == "" && !status.Drained && !z.unreached[r.Owner] {
			return true
		}
	}
	return false
}
