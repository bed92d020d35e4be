package zone

import "net/netip"

// HostLink is an interface of the host through which its resolver is to query heddle's names.
type HostLink struct {
	Interface string
	Name      string // the endpoint's fully qualified name, without the trailing dot
	Subnet    netip.Prefix
	Gateway   netip.Addr // the DNS server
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
			})
		}
	}
	return links
}
