// Package plan computes the desired state of the kernel from one node's view of the cluster.
//
// It does no I/O: the same view always gives the same configuration. Each network driver is a
// function that adds its links, addresses and table entries.
package plan

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// View is the input to Build.
type View struct {
	Self         overlay.NodeID
	DataPathPort uint16
	Underlay     netip.Addr // local data-path address, before NAT; if zero, the node record's
	Networks     map[overlay.NetworkID]Network
	Local        []Endpoint // this node's endpoints
	// Nodes holds the node records, including this node's.
	Nodes   map[overlay.NodeID]overlay.NodeRecord
	Numbers map[overlay.NodeID]uint32 // nodes' numbers in the cluster
	// TransitSubnet holds the nodes' IPv4 transit addresses; unset is overlay.LegacyTransitSubnet.
	TransitSubnet netip.Prefix
	Tunnels       Tunnels
	Listening     []datapath.Port // ports that host processes listen on, in a stable order
}

// Network is a node's view of a network that may be set up on it.
type Network struct {
	overlay.Network
	Participants []overlay.NodeID
	Remote       []*overlay.Claim    // other nodes' live endpoints
	Services     []*services.Service // with their backends
	VIPs         []*datapath.VIP     // from a VIPSet
	Affine       AffinityVIPs
	MTU          int // in bytes; if not zero, it overrides [MTU]

	Partial bool // Remote is not yet known to be complete
	// Unsettled keeps the published ports of services unchanged, because Services may lack
	// backends.
	Unsettled bool
	// Linger keeps the network set up without a local endpoint, because the last one was just
	// detached or a service has an ingress port.
	Linger bool

	uplink  int          // index of the uplink's address pair; set by Build
	transit netip.Prefix // Build copies it from the View
}

// Endpoint is a local endpoint.
type Endpoint struct {
	ID        overlay.EndpointID
	Network   overlay.NetworkID
	MAC       overlay.MAC
	IPs       []netip.Addr
	Namespace datapath.NS
	// Make is the name under /run/netns if heddle creates the namespace, and otherwise "".
	Make     string
	IfName   string
	Host     bool // Namespace is the host's, which keeps its default route
	Priority int  // of this endpoint's default route; the highest wins
	Publish  []overlay.Publish
	// Handed is the interface's name on the host until a runtime moves it into Namespace, and then
	// "".
	Handed string
	Leaves bool // it is being detached, so its published ports accept no new flows
	Allow  overlay.Allowance
	Taken  []overlay.Taken
	Tap    overlay.Tap // of a virtual machine
	Labels map[string]string

	EngineRoutes bool // its container engine adds the default route
}

// NamespaceOwner returns the owner of a namespace that heddle creates for a workload. No endpoint
// can own it, because all the workload's endpoints share it.
func NamespaceOwner(workload string) datapath.Owner {
	return datapath.Owner(datapath.WorkloadOwnerPrefix + workload)
}

// links adds a network's objects according to its driver, and reports whether it receives VXLAN
// traffic from other nodes.
func links(c *datapath.Config, v View, n Network, local []Endpoint) (spans bool) {
	switch n.Driver {
	case overlay.DriverBridge:
		bridge(c, v, n, local)
	case overlay.DriverMacvlan:
		macvlan(c, v, n, local)
	case overlay.DriverIPvlan:
		ipvlan(c, v, n, local)
	default:
		vxlan(c, v, n, local)
		return true
	}
	return false
}

// Build returns the complete desired configuration. A network has kernel objects on a node while it
// has local endpoints, and briefly afterwards: recreating them would cost each short-lived workload
// 20 ms or more.
func Build(v View) datapath.Config {
	c := datapath.Config{Filters: []datapath.Filter{{Port: v.DataPathPort, MinVNI: overlay.MinVNI}}}
	pairs := uplinkPairs(v.Networks)
	byNet := endpointsByNetwork(v)
	made, rank, guarded := map[string]bool{}, ranks(v), false
	var encrypted []Network
	published := newPublisher(v, rank)
	// Use a stable order, because the result is compared with the previous one.
	for _, id := range slices.Sorted(maps.Keys(byNet)) {
		eps := slices.SortedFunc(slices.Values(byNet[id]), func(a, b Endpoint) int {
			return cmp.Compare(a.ID, b.ID)
		})
		n, ok := v.Networks[id]
		if !ok || n.Driver == overlay.DriverOverlay && !v.Nodes[v.Self].DataPath().IsValid() {
			continue // the cluster state for it has not arrived yet
		}
		n.uplink, n.transit = pairs[id], v.transitSubnet()
		for _, e := range eps {
			if e.Make != "" && !made[e.Make] {
				made[e.Make] = true
				c.Namespaces = append(c.Namespaces,
					datapath.Namespace{Name: e.Make, Owner: NamespaceOwner(e.Make)})
			}
		}
		if n.HasNoLinks() || n.HasPluginDriver() { // any other objects are created by the plugin
			continue
		}
		if n.Encrypted {
			encrypted = append(encrypted, n)
		}
		guarded = links(&c, v, n, eps) || guarded
		for _, e := range eps {
			defaultRoutes(&c, n, e, rank[e.ID])
		}
		if !n.Internal && !n.IsOnHostSegment() {
			c.PublishedPorts = append(c.PublishedPorts,
				published.network(&c, datapath.Namespace{Name: n.NamespaceName()}.NS(), n, eps))
		}
		c.Filters[0].Partial = c.Filters[0].Partial || n.Partial
	}
	balance(&c, v, rank)
	if c.Egress != (datapath.Egress{}) {
		c.Egress.Inside = hostLinks(v)
		c.PublishedPorts = append(c.PublishedPorts, published.hostPorts())
	}
	if len(encrypted) > 0 {
		tunnels(&c, v, encrypted)
	}
	if !guarded {
		c.Filters = nil
	}
	return c
}

// endpointsByNetwork groups the local endpoints by network. It includes lingering networks that
// have none.
func endpointsByNetwork(v View) map[overlay.NetworkID][]Endpoint {
	all := map[overlay.NetworkID][]Endpoint{}
	for _, e := range v.Local {
		all[e.Network] = append(all[e.Network], e)
	}
	for id, n := range v.Networks {
		if _, busy := all[id]; n.Linger && !busy {
			all[id] = nil
		}
	}
	return all
}
