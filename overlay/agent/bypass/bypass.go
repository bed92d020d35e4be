// Package bypass finds workloads whose outbound traffic avoids a setting of one of their networks,
// because they route it through another interface.
package bypass

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// Endpoint is a local endpoint whose namespace has the workload's routes.
type Endpoint struct {
	Workload     string
	Network      overlay.Network
	NS           datapath.NS
	IPs          []netip.Addr
	Tags         []string
	Limited      bool // it has an outbound bandwidth limit
	EngineRoutes bool // its container engine chooses the default route
}

// Bypass is a setting that a workload's traffic avoids.
type Bypass struct {
	Workload string
	EgressIP string // the name of the egress IP, or "" for other settings
	Message  string // with the remedy
}

// SourceFunc returns the source address of a namespace's traffic to a destination, or the zero
// value if there is no route.
type SourceFunc func(ns datapath.NS, to netip.Addr) netip.Addr

// elsewhere has a documentation address of each family, to which only a default route leads.
var elsewhere = []netip.Addr{netip.MustParseAddr("203.0.113.254"), netip.MustParseAddr("2001:db8:ffff::fffe")}

// Find returns the bypasses of egress IPs, policies and outbound limits.
func Find(local []Endpoint, egressIPs []overlay.EgressIP, source SourceFunc) (all []Bypass) {
	byNS := map[datapath.NS][]Endpoint{}
	for _, e := range local {
		byNS[e.NS] = append(byNS[e.NS], e)
	}
	for _, e := range local {
		if !e.Network.Internal { // which is never meant to carry outbound traffic
			all = append(all, workload{byNS[e.NS], source}.bypasses(e, egressIPs)...)
		}
	}
	return all
}

type workload struct {
	endpoints []Endpoint
	source    SourceFunc
}

func (w workload) bypasses(e Endpoint, egressIPs []overlay.EgressIP) (all []Bypass) {
	check := func(setting, egressIP string, to []netip.Addr, hasItsOwn func(Endpoint) bool) {
		for _, a := range to {
			from := w.source(e.NS, a)
			if !from.IsGlobalUnicast() || slices.Contains(e.IPs, from) {
				continue
			}
			other, known := w.endpointWith(from)
			if known && hasItsOwn(other) {
				continue
			}

			through := "another interface (" + from.String() + ")"
			if known {
				through = "network " + other.Network.Name
			}
			all = append(all, Bypass{e.Workload, egressIP, fmt.Sprintf(
				"workload %s bypasses %s of network %s, because its outbound traffic leaves through %s; %s",
				e.Workload, setting, e.Network.Name, through, e.remedy())})
			return
		}
	}

	for _, ip := range egressIPs {
		if ip.Network == e.Network.ID && ip.Selects(e.Tags) {
			check("egress IP "+ip.Name, ip.Name, destinations(ip), func(Endpoint) bool { return false })
		}
	}
	if isFiltered(e) {
		check("the policy", "", elsewhere, isFiltered)
	}
	if e.Limited {
		check("the outbound limit", "", elsewhere, func(o Endpoint) bool { return o.Limited })
	}
	return all
}

func (w workload) endpointWith(a netip.Addr) (Endpoint, bool) {
	for _, e := range w.endpoints {
		if slices.Contains(e.IPs, a) {
			return e, true
		}
	}
	return Endpoint{}, false
}

func isFiltered(e Endpoint) bool { return e.Network.Policy != nil && e.Network.Policy.Enforced() }

// destinations returns an address in each of an egress IP's destinations.
func destinations(ip overlay.EgressIP) (all []netip.Addr) {
	if len(ip.To) == 0 {
		return elsewhere
	}
	for _, p := range ip.To {
		if i := slices.IndexFunc(elsewhere, p.Contains); i >= 0 {
			all = append(all, elsewhere[i])
		} else {
			all = append(all, p.Addr())
		}
	}
	return all
}

func (e Endpoint) remedy() string {
	if e.EngineRoutes {
		return "give it the highest --gw-priority (gw_priority in Compose) in " + e.Network.Name + ", or make the other network internal"
	}
	return "give it the highest --gw-priority in " + e.Network.Name + ", or make the other network internal"
}
