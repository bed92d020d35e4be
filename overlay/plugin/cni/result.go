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
	r, e, s := c.PrevResult, reply.Endpoint, reply.Settings
	r.CNIVersion = types100.ImplementedSpecVersion
	link := &types100.Interface{Name: e.Interface, Sandbox: netns}
	if !e.MAC.IsZero() {
		link.Mac = e.MAC.String()
	}
	index := len(r.Interfaces)
	r.Interfaces = append(r.Interfaces, link)
	for _, p := range e.Addresses() {
		gateway := s.Gateway(p.Addr()).AsSlice()
		r.IPs = append(r.IPs, &types100.IPConfig{Interface: &index, Address: ipNet(p), Gateway: gateway})
		if s.DefaultRoute {
			r.Routes = append(r.Routes, &types.Route{Dst: ipNet(netip.PrefixFrom(p.Addr(), 0).Masked()), GW: gateway})
		}
	}
	var servers []string
	for _, a := range s.Nameservers {
		servers = append(servers, a.String())
	}
	runtime := c.RuntimeConfig.DNS
	r.DNS = types.DNS{
		Nameservers: firstNonEmpty(runtime.Servers, c.DNS.Nameservers, r.DNS.Nameservers, servers),
		Domain:      cmp.Or(c.DNS.Domain, r.DNS.Domain),
		Search:      firstNonEmpty(runtime.Searches, c.DNS.Search, r.DNS.Search, s.Search),
		Options:     firstNonEmpty(runtime.Options, c.DNS.Options, r.DNS.Options),
	}
	return &r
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
