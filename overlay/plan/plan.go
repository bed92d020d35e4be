// Package plan computes the desired state of the kernel from one node's view of the cluster.
//
// It does no I/O: the same view always gives the same configuration.
//
// Package overlay defines the six network drivers in driver.go. Four of them have a function here that
// adds their links, addresses and table entries, and addNetwork chooses among those:
//
//   - bridge (driver_bridge.go) is a namespace with a bridge, and a veth pair for each endpoint.
//   - overlay (driver_overlay.go) is a bridge network with a VXLAN device. remote.go adds the entries of
//     other nodes' endpoints.
//   - macvlan (driver_macvlan.go) and ipvlan (driver_ipvlan.go) give each endpoint a child of a parent
//     interface. They share child.go.
//   - host and none create no links.
//
// A third-party plugin creates its own links; see overlay/agent/host.
package plan

import (
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/observed"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/services"
)

// View is the input to Build.
type View struct {
	Self         overlay.NodeID
	Name         string // this node's name in the cluster state
	DataPathPort uint16
	Underlay     netip.Addr // local data-path address, before NAT; if zero, the node record's
	NoIPv6       bool       // this node's kernel has no IPv6
	Networks     map[overlay.NetworkID]Network
	Local        []Endpoint // this node's endpoints
	// Nodes holds the node records, including this node's.
	Nodes   map[overlay.NodeID]overlay.NodeRecord
	Numbers map[overlay.NodeID]uint32 // nodes' numbers in the cluster
	// Routes holds the routes to other nodes that differ from the assumed ones.
	Routes map[overlay.NodeID]pair.Use
	// TransitSubnet holds the nodes' IPv4 transit addresses; unset is overlay.LegacyTransitSubnet.
	TransitSubnet netip.Prefix
	Tunnels       Tunnels
	Devices       DeviceHub
	// HostAddrs holds the floating IPs, and the addresses of this host and of those that Nodes lacks, if a
	// network has a policy.
	HostAddrs []netip.Addr
	Listening []datapath.Port // ports that host processes listen on, in a stable order
	// ListedPorts are the ingress ports of the services that list this node. Another service may have the
	// same port in local mode, and yields it.
	ListedPorts []overlay.Publish
}

// Network is a node's view of a network that may be set up on it.
type Network struct {
	overlay.Network
	Participants []overlay.NodeID
	Remote       []*overlay.Claim    // the live endpoints, sorted; this node's are ignored
	Services     []*services.Service // with their backends
	VIPs         []*datapath.VIP     // from a VIPSet
	AffinityVIPs AffinityVIPs
	EgressIPs    []EgressIP
	MTU          int // in bytes; if not zero, it overrides [MTU]

	Missing Missing // what Remote and Services lack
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
	// NetnsName is the name under /run/netns if heddle creates the namespace, and otherwise "".
	NetnsName string
	IfName    string
	Host      bool // Namespace is the host's, which keeps its default route
	Priority  int  // of this endpoint's default route; the highest wins
	Publish   []overlay.Publish
	Routing   overlay.Routing
	// HandoverName is the interface's name on the host until a runtime moves it into Namespace, and
	// then "".
	HandoverName string
	Detaching    bool // it is being detached, so its published ports accept no new flows
	Allow        overlay.Allowance
	Taken        []overlay.Taken
	Tap          overlay.Tap // of a virtual machine
	Device       Device
	Bandwidth    overlay.Bandwidth
	Labels       map[string]string
	Tags         []string // sorted; only those that this node may assign
	AttachedTags []string // sorted; also those that the policy has since revoked

	EngineRoutes bool              // its container engine adds the default route
	Observed     observed.Workload // of Namespace

	// Build sets these from the other endpoints in Namespace.
	routing   overlay.Routing // with the metrics to use
	rank      int             // the order of its default route; the lowest is in effect
	isDefault [2]bool         // whether it provides the default route for IPv4, and for IPv6
}

// NamespaceOwner returns the owner of a namespace that heddle creates for a workload. No endpoint
// can own it, because all the workload's endpoints share it.
func NamespaceOwner(workload string) datapath.Owner {
	return datapath.Owner(datapath.WorkloadOwnerPrefix + workload)
}

// addNetwork adds a network's objects according to its driver, and reports whether it receives VXLAN
// traffic from other nodes.
func addNetwork(c *datapath.Config, v View, n Network, local []Endpoint) (usesVXLAN bool) {
	switch n.Driver {
	case overlay.DriverBridge:
		addBridge(c, v, n, local)
	case overlay.DriverMacvlan:
		addMacvlan(c, v, n, local)
	case overlay.DriverIPvlan:
		addIPvlan(c, v, n, local)
	default:
		addOverlay(c, v, n, local)
		if n.HasMulticast() {
			addMulticast(c, n)
		}
		return true
	}
	return false
}
