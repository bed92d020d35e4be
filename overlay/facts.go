package overlay

import (
	"iter"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay/immutable"
)

// Facts are what the managers have agreed on, as one node may see it, at one revision:
// every node row and removal, and the rows and leases of the networks in which this node
// has a lease. A Facts value is never changed after it was published; Delta.Apply makes a
// new one.
type Facts struct {
	V        int    `json:"v"`
	Revision uint64 `json:"revision"` // Raft index of the newest change in it
	// Digest is of all that the managers have told up to that revision: it tells this history from
	// another one with the same numbers. Level 7.
	Digest string `json:"digest,omitempty"`
	// Own counts the changes of the networks among these that are this node's own, which no manager
	// knows of. It stays on the node.
	Own uint64 `json:"-"`
	Place
	// Level is the cluster's feature level. Managers that said nothing of it have the first, and
	// facts without it may lack what their reader did not know: they are fetched anew, whole.
	Level int `json:"level,omitempty"`
	// Reads is the feature level of the build that took them in, which has left out what it did not
	// know. Managers say nothing of it, nor did builds before the fourth level.
	Reads  int       `json:"reads,omitempty"`
	Params Params    `json:"params"`
	CA     []byte    `json:"ca"` // the CA's certificate, DER
	CAKey  []byte    `json:"caKey"`
	Ring   []RingKey `json:"ring"`
	// Made is when the keys were made; level 7.
	Made KeyTimes `json:"made,omitzero"`
	// AES-256; the first encrypts, all decrypt
	GossipKeys [][]byte                          `json:"gossipKeys"`
	Nodes      map[NodeID]Node                   `json:"nodes"`
	Removals   map[NodeID]Signed                 `json:"removals"`
	Networks   immutable.Map[NetworkID, Network] `json:"networks"`
	Leases     map[NetworkID]map[NodeID]Signed   `json:"leases"`
	// Services are those of the networks above, and those that are published on every node.
	Services immutable.Map[ServiceID, Service] `json:"services,omitzero"`
	// Catalog is every network's row, for a worker, whose Networks are not all; level 5.
	Catalog immutable.Map[NetworkID, Network] `json:"catalog,omitzero"`
	// Floating are the floating addresses, sorted; level 9.
	Floating []FloatingAddress `json:"floating,omitempty"`
	// Checkpoint is a signed [Checkpoint]; level 10.
	Checkpoint Signed `json:"checkpoint,omitzero"`
}

// All are the cluster's networks, whoever takes part in them. Managers below level 5 tell a worker
// of its own alone.
func (f *Facts) All() iter.Seq2[NetworkID, Network] { return f.all().All() }

// Network is one of All.
func (f *Facts) Network(id NetworkID) (Network, bool) { return f.all().Get(id) }

func (f *Facts) all() immutable.Map[NetworkID, Network] {
	if f.Catalog.Len() > 0 {
		return f.Catalog
	}
	return f.Networks
}

// Delta is the difference between two Facts. Rows replace rows of the same key; Gone lists
// take rows away, a network before rows of it come.
type Delta struct {
	V          int               `json:"v"`
	Revision   uint64            `json:"revision"`
	Digest     string            `json:"digest,omitempty"`
	Full       *Facts            `json:"full,omitempty"` // the whole state instead of a difference
	Level      int               `json:"level,omitempty"`
	Params     *Params           `json:"params,omitempty"`
	CA         []byte            `json:"ca,omitempty"` // with CAKey and Made, when keys changed
	CAKey      []byte            `json:"caKey,omitempty"`
	Made       KeyTimes          `json:"made,omitzero"`
	Ring       []RingKey         `json:"ring,omitempty"`
	GossipKeys [][]byte          `json:"gossipKeys,omitempty"`
	Nodes      []Node            `json:"nodes,omitempty"`
	Removals   map[NodeID]Signed `json:"removals,omitempty"`
	Networks   []Network         `json:"networks,omitempty"`
	Leases     []LeaseRow        `json:"leases,omitempty"`
	Services   []Service         `json:"services,omitempty"`
	GoneServs  []ServiceID       `json:"goneServices,omitempty"`
	GoneNodes  []NodeID          `json:"goneNodes,omitempty"`
	GoneNets   []NetworkID       `json:"goneNetworks,omitempty"` // with all their leases
	GoneLeases []LeaseRow        `json:"goneLeases,omitempty"`   // Signed is empty
	Catalog    []Network         `json:"catalog,omitempty"`
	GoneCat    []NetworkID       `json:"goneCatalog,omitempty"`
	Floating   []FloatingAddress `json:"floating,omitzero"`   // all, if they changed; else nil
	Checkpoint Signed            `json:"checkpoint,omitzero"` // if it changed
}

