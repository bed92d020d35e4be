package zone

import (
	"net/netip"
	"slices"
)

// DNSReport is a container engine's pending report of an endpoint's DNS servers.
type DNSReport interface {
	// Await blocks until the report arrives or is overdue.
	Await() (servers []netip.Addr, arrived bool)
}

// OwnServers returns the servers that replace the host's resolvers for the client, waiting for any
// pending report. It omits heddle's own addresses and the client's, which would cause a loop.
func (c *Client) OwnServers() (all []netip.Addr) {
	for _, e := range c.Endpoints {
		servers := e.DNSServers
		if e.DNSReport != nil {
			if reported, arrived := e.DNSReport.Await(); arrived {
				servers = reported
			}
		}

		for _, ip := range servers {
			isSelf := slices.ContainsFunc(c.Endpoints, func(e Endpoint) bool { return slices.Contains(e.IPs, ip) })
			if !isSelf && !c.isHeddleServer(ip) && !slices.Contains(all, ip) {
				all = append(all, ip)
			}
		}
	}
	return all
}

func (c *Client) isHeddleServer(ip netip.Addr) bool {
	return ip == Loopback || slices.ContainsFunc(c.zones, func(z *Zone) bool {
		subnet, _ := z.SubnetOf(ip)
		return subnet.Gateway == ip && !z.IsOnHostSegment()
	})
}
