package failing

import (
	"cmp"
	"hash/crc32"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/services"
)

// Describe returns a resolver's client as a Client. It reports false for one that is not watched: a one-off
// container, or a workload without a namespace of its own. service is that of its endpoints, if any, and
// requiring is the result of DescribeRequiring, which all clients share.
func Describe(c *zone.Client, service string, requiring []Network, nodeName func(overlay.NodeID) string) (_ Client, isWatched bool) {
	first := c.Endpoints[0]
	if first.Host || first.Device || first.NIC.Tap != "" || first.Labels[composelabel.OneOff] == "True" {
		return Client{}, false
	}

	client := Client{Name: first.Workload, Role: cmp.Or(service, first.Workload)}
	if name := first.Labels[composelabel.Service]; name != "" {
		client.Role = first.Labels[composelabel.Project] + "/" + name
	}
	for _, z := range c.Zones() {
		e := c.Endpoints[slices.IndexFunc(c.Endpoints, func(e zone.Endpoint) bool { return e.Network == z.ID })]
		client.Networks = append(client.Networks, describeNetwork(z.Network, e.ID, e.Labels))
	}
	if !isSilenced(first.Labels) {
		client.Requiring = requiring
	}

	client.Locate = func(addr netip.Addr) (Place, bool) {
		for _, z := range c.Zones() {
			if place, isInside := locate(z, addr, nodeName); isInside {
				return place, true
			}
		}
		return Place{}, false
	}
	client.Addrs = func(name string) []netip.Addr {
		addrs, _ := c.Addrs(name)
		return addrs
	}
	return client, true
}

// DescribeRequiring describes the networks that have problem.LabelRequired.
func DescribeRequiring(networks []overlay.Network) (all []Network) {
	for _, n := range networks {
		all = append(all, describeNetwork(n, "", nil))
	}
	return all
}

func describeNetwork(n overlay.Network, endpoint overlay.EndpointID, clientLabels map[string]string) Network {
	return Network{
		Name: n.Name, Endpoint: endpoint, IsSilenced: isSilenced(n.Labels) || isSilenced(clientLabels),
		Optional: problem.ListIn(n.Labels[problem.LabelOptional]), Required: problem.ListIn(n.Labels[problem.LabelRequired]),
	}
}

func isSilenced(labels map[string]string) bool {
	return slices.Contains(problem.ListIn(labels[problem.LabelSilence]), string(problem.ConnectionsFailing))
}

func locate(z *zone.Zone, addr netip.Addr, nodeName func(overlay.NodeID) string) (_ Place, isInside bool) {
	subnet, inSubnet := z.SubnetOf(addr)
	if !inSubnet {
		return Place{}, false
	}

	place := Place{Network: z.Name}
	record := z.RecordAt(addr)
	if record != nil {
		place.record = record
		place.Name, place.Generation = bestName(record), generation(string(record.Endpoint))
		place.Holder = Holder{Workload: record.Workload, Node: nodeName(record.Owner)}
	}

	isAt := func(b services.Backend) bool { return record != nil && b.Endpoint == record.Endpoint }
	for _, s := range z.Services() {
		isVIP := slices.Contains(s.VIPs, addr)
		if !isVIP && !slices.ContainsFunc(s.Backends, isAt) {
			continue
		}
		place.Services, place.services = append(place.Services, strings.ToLower(s.Name)), append(place.services, s)
		if len(place.Services) > 1 {
			continue
		}

		place.Name, place.Holder.Service, place.Generation = place.Services[0], s.Name, 0
		for _, b := range s.Backends {
			place.Generation ^= generation(string(b.Endpoint))
			if isVIP && b.Active {
				place.Holder.Workload, place.Holder.Node = b.Workload, nodeName(b.Node)
			}
		}
	}

	// Other machines share the subnet of a macvlan or ipvlan network, and the gateway is no workload.
	mayBeOutside := z.IsOnHostSegment() || addr == subnet.Gateway
	return place, place.Name != "" || !mayBeOutside
}

// bestName prefers the name that the workload's successor will have too.
func bestName(r *overlay.Record) string {
	isAlias := func(name string) bool { return name != r.Workload && strings.Contains(r.Workload, name) }
	name := r.Workload
	if i := slices.IndexFunc(r.Names, isAlias); i >= 0 { // as Compose's "db" for "shop-db-1"
		name = r.Names[i]
	}
	return strings.ToLower(name)
}

func generation(endpoint string) uint32 { return crc32.ChecksumIEEE([]byte(endpoint)) }
