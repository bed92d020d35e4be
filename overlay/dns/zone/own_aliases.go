package zone

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay/services/health"
)

// withOwnAddrs adds the client's addresses to the answer for one of its own names, whatever its rank is. A
// member of a cluster may become healthy only once it has found itself among its peers.
func (c *Client) withOwnAddrs(z *Zone, name string, ips []netip.Addr) []netip.Addr {
	own := c.addrsIn(z)
	for r := range z.recordsNamed(name) {
		if r.Owner == c.table.self && overlap(r.IPs, own) {
			return c.includingSelf(z, name, ips)
		}
	}
	return ips
}

// includingSelf returns the addresses of one of the client's names with its own, unless it is a standby.
func (c *Client) includingSelf(z *Zone, name string, ips []netip.Addr) []netip.Addr {
	own := c.addrsIn(z)
	if overlap(ips, own) || c.isStandby(z, name) {
		return ips
	}
	return slices.Concat(ips, own)
}

// isStandby reports whether the client has not passed a strict health check, and shares an alias with a
// healthy workload. It would prefer its own address, and so never reach that one.
func (c *Client) isStandby(z *Zone, name string) bool {
	i := slices.IndexFunc(c.Endpoints, func(e Endpoint) bool { return e.Network == z.ID })
	if i < 0 || strings.EqualFold(name, c.Endpoints[i].Workload) {
		return false
	}

	e := &c.Endpoints[i]
	status := health.Parse(e.Health)
	awaitsResult := status.Engine == health.ContainerUnknown && health.ModeOf(e.Labels, z.Labels) == health.Strict
	return (status.Strict || awaitsResult) && z.HasHealthy(name)
}

// AwaitsAlias reports whether other workloads have a name that the client may have too. Docker reports a
// container's aliases only after its start.
func (c *Client) AwaitsAlias(name string) bool {
	if c.isReported() {
		return false
	}
	m := c.find(name)
	return m.known && !m.isService() && !overlap(m.ips, c.addrsIn(m.zone))
}

// MayBeStandby reports whether the answer for a name depends on labels that Docker has yet to report.
func (c Container) MayBeStandby(name string) bool {
	if c.HasLabels() || !c.AwaitsAlias(name) {
		return false
	}
	m := c.find(name)
	hasAlias := slices.ContainsFunc(c.Resolver.Addrs(name), func(ip netip.Addr) bool { return c.ownAddrNear(ip) == ip })
	return hasAlias && m.zone.HasHealthy(m.name)
}

// HasLabels reports false while a starting container has only the name that Docker's driver gave it.
func (c *Client) HasLabels() bool {
	return !slices.ContainsFunc(c.Endpoints, func(e Endpoint) bool {
		id, isProvisional := strings.CutPrefix(e.Workload, "docker-")
		return isProvisional && containerID.MatchString(id) && health.Parse(e.Health).Engine == health.ContainerUnknown
	})
}
