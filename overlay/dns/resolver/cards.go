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

// cards are what virtual machines are told by DHCP, where other workloads have a resolv.conf and
// routes written for them. search are the host's domains.
func cards(t *zone.Table, search []string) map[datapath.Owner]*dhcp.Card {
	all := map[datapath.Owner]*dhcp.Card{}
	for _, a := range t.Askers() {
		if !a.Namespace.IsVM() {
			continue
		}
		domains := []string{zone.Domain}
		if !a.Internal() {
			domains = strings.Fields(searchLine(search))[1:]
		}
		routed := map[bool]bool{} // by whether it is IPv4
		for _, e := range a.Endpoints {
			z := t.Zones()[e.Network]
			c := &dhcp.Card{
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
