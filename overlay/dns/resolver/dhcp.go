//go:build linux

package resolver

import (
	"net/netip"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/dhcp"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/plan"
)

// nicConfigs returns the DHCP settings of the local virtual machines. They correspond to the
// resolv.conf and routes that heddle writes for other workloads. search holds the host's search
// domains.
func nicConfigs(t *zone.Table, search []string) map[datapath.Owner]*dhcp.NICConfig {
	all := map[datapath.Owner]*dhcp.NICConfig{}
	for _, client := range t.Clients() {
		if !client.Namespace.IsVM() {
			continue
		}

		domains := []string{zone.Domain}
		if !client.Internal() {
			domains = strings.Fields(searchLine(search))[1:]
		}

		seenFamily := map[bool]bool{} // keyed by Is4; only the first address gets the default route
		for _, e := range client.Endpoints {
			z := t.Zones()[e.Network]
			nic := &dhcp.NICConfig{
				Tap:        e.NIC.Tap,
				Hostname:   e.Workload,
				MAC:        datapath.MAC(e.NIC.MAC),
				GatewayMAC: plan.GatewayMAC,
				MTU:        e.NIC.MTU,
				Search:     domains,
			}

			for _, ip := range e.IPs {
				family := &nic.V6
				if ip.Is4() {
					family = &nic.V4
				}
				subnet, _ := z.SubnetOf(ip)
				family.Address = netip.PrefixFrom(ip, subnet.Prefix.Bits())
				family.Gateway = subnet.Gateway
				family.Default = !z.Internal && !seenFamily[ip.Is4()]
				seenFamily[ip.Is4()] = true
			}
			all[datapath.Owner(e.ID)] = nic
		}
	}
	return all
}
