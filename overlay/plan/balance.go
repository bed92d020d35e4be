package plan

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// VIPSet holds the VIPs of a network's services. The zero value is empty.
type VIPSet struct {
	services   []*services.Service // sorted by ID
	perService []*datapath.VIP     // parallel to services; nil for a service without a VIP
	VIPs       []*datapath.VIP     // the non-nil elements of perService

	client  netip.Addr // the only workload that the set is for; zero if it is shared
	unknown datapath.Unknown
}

// WithUnknown returns a set whose next Update keeps the installed backends at the unknown addresses.
func (b VIPSet) WithUnknown(u datapath.Unknown) VIPSet {
	if u.Equal(b.unknown) {
		return b
	}
	return VIPSet{client: b.client, unknown: u}
}

// Update returns the set for the given services, which are sorted by ID. A VIP whose targets are
// unchanged keeps its pointer.
func (b VIPSet) Update(current []*services.Service) VIPSet {
	next := VIPSet{
		services:   current,
		perService: make([]*datapath.VIP, len(current)),
		VIPs:       make([]*datapath.VIP, 0, len(current)),
		client:     b.client,
		unknown:    b.unknown,
	}

	old := 0 // index in b.services, which advances in step with current
	for i, s := range current {
		for old < len(b.services) && b.services[old].ID < s.ID {
			old++
		}
		var vip *datapath.VIP
		if old < len(b.services) && b.services[old].ID == s.ID {
			vip = b.perService[old]
		}

		serviceChanged := old == len(b.services) || b.services[old] != s
		if serviceChanged {
			fresh := serviceVIP(s, b.client).WithUnknown(b.unknown)
			if vip == nil || fresh == nil || !vip.Equal(fresh) {
				vip = fresh
			}
		}

		next.perService[i] = vip
		if vip != nil {
			next.VIPs = append(next.VIPs, vip)
		}
	}

	if slices.Equal(next.VIPs, b.VIPs) {
		next.VIPs = b.VIPs
	}
	return next
}

// AffinityVIPs holds each local endpoint's VIPs for the services that have client affinity. Each
// forwards to a single backend, and takes precedence over the shared VIP.
type AffinityVIPs map[overlay.EndpointID]VIPSet

// Update is like [VIPSet.Update], for each local endpoint in the services' network.
func (a AffinityVIPs) Update(current []*services.Service, local []Endpoint, u datapath.Unknown) AffinityVIPs {
	var withAffinity []*services.Service
	for _, s := range current {
		if s.Policy.Affinity != "" {
			withAffinity = append(withAffinity, s)
		}
	}
	if len(withAffinity) == 0 {
		return nil
	}

	next := AffinityVIPs{}
	for _, e := range local {
		if e.Network != withAffinity[0].Network || len(e.IPs) == 0 {
			continue
		}
		set := a[e.ID]
		set.client = e.IPs[0]
		next[e.ID] = set.WithUnknown(u).Update(withAffinity)
	}
	return next
}

// pinBackend zeroes the weights of all backends but the one that affinity selects for client.
func pinBackend(client netip.Addr, all []services.Backend, weights []int) {
	var active []datapath.Backend
	for i, b := range all {
		if weights[i] > 0 {
			active = append(active,
				datapath.Backend{At: netip.AddrPortFrom(b.IPs[0], 0), Weight: weights[i]})
		}
	}

	chosen := datapath.BackendOf(client, active).Addr()
	for i, b := range all {
		if b.IPs[0] != chosen {
			weights[i] = 0
		}
	}
}

// serviceVIP returns a service's VIP, or nil.
func serviceVIP(s *services.Service, client netip.Addr) *datapath.VIP {
	if s.Mode != overlay.ModeVIP || len(s.VIPs) == 0 {
		return nil
	}

	weights := s.Weights()
	if client.IsValid() {
		pinBackend(client, s.Backends, weights)
	}

	var ports []datapath.VIPPort
	for _, port := range s.VirtualPorts() {
		vipPort := datapath.VIPPort{Proto: port.Proto, Port: port.Port}
		var active []datapath.Backend
		for i, b := range s.Backends {
			for _, ip := range b.IPs {
				switch at := netip.AddrPortFrom(ip, port.Target); {
				case weights[i] > 0:
					active = append(active, datapath.Backend{At: at, Weight: weights[i]})
				case b.KeepsFlows(port.Proto):
					vipPort.Draining = append(vipPort.Draining, at)
				}
			}
		}

		vipPort.Backends = datapath.Weighted(active)
		slices.SortFunc(vipPort.Backends, netip.AddrPort.Compare)
		slices.SortFunc(vipPort.Draining, netip.AddrPort.Compare)
		ports = append(ports, vipPort)
	}
	return datapath.NewVIP(string(s.ID), s.VIPs, ports)
}

// addBalancers adds a balancer to each workload namespace, with the VIPs of all its networks. If two
// networks have the same VIP, the one with the default route wins.
func addBalancers(c *datapath.Config, v View, workloads [][]*Endpoint) {
	c.Balancers = slices.Grow(c.Balancers, len(workloads))
	for _, endpoints := range workloads {
		b := datapath.Balancer{NS: endpoints[0].Namespace}
		for _, e := range endpoints {
			n, known := v.Networks[e.Network]
			if !known || b.NS.IsVM() {
				continue
			}
			if e.HandoverName != "" && b.NS.Inode == 0 {
				continue // the runtime has yet to move it into a namespace
			}
			b.PerPacket = b.PerPacket || e.IsDevice() || !overlay.SocketBalancing(e.Labels, n.Labels)
			b.Networks = n.appendVIPs(b.Networks, e)
		}
		if len(b.Networks) > 0 {
			c.Balancers = append(c.Balancers, b)
		}
	}

	addGuestBalancers(c, v)
	slices.SortFunc(c.Balancers, func(a, b datapath.Balancer) int {
		return strings.Compare(a.NS.Path, b.NS.Path)
	})
}

// appendVIPs appends the network's VIPs for an endpoint: its own for services with affinity, then
// those that all endpoints share.
func (n Network) appendVIPs(all []datapath.NetworkVIPs, e *Endpoint) []datapath.NetworkVIPs {
	if own := n.AffinityVIPs[e.ID].VIPs; len(own) > 0 {
		all = append(all, datapath.NetworkVIPs{Network: string(e.ID), VIPs: own})
	}
	return append(all, datapath.NetworkVIPs{Network: string(e.Network), VIPs: n.VIPs})
}
