package zone

import (
	"net/netip"
	"slices"
)

// withOwnAddrs adds the client's addresses to the answer for one of its own names, whatever its rank is. A
// member of a cluster may become healthy only once it has found itself among its peers.
func (c *Client) withOwnAddrs(z *Zone, name string, ips []netip.Addr) []netip.Addr {
	own := c.addrsIn(z)
	for r := range z.recordsNamed(name) {
		if r.Owner == c.table.self && overlap(r.IPs, own) {
			return including(ips, own)
		}
	}
	return ips
}

// including returns ips with the addresses of one more workload, unless it has them.
func including(ips, workload []netip.Addr) []netip.Addr {
	if overlap(ips, workload) {
		return ips
	}
	return slices.Concat(ips, workload)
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
