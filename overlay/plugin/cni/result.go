package cni

import (
	"cmp"
	"net"
	"net/netip"

	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"

	"github.com/heddle-net/heddle/overlay"
)

// result adds an endpoint to the result of the previous plugins. Each DNS setting comes from the
// first of these that has it: the runtime, the configuration, a previous plugin, heddle.
func (c config) result(reply overlay.AttachReply, netns string) *types100.Result {
	result := c.PrevResult
	result.CNIVersion = types100.ImplementedSpecVersion
	e, settings := reply.Endpoint, reply.Settings

	link := &types100.Interface{Name: e.Interface, Sandbox: netns}
	if !e.MAC.IsZero() {
		link.Mac = e.MAC.String()
	}
	index := len(result.Interfaces)
	result.Interfaces = append(result.Interfaces, link)

	for _, p := range e.Addresses() {
		gateway := settings.Gateway(p.Addr()).AsSlice()
		result.IPs = append(result.IPs, &types100.IPConfig{Interface: &index, Address: ipNet(p), Gateway: gateway})
		if settings.DefaultRoute {
			anywhere := netip.PrefixFrom(p.Addr(), 0).Masked()
			result.Routes = append(result.Routes, &types.Route{Dst: ipNet(anywhere), GW: gateway})
		}
	}

	var servers []string
	for _, a := range settings.Nameservers {
		servers = append(servers, a.String())
	}
	runtime, previous := c.RuntimeConfig.DNS, c.PrevResult.DNS
	result.DNS = types.DNS{
		Nameservers: firstNonEmpty(runtime.Servers, c.DNS.Nameservers, previous.Nameservers, servers),
		Domain:      cmp.Or(c.DNS.Domain, previous.Domain),
		Search:      firstNonEmpty(runtime.Searches, c.DNS.Search, previous.Search, settings.Search),
		Options:     firstNonEmpty(runtime.Options, c.DNS.Options, previous.Options),
	}
	return &result
}

func ipNet(p netip.Prefix) net.IPNet {
	return net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// firstNonEmpty returns the first list that is not empty.
func firstNonEmpty(lists ...[]string) []string {
	for _, l := range lists {
		if len(l) > 0 {
			return l
		}
	}
	return nil
}
