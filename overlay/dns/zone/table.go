// Package zone holds a node's DNS data: the names and addresses in each network, and which of them
// each local workload may resolve.
//
// It does no I/O. A Table is immutable; Next returns its successor, at a cost proportional to the
// changes.
package zone

import (
	"cmp"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"sync"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/naming"
	"github.com/heddle-net/heddle/overlay/observed"
	"github.com/heddle-net/heddle/overlay/services"
)

// Domain is the suffix of all fully qualified names.
const Domain = naming.Domain

// Input is the state from which a Table is built.
type Input struct {
	Self     overlay.NodeID
	Networks []Network
	Local    []Endpoint
	// Excluded holds the drained nodes. Their endpoints are omitted if a name has others.
	Excluded map[overlay.NodeID]bool
	// Suspended holds the nodes whose daemons do not respond. Their endpoints are the last resort.
	Suspended map[overlay.NodeID]bool
}

// Network is a node's view of one network.
type Network struct {
	overlay.Network
	// Claims are the live records, sorted by endpoint and owner. This node's own are ignored.
	Claims   []*overlay.Claim
	Services []*services.Service // with their backends
	Fetching bool                // records of other nodes may be about to arrive
	// Unreached holds the nodes that count as suspended in this network only.
	Unreached map[overlay.NodeID]bool
	// Impaired holds the lossy and silent data paths of this network.
	Impaired map[overlay.NodeID]overlay.DataPath
}

// Endpoint is a local endpoint.
type Endpoint struct {
	ID        overlay.EndpointID
	Network   overlay.NetworkID
	Workload  string
	IPs       []netip.Addr
	Aliases   []string
	Labels    map[string]string
	Tags      []string // those that count under the network's policy
	Health    string   // as in overlay.Record
	Published bool     // its names are published; otherwise it can only send queries
	Namespace datapath.NS
	// ManagedNS is the name under /run/netns if heddle created the namespace, and otherwise "".
	ManagedNS   string
	EngineOwned bool // a container engine created the namespace and runs its own resolver there
	Podman      bool // netavark has attached it
	Host        bool // the host itself is the workload
	Device      bool // a laptop or phone, of which only the network's own traffic passes this node
	Priority    int  // as in plan.Endpoint
	NIC         NIC
	// HostDNSLink is the interface of a host that is attached with --dns, and otherwise "".
	HostDNSLink string
	IgnoredTags []string // those that Tags omits

	DNSServers []netip.Addr      // in place of the host's resolvers
	DNSReport  DNSReport         // if not nil, it replaces DNSServers
	Observed   observed.Workload // of Namespace

	// Start is non-nil until the engine has reported on the container, and the peers have acknowledged that.
	Start Start
	// AwaitsPeers is set along with Start if another node with the network is reachable.
	AwaitsPeers bool
}

// NIC holds the additional settings that DHCP needs for a virtual machine.
type NIC struct {
	Tap string
	MAC overlay.MAC
	MTU int // in bytes
}

// Table is a snapshot of a node's DNS data.
type Table struct {
	self      overlay.NodeID
	zones     map[overlay.NetworkID]*Zone
	local     []Endpoint
	excluded  map[overlay.NodeID]bool
	suspended map[overlay.NodeID]bool

	// The clients are indexed on first use, because most tables are replaced before that.
	indexOnce   sync.Once
	bySource    map[source]*Client
	byNS        map[datapath.NS]*Client
	byObserved  map[netip.Addr]*Client
	engineOwned map[datapath.NS]bool
	aliasHost   *Client // the host, if it is attached with --dns to a network that has aliases

	engineNamesOnce sync.Once
	engineNames     engineNames
}

// source identifies the sender of a query.
type source struct {
	network overlay.NetworkID
	ip      netip.Addr
}

// Next returns the successor of t, which may be nil.
func (t *Table) Next(in Input) *Table {
	if t == nil {
		t = &Table{}
	}
	next := &Table{
		self:      in.Self,
		zones:     make(map[overlay.NetworkID]*Zone, len(in.Networks)),
		local:     in.Local,
		excluded:  in.Excluded,
		suspended: in.Suspended,
	}

	published := make(map[overlay.NetworkID][]*Endpoint, len(in.Networks))
	for i := range in.Local {
		if e := &in.Local[i]; e.Published {
			published[e.Network] = append(published[e.Network], e)
		}
	}

	for _, n := range in.Networks {
		local := published[n.ID]
		slices.SortFunc(local, func(a, b *Endpoint) int { return cmp.Compare(a.ID, b.ID) })
		next.zones[n.ID] = t.zones[n.ID].next(in.Self, n, local)
	}
	return next
}

// HasSameClients reports whether two tables have the same networks and the same local endpoints, in
// the same order. They may differ in names, and so in answers. other may be nil.
func (t *Table) HasSameClients(other *Table) bool {
	if t == other {
		return true
	}
	return other != nil &&
		slices.EqualFunc(t.local, other.local, isSameClient) &&
		maps.EqualFunc(t.zones, other.zones, isSameNetwork)
}

