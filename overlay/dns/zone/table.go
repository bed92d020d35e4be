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
	"github.com/heddle-net/heddle/overlay/services"
)

// Domain is the suffix of all fully qualified names.
const Domain = naming.Domain

// Input is the state from which a Table is built.
type Input struct {
	Self     overlay.NodeID
	Networks []Network
	Own      []Endpoint
	// Excluded holds the nodes whose endpoints are omitted from DNS because they are draining.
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
	Partial  bool                // records of other nodes may still be missing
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
	Host        bool // the host itself is the workload
	Device      bool // a laptop or phone, of which only the network's own traffic passes this node
	Priority    int  // as in plan.Endpoint
	NIC         NIC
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
	indexed     sync.Once
	clients     map[source]*Client
	byNS        map[datapath.NS]*Client
	engineOwned map[datapath.NS]bool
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
		self: in.Self, zones: make(map[overlay.NetworkID]*Zone, len(in.Networks)), local: in.Own,
		excluded: in.Excluded, suspended: in.Suspended,
	}
	byNetwork := make(map[overlay.NetworkID][]*Endpoint, len(in.Networks))
	for i := range in.Own {
		if e := &in.Own[i]; e.Published {
			byNetwork[e.Network] = append(byNetwork[e.Network], e)
		}
	}
	for _, n := range in.Networks {
		own := byNetwork[n.ID]
		slices.SortFunc(own, func(a, b *Endpoint) int { return cmp.Compare(a.ID, b.ID) })
		next.zones[n.ID] = t.zones[n.ID].next(in.Self, n, own)
	}
	return next
}

// HasSameClients reports whether two tables have the same networks and the same local endpoints, in
// the same order. They may differ in names, and so in answers. o may be nil.
func (t *Table) HasSameClients(o *Table) bool {
	return t == o || o != nil && slices.EqualFunc(t.local, o.local, isSameClient) &&
		maps.EqualFunc(t.zones, o.zones, func(a, b *Zone) bool {
			return a.Partial == b.Partial && reflect.DeepEqual(&a.Network, &b.Network)
		})
}

func isSameClient(e, o Endpoint) bool {
	return e.equal(&o) && e.Network == o.Network && e.Namespace == o.Namespace && e.ManagedNS == o.ManagedNS &&
		e.EngineOwned == o.EngineOwned && e.Host == o.Host && e.Priority == o.Priority && e.NIC == o.NIC &&
		maps.Equal(e.Labels, o.Labels)
}

// indexClients creates a Client for each workload namespace, and indexes it by its addresses.
func (t *Table) indexClients() {
	byNS := make(map[datapath.NS][]Endpoint, len(t.local))
	for i, e := range t.local {
		if t.zones[e.Network] == nil {
			continue
		}
		if all := byNS[e.Namespace]; all != nil {
			byNS[e.Namespace] = append(all, e)
		} else { // most workloads have one endpoint, which needs no copy
			byNS[e.Namespace] = t.local[i : i+1 : i+1]
		}
	}
	t.clients, t.byNS, t.engineOwned = make(map[source]*Client, 2*len(t.local)),
		make(map[datapath.NS]*Client, len(byNS)), map[datapath.NS]bool{}
	for ns, all := range byNS {
		rank := func(e Endpoint) overlay.RouteRank {
			return overlay.RouteRank{
				Priority: e.Priority, Network: t.zones[e.Network].Name, Endpoint: e.ID,
			}
		}
		slices.SortFunc(all, func(a, b Endpoint) int {
			// Internal networks have no default route, so they come last.
			if in := t.zones[a.Network].Internal; in != t.zones[b.Network].Internal {
				return map[bool]int{true: 1, false: -1}[in]
			}
			return rank(a).Compare(rank(b))
		})
		a := &Client{Namespace: ns, Host: all[0].Host, ManagedNS: all[0].ManagedNS, Endpoints: all, table: t}
		t.byNS[ns] = a
		for _, e := range all {
			if e.EngineOwned {
				t.engineOwned[ns] = true
			}
			if z := t.zones[e.Network]; !slices.Contains(a.zones, z) {
				a.zones = append(a.zones, z)
			}
			for _, ip := range e.IPs {
				t.clients[source{e.Network, ip}] = a
			}
		}
	}
}

// Client returns the local workload that has ip in the network, or nil. The table may be nil.
func (t *Table) Client(network overlay.NetworkID, ip netip.Addr) *Client {
	if t == nil {
		return nil
	}
	t.indexed.Do(t.indexClients)
	return t.clients[source{network, ip}]
}

// ClientIn returns the client in namespace ns, or nil. The table may be nil.
func (t *Table) ClientIn(ns datapath.NS) *Client {
	if t == nil {
		return nil
	}
	t.indexed.Do(t.indexClients)
	return t.byNS[ns]
}

// IsEngineOwned reports whether a container engine created ns and runs its own resolver there.
func (t *Table) IsEngineOwned(ns datapath.NS) bool {
	t.indexed.Do(t.indexClients)
	return t.engineOwned[ns]
}

// Clients returns all local clients.
func (t *Table) Clients() []*Client {
	t.indexed.Do(t.indexClients)
	return slices.AppendSeq(make([]*Client, 0, len(t.byNS)), maps.Values(t.byNS))
}

// HostClient returns a client for queries from the host that sees only the given network. It
// returns nil if the network is not on this node.
func (t *Table) HostClient(network overlay.NetworkID) *Client {
	if t == nil || t.zones[network] == nil {
		return nil
	}
	return &Client{Host: true, zones: []*Zone{t.zones[network]}, table: t}
}

// Zones returns the zones by network ID.
func (t *Table) Zones() map[overlay.NetworkID]*Zone {
	if t == nil {
		return nil
	}
	return t.zones
}
