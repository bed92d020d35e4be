// Package bypass finds workloads whose outbound traffic avoids a setting of one of their networks,
// because they route it through another interface.
package bypass

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Endpoint is a local endpoint whose namespace has the workload's routes.
type Endpoint struct {
	ID           overlay.EndpointID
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
	Problem  problem.Problem
}

// SourceFunc returns the source address of a workload's traffic to a destination, or the zero
// value if there is no route.
type SourceFunc func(id overlay.EndpointID, to netip.Addr) netip.Addr

// defaultRouteProbes has a documentation address of each family, to which only a default route leads.
var defaultRouteProbes = []netip.Addr{
	netip.MustParseAddr("203.0.113.254"),
	netip.MustParseAddr("2001:db8:ffff::fffe"),
}

// Find returns the bypasses of egress IPs, policies and outbound limits.
func Find(local []Endpoint, egressIPs []overlay.EgressIP, source SourceFunc) (all []Bypass) {
	byNS := map[datapath.NS][]Endpoint{}
	for _, e := range local {
		byNS[e.NS] = append(byNS[e.NS], e)
	}

	for _, e := range local {
		if e.Network.Internal { // it is never meant to carry outbound traffic
			continue
		}
		w := workload{endpoints: byNS[e.NS], source: source}
		for _, s := range e.settings(egressIPs) {
			if b, found := w.findBypass(e, s); found {
				all = append(all, b)
			}
		}
	}
	return all
}

// setting is something that applies to an endpoint's outbound traffic.
type setting struct {
	description  string
	egressIP     string // as in Bypass
	destinations []netip.Addr
	// hasEquivalent reports whether another endpoint has a setting of the same kind, so that traffic
	// through it is no bypass. It is nil if nothing can replace the setting.
	hasEquivalent func(Endpoint) bool
}

// settings returns the settings that the endpoint's traffic could bypass.
func (e Endpoint) settings(egressIPs []overlay.EgressIP) (all []setting) {
	for _, egress := range egressIPs {
		if egress.Network == e.Network.ID && egress.Selects(e.Tags) {
			all = append(all, setting{
				description:  "egress IP " + egress.Name,
				egressIP:     egress.Name,
				destinations: destinations(egress),
			})
		}
	}

	if isFiltered(e) {
		all = append(all, setting{
			description:   "the policy",
			destinations:  defaultRouteProbes,
			hasEquivalent: isFiltered,
		})
	}
	if e.Limited {
		all = append(all, setting{
			description:   "the outbound limit",
			destinations:  defaultRouteProbes,
			hasEquivalent: func(other Endpoint) bool { return other.Limited },
		})
	}
	return all
}

// workload is the endpoints in one namespace, and a way to look up its routes.
type workload struct {
	endpoints []Endpoint
	source    SourceFunc
}

// findBypass reports whether traffic to one of the setting's destinations avoids endpoint e.
func (w workload) findBypass(e Endpoint, s setting) (b Bypass, found bool) {
	for _, to := range s.destinations {
		from := w.source(e.ID, to)
		if !from.IsGlobalUnicast() || slices.Contains(e.IPs, from) {
			continue
		}
		other, isEndpoint := w.endpointWith(from)
		if isEndpoint && s.hasEquivalent != nil && s.hasEquivalent(other) {
			continue
		}

		through := "another interface (" + from.String() + ")"
		if isEndpoint {
			through = "network " + other.Network.Name
		}
		p := problem.New(problem.RouteBypass, problem.Workload(e.Workload),
			"workload %s bypasses %s of network %s, because its outbound traffic leaves through %s",
			e.Workload, s.description, e.Network.Name, through).Fix("%s", e.remedy())
		return Bypass{Workload: e.Workload, EgressIP: s.egressIP, Problem: p}, true
	}
	return Bypass{}, false
}

func (w workload) endpointWith(ip netip.Addr) (Endpoint, bool) {
	for _, e := range w.endpoints {
		if slices.Contains(e.IPs, ip) {
			return e, true
		}
	}
	return Endpoint{}, false
}

func isFiltered(e Endpoint) bool { return e.Network.Policy != nil && e.Network.Policy.Enforced() }

// destinations returns an address in each of an egress IP's destinations.
func destinations(egress overlay.EgressIP) (all []netip.Addr) {
	if len(egress.To) == 0 {
		return defaultRouteProbes
	}

	for _, prefix := range egress.To {
		if i := slices.IndexFunc(defaultRouteProbes, prefix.Contains); i >= 0 {
			all = append(all, defaultRouteProbes[i])
		} else {
			all = append(all, prefix.Addr())
		}
	}
	return all
}

func (e Endpoint) remedy() string {
	flag := "--gw-priority"
	if e.EngineRoutes {
		flag += " (gw_priority in Compose)"
	}
	return fmt.Sprintf("give it the highest %s in %s, or make the other network internal", flag, e.Network.Name)
}
