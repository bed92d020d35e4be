// Package plan turns one node's view into everything that it wants from the kernel.
//
// It is pure: the same view gives the same configuration. A driver is a function here, not
// an object: it differs from the others only in which links, addresses and entries it wants.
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

// View is what a node knows when it plans.
type View struct {
	Self         overlay.NodeID
	DataPathPort uint16
	Underlay     netip.Addr // this host's own address for the data path; zero: as its record says
	Networks     map[overlay.NetworkID]Network
	Local        []Endpoint // this node's own endpoints
	// what nodes say of themselves, this one included
	Nodes   map[overlay.NodeID]overlay.NodeRecord
	Numbers map[overlay.NodeID]uint32 // nodes' numbers in the cluster
	// TransitSubnet holds the nodes' IPv4 transit addresses; unset is overlay.LegacyTransitSubnet.
	TransitSubnet netip.Prefix
	Tunnels       Tunnels
	Listening     []datapath.Port // what programs of this host listen at, in one order
}

// Network is what a node knows of a network that is to stand on it.
type Network struct {
	overlay.Network
	Participants []overlay.NodeID
	Remote       []*overlay.Claim    // other nodes' live endpoints
	Services     []*services.Service // with what stands behind them
	VIPs         []*datapath.VIP     // as Balanced has them
	Affine       Affine
	MTU          int // in bytes, where it is not yet what [MTU] says

	Partial bool // Remote is not yet known to be complete
	// published ports of services stay as they are: backends may be missing in Services
	Unsettled bool
	// it stands without a local endpoint: the last one went a moment ago, or a service is on every
	// node
	Linger bool

	uplink  int          // which pair of addresses its uplink has; Build works it out
	transit netip.Prefix // Build copies it from the View
}

// Endpoint is one of this node's own endpoints.
type Endpoint struct {
	ID        overlay.EndpointID
	Network   overlay.NetworkID
	MAC       overlay.MAC
	IPs       []netip.Addr
	Namespace datapath.NS
	// the name under /run/netns of a namespace that heddle makes for it; "" where it was given one
	Make     string
	IfName   string
	Host     bool // Namespace is the host's own: it keeps its default route
	Priority int  // of the default route through this endpoint's network; the highest counts
	Publish  []overlay.Publish
	// the interface's name on the host, until somebody has taken it into Namespace; "" afterwards
	Handed string
	Leaves bool // it is being detached: nothing new comes by its published ports
	Allow  overlay.Allowance
	Taken  []overlay.Taken
	Tap    overlay.Tap // of a virtual machine
	Labels map[string]string

	EngineRoutes bool // its container engine adds the default route
}

// NamespaceOwner owns a namespace that heddle makes for a workload: it serves all the
// workload's endpoints, so that none of them can own it.
func NamespaceOwner(workload string) datapath.Owner {
	return datapath.Owner(datapath.WorkloadOwnerPrefix + workload)
}

// links wants what a network consists of by its driver. It says whether that takes frames of other
// nodes.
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

// Build makes the whole wanted configuration. A network has kernel objects on a node while the
// node has endpoints in it, and a moment longer: to take them down and make them again for each
// of many short-lived workloads would cost those 20 ms and more.
func Build(v View) datapath.Config {
	c := datapath.Config{Filters: []datapath.Filter{{Port: v.DataPathPort, MinVNI: overlay.MinVNI}}}
	pairs := uplinkPairs(v.Networks)
	byNet := inNetworks(v)
	made, rank, guarded := map[string]bool{}, ranks(v), false
	var sealed []Network
	published := newPublisher(v, rank)
	// always in one order: what follows is compared with what was wanted before
	for _, id := range slices.Sorted(maps.Keys(byNet)) {
		eps := slices.SortedFunc(slices.Values(byNet[id]), func(a, b Endpoint) int {
			return cmp.Compare(a.ID, b.ID)
		})
		n, ok := v.Networks[id]
		if !ok || n.Driver == overlay.DriverOverlay && !v.Nodes[v.Self].DataPath().IsValid() {
			continue // the facts that describe it are still on their way
		}
		n.uplink, n.transit = pairs[id], v.transitSubnet()
		for _, e := range eps {
			if e.Make != "" && !made[e.Make] {
				made[e.Make] = true
				c.Namespaces = append(c.Namespaces,
					datapath.Namespace{Name: e.Make, Owner: NamespaceOwner(e.Make)})
			}
		}
		if n.HasNoLinks() || n.HasPluginDriver() { // what else there is, others make
			continue
		}
		if n.Encrypted {
			sealed = append(sealed, n)
		}
		guarded = links(&c, v, n, eps) || guarded
		for _, e := range eps {
			leave(&c, n, e, rank[e.ID])
		}
		if !n.Internal && !n.IsOnHostSegment() {
			c.PublishedPorts = append(c.PublishedPorts,
				published.network(&c, datapath.Namespace{Name: n.NamespaceName()}.NS(), n, eps))
		}
		c.Filters[0].Partial = c.Filters[0].Partial || n.Partial
	}
	balance(&c, v, rank)
	if c.Egress != (datapath.Egress{}) {
		c.Egress.Inside = inside(v)
		c.PublishedPorts = append(c.PublishedPorts, published.hostPorts())
	}
	if len(sealed) > 0 {
		tunnels(&c, v, sealed)
	}
	if !guarded {
		c.Filters = nil
	}
	return c
}

// inNetworks are the local endpoints of each network that is to stand here, also of one that has
// none any more and lingers.
func inNetworks(v View) map[overlay.NetworkID][]Endpoint {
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
