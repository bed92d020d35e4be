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
		routed := map[bool]bool{} // keyed by Is4
		for _, e := range client.Endpoints {
			z := t.Zones()[e.Network]
			c := &dhcp.NICConfig{
				Tap: e.NIC.Tap, Hostname: e.Workload, MAC: datapath.MAC(e.NIC.MAC),
				GatewayMAC: plan.GatewayMAC, MTU: e.NIC.MTU, Search: domains,
			}
			for _, ip := range e.IPs {
				s, _ := z.SubnetOf(ip)
				f := &c.V6
				if ip.Is4() {
					f = &c.V4
				}
				f.Address, f.Gateway = netip.PrefixFrom(ip, s.Prefix.Bits()), s.Gateway
				f.Default = !z.Internal && !routed[ip.Is4()]
				routed[ip.Is4()] = true
			}
			all[datapath.Owner(e.ID)] = c
		}
	}
	return all
}
