package dashboard

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/policy"
)

// The groups outside the cluster's networks.
var (
	outsideClients = group{ID: "clients", Name: "Outside clients", Kind: kindClients}
	internet       = group{ID: "external:internet", Name: "Internet", Kind: kindExternal}
	privateNetwork = group{ID: "external:private", Name: "Private network", Kind: kindExternal}
	clusterHosts   = group{ID: "external:hosts", Name: "Cluster hosts", Kind: kindExternal}
)

// maxExternalNames limits the DNS names that get a group of their own.
const maxExternalNames = 12

// directory finds the group to which an address or the end of a logged flow belongs.
type directory struct {
	grouping
	addressIndex
	networks map[overlay.NetworkID]overlay.NetworkRow
	services map[string]overlay.ServiceRow // by ID
	byName   map[workloadName]overlay.EndpointID
	hosts    map[netip.Addr]bool
	// dnsNames are those from which workloads resolved external addresses, according to the flow logs.
	dnsNames   map[netip.Addr]string
	shownNames []string              // sorted
	external   map[scopedAddr]*group // external services
}

// workloadName is how a flow log identifies an endpoint.
type workloadName struct {
	network    overlay.NetworkID
	node, name string
}

func newDirectory(s Snapshot, logged []flows.Flow) directory {
	d := directory{
		grouping:     groupsOf(s),
		addressIndex: indexAddresses(s),
		networks:     map[overlay.NetworkID]overlay.NetworkRow{},
		services:     map[string]overlay.ServiceRow{},
		byName:       map[workloadName]overlay.EndpointID{},
		hosts:        map[netip.Addr]bool{},
		dnsNames:     map[netip.Addr]string{},
		external:     map[scopedAddr]*group{},
	}
	for _, n := range s.Networks {
		d.networks[n.ID] = n
	}
	for _, row := range s.Services {
		d.services[string(row.ID)] = row
		for _, a := range row.External {
			d.external[scopedAddr{row.NetworkID, a}] = d.groups[serviceGroupID(row.ID)]
		}
	}
	for _, e := range s.Endpoints {
		d.byName[workloadName{e.NetworkID, e.NodeName, e.Name}] = e.ID
	}
	for _, n := range s.Nodes {
		if control, err := netip.ParseAddrPort(n.Addr); err == nil {
			d.hosts[control.Addr()] = true
		}
	}

	names := map[string]bool{}
	for _, f := range logged {
		switch {
		case len(f.To.Names) > 0:
			d.dnsNames[f.To.Addr] = f.To.Names[0]
			names[f.To.Names[0]] = true
		case f.To.Kind == flows.DNSName && f.Verdict == flows.Denied:
			names[f.To.Name] = true
		}
	}
	d.shownNames = slices.Sorted(maps.Keys(names))[:min(len(names), maxExternalNames)]
	return d
}

// isOutside reports whether an address that no endpoint or service has is worth showing. The others
// are a network's gateway, which serves DNS, and the former addresses of workloads.
func (d directory) isOutside(id overlay.NetworkID, a netip.Addr) bool {
	n := d.networks[id]
	sharesLAN := n.Driver == overlay.DriverMacvlan || n.Driver == overlay.DriverIPvlan
	return !slices.ContainsFunc(n.IPAM.Config, func(c overlay.IPAMConfigRow) bool {
		return c.Subnet.Contains(a) && (!sharesLAN || a == c.Gateway)
	})
}

// destinationFrom is like destination, but prefers the network's external service that has the address.
func (d directory) destinationFrom(network overlay.NetworkID, a netip.Addr) *group {
	if service := d.external[scopedAddr{network, a}]; service != nil {
		return service
	}
	return d.destination(a, d.dnsNames[a])
}

// destination returns the group for an external address, or for a DNS name if that is not "".
func (d directory) destination(a netip.Addr, name string) *group {
	var g group
	switch {
	case slices.Contains(d.shownNames, name):
		g = group{ID: "dns:" + name, Name: name, Kind: kindExternal}
	case d.hosts[a]:
		g = clusterHosts
	case a.IsPrivate() || a.IsLinkLocalUnicast():
		g = privateNetwork
	default:
		g = internet
	}
	return &g
}

// groupOf returns the group of an endpoint, or nil if the endpoint is unknown.
func (d directory) groupOf(id overlay.EndpointID) *group { return d.groups[d.ofEndpoint[id]] }

// ends returns the groups of a logged flow's client and server. One is nil if the flow is not shown.
func (d directory) ends(f flows.Flow) (from, to *group) {
	member := func(p flows.Peer) *group { return d.groupOf(d.byName[workloadName{f.Network, p.Node, p.Name}]) }

	from = &outsideClients
	if f.From.Kind == policy.Workload {
		from = member(f.From)
	}
	switch f.To.Kind {
	case policy.Workload:
		to = member(f.To)
	case policy.Host:
		to = &clusterHosts
	case flows.DNSName:
		if f.Verdict == flows.Denied { // otherwise the connection follows
			to = d.destination(netip.Addr{}, f.To.Name)
		}
	case policy.Outside, policy.LinkLocal:
		to = d.destinationFrom(f.Network, f.To.Addr)
	}
	return from, to
}
