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
	for _, a := range t.Clients() {
		if !a.Namespace.IsVM() {
			continue
		}
		domains := []string{zone.Domain}
		if !a.Internal() {
			domains = strings.Fields(searchLine(search))[1:]
		}
		routed := map[bool]bool{} // keyed by Is4
		for _, e := range a.Endpoints {
			z := t.Zones()[e.Network]
			c := &dhcp.NICConfig{
				Tap: e.Card.Tap, Hostname: e.Workload, MAC: datapath.MAC(e.Card.MAC),
				GatewayMAC: plan.GatewayMAC, MTU: e.Card.MTU, Search: domains,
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
