package zone

import (
	"net/netip"
	"slices"
	"strings"
	"time"
)

// Start is the part of a container's start during which its queries may be held.
type Start interface {
	// Deadline returns when the hold ends at the latest. The clock starts when the first call's query was asked.
	Deadline(asked time.Time) time.Time
	// NextTable returns a channel that is closed once a new table is in use.
	NextTable() <-chan struct{}
}

// AwaitsPeers reports whether reachable peers may not know the client's names yet.
func (c *Client) AwaitsPeers() bool {
	for i := range c.Endpoints {
		if c.Endpoints[i].AwaitsPeers {
			return true
		}
	}
	return false
}

// IsUnannounced reports whether name is one of the client's own, and reachable peers may not know that yet.
func (c *Client) IsUnannounced(name string) bool {
	m := c.find(name)
	if !m.known || m.isPublic || m.isService() {
		return false
	}
	return slices.ContainsFunc(c.Endpoints, func(e Endpoint) bool {
		hasName := strings.EqualFold(e.Workload, m.name) || containsFold(e.Aliases, m.name)
		return e.AwaitsPeers && e.Network == m.zone.ID && hasName
	})
}

// MayBeUnannounced reports whether only the engine can tell if name is unannounced. A container may
// have its own name and its labels before it has its aliases.
func (c *Client) MayBeUnannounced(name string) bool {
	return c.AwaitsPeers() && !c.isReported() && !c.IsService(name)
}

// IsUnannouncedByEngine is like IsUnannounced, for the names that Docker has yet to report. Its resolver
// has them before the container runs.
func (c Container) IsUnannouncedByEngine(name string) bool {
	if !c.MayBeUnannounced(name) {
		return false
	}
	return slices.ContainsFunc(c.Resolver.Addrs(name), func(ip netip.Addr) bool {
		isAnnounced := func(e Endpoint) bool { return !e.AwaitsPeers && slices.Contains(e.IPs, ip) }
		return c.ownAddrNear(ip) == ip && !slices.ContainsFunc(c.Endpoints, isAnnounced)
	})
}