// LeaseRow is a signed lease with the key it is stored under.
type LeaseRow struct {
	Network NetworkID `json:"network"`
	Node    NodeID    `json:"node"`
	Lease   Signed    `json:"lease,omitzero"`
}

// Apply makes the Facts that follow f. Applying a delta twice is harmless.
func (d Delta) Apply(f *Facts) *Facts {
	if d.Full != nil {
		return d.Full
	}
	n := *f
	n.Revision, n.Digest = d.Revision, d.Digest
	if d.Ring != nil {
		n.Ring = d.Ring
	}
	if d.CA != nil {
		n.CA, n.CAKey, n.Made = d.CA, d.CAKey, d.Made
	}
	if d.GossipKeys != nil {
		n.GossipKeys = d.GossipKeys
	}
	if d.Level != 0 {
		n.Level = d.Level
	}
	if d.Floating != nil {
		n.Floating = append([]FloatingAddress(nil), d.Floating...) // none is nil
	}
	if d.Params != nil {
		n.Params = *d.Params
	}
	if d.Checkpoint.Body != nil {
		n.Checkpoint = d.Checkpoint
	}
	n.Nodes = changed(f.Nodes, d.Nodes, func(r Node) NodeID { return r.ID }, d.GoneNodes)
	if len(d.Removals) > 0 {
		n.Removals = cloned(f.Removals)
		maps.Copy(n.Removals, d.Removals)
	}
	network := func(r Network) NetworkID { return r.ID }
	n.Networks = f.Networks.With(d.GoneNets, immutable.ByKey(d.Networks, network))
	if len(d.Leases)+len(d.GoneLeases)+len(d.GoneNets) > 0 {
		n.Leases = d.leases(f.Leases)
	}
	n.Catalog = f.Catalog.With(d.GoneCat, immutable.ByKey(d.Catalog, network))
	n.Services = f.Services.With(d.GoneServs,
		immutable.ByKey(d.Services, func(r Service) ServiceID { return r.ID }))
	return &n
}

// leases is the leases after the delta. A network without a lease has no entry.
func (d Delta) leases(old map[NetworkID]map[NodeID]Signed) map[NetworkID]map[NodeID]Signed {
	all := cloned(old)
	for _, id := range d.GoneNets {
		delete(all, id)
	}
	mine := map[NetworkID]bool{} // cloned already
	of := func(id NetworkID) map[NodeID]Signed {
		if !mine[id] {
			all[id], mine[id] = cloned(all[id]), true
		}
		return all[id]
	}
	for _, row := range d.Leases {
		of(row.Network)[row.Node] = row.Lease
	}
	for _, row := range d.GoneLeases {
		delete(of(row.Network), row.Node)
	}
	for id := range mine {
		if len(all[id]) == 0 {
			delete(all, id)
		}
	}
	return all
}

// changed is the rows of old by their keys, with others in place of some and without those that are
// gone: old itself where nothing changes.
func changed[K comparable, R any](old map[K]R, rows []R, key func(R) K, gone []K) map[K]R {
	if len(rows)+len(gone) == 0 {
		return old
	}
	all := cloned(old)
	for _, id := range gone {
		delete(all, id)
	}
	for _, r := range rows {
		all[key(r)] = r
	}
	return all
}

func cloned[K comparable, V any](m map[K]V) map[K]V {
	if m == nil {
		return map[K]V{}
	}
	return maps.Clone(m)
}

// Since is the revision at which the facts speak of a network: who keeps it counts.
func (f *Facts) Since(n Network) uint64 {
	if n.Scope() == ScopeNode {
		return f.Own
	}
	return f.Revision
}

// Trust is what the facts let this node check.
func (f *Facts) Trust() Trust {
	t := Trust{
		Place: f.Place, CA: f.CAKey, Ring: f.Ring, Removed: make(map[NodeID]bool, len(f.Removals)),
		Nodes: f.Nodes, Leases: f.Leases,
	}
	for id := range f.Removals {
		t.Removed[id] = true
	}
	return t
}

// Removed says whether a node is out of the cluster.
func (f *Facts) Removed(id NodeID) bool {
	_, out := f.Removals[id]
	return out
}

// NodeName is what a node is called, or the beginning of its ID where that is not known.
func (f *Facts) NodeName(id NodeID) string {
	if n, known := f.Nodes[id]; known {
		return n.Name
	}
	return id.Short()
}

// Participants are the nodes with a lease in the network, sorted.
func (f *Facts) Participants(id NetworkID) []NodeID {
	return slices.Sorted(maps.Keys(f.Leases[id]))
}

// Managers are the nodes with the manager role, sorted by ID.
func (f *Facts) Managers() []Node {
	var out []Node
	for _, id := range slices.Sorted(maps.Keys(f.Nodes)) {
		if f.Nodes[id].Role == Manager {
			out = append(out, f.Nodes[id])
		}
	}
	return out
}
