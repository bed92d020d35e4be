package zone

import (
	"net/netip"
	"slices"
)

// PodmanServers returns every address that Podman may list as a name server of a container that is also
// on one of its bridges. It returns nil for any other client.
func (c *Client) PodmanServers(hostAddrs func() []netip.Prefix) (servers []netip.Addr) {
	if !c.IsPodman() {
		return nil
	}
	for _, own := range c.Endpoints[0].bridgeAddrs() {
		for _, host := range hostAddrs() {
			if host.Masked() == own.Masked() {
				servers = append(servers, host.Addr())
			}
		}
	}
	if len(servers) == 0 {
		return nil
	}

	for _, z := range c.zones {
		for _, s := range z.Subnets {
			if !z.IsOnHostSegment() {
				servers = append(servers, s.Gateway)
			}
		}
	}
	slices.SortFunc(servers, netip.Addr.Compare)
	return slices.Compact(servers)
}

// bridgeAddrs returns the workload's addresses on interfaces that are not heddle's.
func (e *Endpoint) bridgeAddrs() (all []netip.Prefix) {
	for _, i := range e.Observed.Kernel.Interfaces {
		if !i.Heddle {
			all = append(all, i.Prefixes...)
		}
	}
	return all
}
