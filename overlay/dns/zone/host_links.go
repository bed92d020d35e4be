package zone

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay/naming"
)

// HostLink is an interface of the host through which its resolver is to query heddle's names.
type HostLink struct {
	Interface string
	Name      string // the endpoint's fully qualified name, without the trailing dot
	Subnet    netip.Prefix
	Gateway   netip.Addr // the DNS server
	Domains   []string   // of the aliases of the network's services, sorted
}

// HostLinks returns a link for each endpoint that is attached with --dns.
func (t *Table) HostLinks() (links []HostLink) {
	for i := range t.local {
		e := &t.local[i]
		if e.HostDNSLink == "" || len(e.IPs) == 0 {
			continue
		}
		z := t.zones[e.Network]
		if z == nil {
			continue
		}

		if subnet, ok := z.SubnetOf(e.IPs[0]); ok {
			links = append(links, HostLink{
				Interface: e.HostDNSLink, Name: z.fqdn(e.Workload), Subnet: subnet.Prefix, Gateway: subnet.Gateway,
				Domains: z.aliasDomains,
			})
		}
	}
	return links
}

// RoutesHere reports whether the client is a host whose resolver is to send name to heddle, because it is
// in the domain of an alias.
func (c *Client) RoutesHere(name string) bool {
	for i := range c.Endpoints {
		e := &c.Endpoints[i]
		if e.HostDNSLink == "" {
			continue
		}
		for domain := range naming.Domains(name) {
			if _, found := slices.BinarySearch(c.table.zones[e.Network].aliasDomains, domain); found {
				return true
			}
		}
	}
	return false
}

// HostHasAliases reports whether the client's host resolves any alias through heddle.
func (c *Client) HostHasAliases() bool { return c.table.aliasHost != nil }

// IsHostAlias reports whether the resolver of the client's host gets its answer for name from heddle.
func (c *Client) IsHostAlias(name string) bool {
	host := c.table.aliasHost
	return host != nil && host.RoutesHere(name) && host.IsService(name)
}
