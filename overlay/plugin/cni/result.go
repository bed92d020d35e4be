package cni

import (
	"cmp"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
)

// result is what ADD answers. Interfaces and routes of earlier plugins pass through unread.
type result struct {
	CNIVersion string    `json:"cniVersion"`
	Interfaces []any     `json:"interfaces"`
	IPs        []address `json:"ips"`
	Routes     []any     `json:"routes,omitempty"`
	DNS        dns       `json:"dns"`
}

type link struct {
	Name    string      `json:"name"`
	MAC     overlay.MAC `json:"mac,omitzero"`
	Sandbox string      `json:"sandbox"`
}

type address struct {
	Version   string       `json:"version,omitempty"` // "4" or "6", before 1.0.0
	Interface *int         `json:"interface,omitempty"`
	Address   netip.Prefix `json:"address"`
	Gateway   netip.Addr   `json:"gateway,omitzero"`
}

type route struct {
	Dst string     `json:"dst"`
	GW  netip.Addr `json:"gw,omitzero"`
}

type dns struct {
	Nameservers []string `json:"nameservers,omitempty"`
	Domain      string   `json:"domain,omitempty"`
	Search      []string `json:"search,omitempty"`
	Options     []string `json:"options,omitempty"`
}

// result adds an endpoint to what earlier plugins have made. Of what is said about DNS the
// runtime's counts first, then the configuration's, then an earlier plugin's, then heddle's.
func (c config) result(reply overlay.AttachReply, netns string) result {
	r, e, s := c.PrevResult, reply.Endpoint, reply.Settings
	r.CNIVersion = c.CNIVersion
	index := len(r.Interfaces)
	r.Interfaces = append(r.Interfaces, link{e.Interface, e.MAC, netns})
	for _, p := range e.Addresses() {
		version, anywhere := "6", "::/0"
		if p.Addr().Is4() {
			version, anywhere = "4", "0.0.0.0/0"
		}
		if c.CNIVersion >= "1.0.0" {
			version = ""
		}
		r.IPs = append(r.IPs, address{version, &index, p, s.Gateway(p.Addr())})
		if s.DefaultRoute {
			r.Routes = append(r.Routes, route{anywhere, s.Gateway(p.Addr())})
		}
	}
	var servers []string
	for _, a := range s.Nameservers {
		servers = append(servers, a.String())
	}
	asked := c.RuntimeConfig.DNS
	r.DNS = dns{
		Nameservers: first(asked.Servers, c.DNS.Nameservers, r.DNS.Nameservers, servers),
		Domain:      cmp.Or(c.DNS.Domain, r.DNS.Domain),
		Search:      first(asked.Searches, c.DNS.Search, r.DNS.Search, s.Search),
		Options:     first(asked.Options, c.DNS.Options, r.DNS.Options),
	}
	return r
}

// first is the first list that is not empty.
func first(lists ...[]string) []string {
	for _, l := range lists {
		if len(l) > 0 {
			return l
		}
	}
	return nil
}