func isSameClient(a, b Endpoint) bool {
	return a.hasSameNames(&b) &&
		a.Network == b.Network &&
		a.Namespace == b.Namespace &&
		a.ManagedNS == b.ManagedNS &&
		a.EngineOwned == b.EngineOwned &&
		a.Host == b.Host &&
		a.Priority == b.Priority &&
		a.NIC == b.NIC &&
		(!a.Podman || slices.Equal(a.bridgeAddrs(), b.bridgeAddrs())) &&
		slices.Equal(a.DNSServers, b.DNSServers) &&
		slices.Equal(a.Tags, b.Tags) && slices.Equal(a.IgnoredTags, b.IgnoredTags) &&
		maps.Equal(a.Labels, b.Labels)
}

func isSameNetwork(a, b *Zone) bool {
	return a.Fetching == b.Fetching && reflect.DeepEqual(&a.Network, &b.Network)
}

// indexClients creates a Client for each workload namespace, and indexes it by its addresses.
func (t *Table) indexClients() {
	endpointsByNS := make(map[datapath.NS][]Endpoint, len(t.local))
	for i, e := range t.local {
		if t.zones[e.Network] == nil {
			continue
		}
		if endpoints := endpointsByNS[e.Namespace]; endpoints != nil {
			endpointsByNS[e.Namespace] = append(endpoints, e)
		} else { // most workloads have one endpoint, which needs no copy
			endpointsByNS[e.Namespace] = t.local[i : i+1 : i+1]
		}
	}

	t.bySource = make(map[source]*Client, 2*len(t.local))
	t.byNS = make(map[datapath.NS]*Client, len(endpointsByNS))
	t.byObserved = map[netip.Addr]*Client{}
	t.engineOwned = map[datapath.NS]bool{}
	for ns, endpoints := range endpointsByNS {
		slices.SortFunc(endpoints, t.compareRouteOrder)
		t.addClient(ns, endpoints)
	}
}

// compareRouteOrder orders a workload's endpoints by overlay.RouteRank, whatever the metrics of their
// routes are. Internal networks have no default route, so they come last.
func (t *Table) compareRouteOrder(a, b Endpoint) int {
	zoneA, zoneB := t.zones[a.Network], t.zones[b.Network]
	switch {
	case zoneA.Internal && !zoneB.Internal:
		return 1
	case zoneB.Internal && !zoneA.Internal:
		return -1
	}

	rankA := overlay.RouteRank{Priority: a.Priority, Network: zoneA.Name, Endpoint: a.ID}
	rankB := overlay.RouteRank{Priority: b.Priority, Network: zoneB.Name, Endpoint: b.ID}
	return rankA.Compare(rankB)
}

// addClient indexes the client of a namespace. Its endpoints are in default route order.
func (t *Table) addClient(ns datapath.NS, endpoints []Endpoint) {
	client := &Client{
		Namespace: ns,
		Host:      endpoints[0].Host,
		ManagedNS: endpoints[0].ManagedNS,
		Endpoints: endpoints,
		table:     t,
	}
	t.byNS[ns] = client

	for _, e := range endpoints {
		if e.HostDNSLink != "" && len(t.zones[e.Network].aliasDomains) > 0 {
			t.aliasHost = client
		}
		if e.EngineOwned {
			t.engineOwned[ns] = true
		}
		if z := t.zones[e.Network]; !slices.Contains(client.zones, z) {
			client.zones = append(client.zones, z)
		}
		for _, ip := range e.IPs {
			t.bySource[source{network: e.Network, ip: ip}] = client
		}
	}
	client.setEngine(endpoints[0].Observed.Engine)
	t.indexObserved(client, endpoints[0].Observed)
}

// Client returns the local workload that has ip in the network, or nil. The table may be nil.
func (t *Table) Client(network overlay.NetworkID, ip netip.Addr) *Client {
	if t == nil {
		return nil
	}
	t.indexOnce.Do(t.indexClients)
	return t.bySource[source{network: network, ip: ip}]
}

// ClientIn returns the client in namespace ns, or nil. The table may be nil.
func (t *Table) ClientIn(ns datapath.NS) *Client {
	if t == nil {
		return nil
	}
	t.indexOnce.Do(t.indexClients)
	return t.byNS[ns]
}

// IsEngineOwned reports whether a container engine created ns and runs its own resolver there.
func (t *Table) IsEngineOwned(ns datapath.NS) bool {
	t.indexOnce.Do(t.indexClients)
	return t.engineOwned[ns]
}

// Clients returns all local clients.
func (t *Table) Clients() []*Client {
	t.indexOnce.Do(t.indexClients)
	return slices.AppendSeq(make([]*Client, 0, len(t.byNS)), maps.Values(t.byNS))
}

// HostClient returns a client for queries from the host that sees only the given network. It
// returns nil if the network is not on this node.
func (t *Table) HostClient(network overlay.NetworkID) *Client {
	if t == nil || t.zones[network] == nil {
		return nil
	}
	zones := []*Zone{t.zones[network]}
	return &Client{Host: true, zones: zones, searchOrder: zones, table: t}
}

// Zones returns the zones by network ID.
func (t *Table) Zones() map[overlay.NetworkID]*Zone {
	if t == nil {
		return nil
	}
	return t.zones
}
