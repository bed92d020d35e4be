package state

import (
	"cmp"
	"crypto/ed25519"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/immutable"
)

// StateFor returns the cluster state that a node may see.
//
// A manager sees everything. A worker sees all nodes, the networks in which it has a lease along
// with their services, and all ingress services along with their networks. From feature level 5 it
// also sees the definitions of all networks. A non-member sees the removals, so that it can find
// its own.
func (s *State) StateFor(node overlay.NodeID) *overlay.ClusterState {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.t
	f := &overlay.ClusterState{
		V: 1, Revision: t.revision, Digest: t.digest, Place: t.Place, Level: t.level,
		Params: t.Params, CA: t.CA, Ring: t.Ring, Made: t.keyTimes(),
		Nodes: map[overlay.NodeID]overlay.Node{}, Removals: t.removals.share(),
		Networks: immutable.Of(map[overlay.NetworkID]overlay.Network{}),
		Leases:   map[overlay.NetworkID]map[overlay.NodeID]overlay.Signed{},
	}
	f.CAKey = t.publicCAKey()
	row, member := t.nodes.m[node]
	if !member {
		return f
	}
	f.GossipKeys, f.Nodes, f.Floating = t.GossipKeys, t.nodes.share(), t.Floating
	f.EgressIPs, f.Checkpoint = t.EgressIPs, t.signedCheckpoint()
	visible := map[overlay.NetworkID]overlay.Network{}
	put := func(id overlay.NetworkID) {
		n := t.networks.m[id]
		visible[id] = n.def
		if len(n.leases) > 0 {
			f.Leases[id] = n.leases
		}
	}
	if row.Role == overlay.Manager {
		for id := range t.networks.m {
			put(id)
		}
	} else {
		for id := range t.leased[node] {
			put(id)
		}
		if t.level >= catalogLevel {
			catalog := map[overlay.NetworkID]overlay.Network{}
			for id, n := range t.networks.m {
				catalog[id] = n.def
			}
			f.Catalog = immutable.Of(catalog)
		}
	}
	t.putServices(f, visible)
	f.Networks = immutable.Of(visible)
	return f
}

// catalogLevel is the first feature level at which workers see all networks.
const catalogLevel = 5

// putServices adds to f the services of the networks in visible, and all ingress services. It adds
// the networks of the latter to visible.
func (t *tables) putServices(f *overlay.ClusterState, visible map[overlay.NetworkID]overlay.Network) {
	services := map[overlay.ServiceID]overlay.Service{}
	put := func(id overlay.ServiceID) { services[id] = *t.services.m[id] }
	for id := range visible {
		for s := range t.pools[id].services {
			put(s)
		}
	}
	for id := range t.ingress {
		visible[id] = t.networks.m[id].def
		for s := range t.pools[id].services {
			if t.services.m[s].Ingress() {
				put(s)
			}
		}
	}
	f.Services = immutable.Of(services)
}

// Since returns the changes visible to a node after revision rev. The delta is empty if rev is
// current or newer. If Since reports false, no delta is available and the caller must send StateFor
// in Delta.Full.
func (s *State) Since(rev uint64, node overlay.NodeID) (overlay.Delta, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.t
	d := overlay.Delta{V: 1, Revision: max(rev, t.revision), Digest: t.digest}
	if rev >= t.revision {
		return d, true
	}
	changes, ok := s.journal.since(rev)
	row, member := t.nodes.m[node]
	if !ok || !member || changes[key{table: tRole, node: node}] {
		return overlay.Delta{}, false
	}
	w := &deltaBuilder{t, node, row.Role == overlay.Manager, changes, &d, map[overlay.ServiceID]bool{}}
	for k := range changes {
		w.row(k)
	}
	w.sort()
	if t.CheckpointIndex > rev {
		d.Checkpoint = t.signedCheckpoint()
	}
	return d, true
}

// deltaBuilder builds the delta for one node.
type deltaBuilder struct {
	t       *tables
	node    overlay.NodeID
	all     bool // the node sees every network
	changes map[key]bool
	d       *overlay.Delta
	added   map[overlay.ServiceID]bool // services already in d
}

func (w *deltaBuilder) row(k key) {
	switch t := w.t; k.table {
	case tNode:
		if row, ok := t.nodes.m[k.node]; ok {
			w.d.Nodes = append(w.d.Nodes, row)
		} else {
			w.d.GoneNodes = append(w.d.GoneNodes, k.node)
		}
	case tRemoval:
		if w.d.Removals == nil {
			w.d.Removals = map[overlay.NodeID]overlay.Signed{}
		}
		w.d.Removals[k.node] = t.removals.m[k.node]
	case tKeys:
		w.keys()
	case tParams:
		p := t.Params
		w.d.Params = &p
	case tFloating:
		w.d.Floating = append([]overlay.FloatingAddress{}, t.Floating...)
	case tEgressIPs:
		w.d.EgressIPs = append([]overlay.EgressIP{}, t.EgressIPs...)
	case tLevel:
		w.d.Level = t.level
		w.keys()
		for id := range t.networks.m { // the new level may enable the catalog
			if !w.changes[key{table: tNetwork, network: id}] {
				w.catalog(id)
			}
		}
	case tNetwork:
		w.network(k.network)
		w.catalog(k.network)
	case tIngress:
		if !w.participates(k.network) && !w.changes[key{table: tNetwork, network: k.network}] {
			w.network(k.network)
		}
	case tLease:
		w.lease(k)
	case tService:
		w.service(k.service, k.network)
	}
}

func (w *deltaBuilder) keys() {
	t := w.t
	w.d.Ring, w.d.GossipKeys = t.Ring, t.GossipKeys
	if t.level >= keyTimesLevel {
		w.d.CA, w.d.CAKey, w.d.Made = t.CA, t.publicCAKey(), t.keyTimes()
	}
}

// publicCAKey returns the CA's public key, or nil before the cluster is initialized.
func (t *tables) publicCAKey() []byte {
	if t.CAKey == nil {
		return nil
	}
	return t.CAKey.Public().(ed25519.PublicKey)
}

// participates reports whether the node sees a network's leases and all its services.
func (w *deltaBuilder) participates(id overlay.NetworkID) bool {
	return w.all || w.t.leased[w.node][id]
}

// network adds a network whose row has changed, or whose visibility through ingress services has.
func (w *deltaBuilder) network(id overlay.NetworkID) {
	if n, ok := w.t.networks.m[id]; ok && (w.participates(id) || w.t.ingress[id] > 0) {
		w.d.Networks = append(w.d.Networks, n.def)
	} else if w.all || w.changes[key{table: tIngress, network: id}] {
		w.d.GoneNets = append(w.d.GoneNets, id)
	}
}

// catalog adds a network to a worker's catalog, whether or not the worker participates in it.
func (w *deltaBuilder) catalog(id overlay.NetworkID) {
	if w.all || w.t.level < catalogLevel {
		return
	}
	if n, ok := w.t.networks.m[id]; ok {
		w.d.Catalog = append(w.d.Catalog, n.def)
	} else {
		w.d.GoneCat = append(w.d.GoneCat, id)
	}
}

// service adds a service that is or was in the given network.
func (w *deltaBuilder) service(id overlay.ServiceID, network overlay.NetworkID) {
	if w.added[id] {
		return
	}
	s, ok := w.t.services.m[id]
	switch {
	case ok && (w.participates(s.Network) || s.Ingress()):
		w.d.Services = append(w.d.Services, *s)
	case w.participates(network), w.changes[key{table: tLease, node: w.node, network: network}],
		w.changes[key{table: tUnpublished, service: id}]:
		w.d.GoneServs = append(w.d.GoneServs, id)
	default: // the node never saw it
		return
	}
	w.added[id] = true
}

// services adds all services of a network that the node has joined or left.
func (w *deltaBuilder) services(id overlay.NetworkID) {
	if p, ok := w.t.pools[id]; ok {
		for s := range p.services {
			w.service(s, id)
		}
	}
}

// lease adds a changed lease. The node's own lease determines whether it sees the network at all.
func (w *deltaBuilder) lease(k key) {
	n, ok := w.t.networks.m[k.network]
	if w.all {
		if ok {
			w.addLease(n, k)
		}
		return
	}
	if !ok || !w.t.leased[w.node][k.network] {
		if k.node == w.node {
			w.d.GoneNets = append(w.d.GoneNets, k.network)
			w.services(k.network)
		}
		return
	}
	joined := w.changes[key{table: tJoined, node: w.node, network: k.network}]
	if joined && k.node == w.node {
		w.d.Networks = append(w.d.Networks, n.def)
		for node, lease := range n.leases {
			w.d.Leases = append(w.d.Leases, overlay.LeaseRow{
				Network: k.network, Node: node, Lease: lease,
			})
		}
		w.services(k.network)
		return
	}
	if _, hasLease := n.leases[k.node]; !joined || !hasLease { // on joining, all current leases are added above
		w.addLease(n, k)
	}
}

func (w *deltaBuilder) addLease(n *network, k key) {
	row := overlay.LeaseRow{Network: k.network, Node: k.node}
	if lease, ok := n.leases[k.node]; ok {
		row.Lease = lease
		w.d.Leases = append(w.d.Leases, row)
	} else {
		w.d.GoneLeases = append(w.d.GoneLeases, row)
	}
}

// sort puts the rows in canonical order, so that equal deltas have the same encoding.
func (w *deltaBuilder) sort() {
	d := w.d
	slices.SortFunc(d.Nodes, func(a, b overlay.Node) int {
		return strings.Compare(string(a.ID), string(b.ID))
	})
	network := func(a, b overlay.Network) int { return strings.Compare(string(a.ID), string(b.ID)) }
	slices.SortFunc(d.Networks, network)
	slices.SortFunc(d.Catalog, network)
	slices.Sort(d.GoneCat)
	lease := func(a, b overlay.LeaseRow) int {
		return cmp.Or(strings.Compare(string(a.Network), string(b.Network)),
			strings.Compare(string(a.Node), string(b.Node)))
	}
	slices.SortFunc(d.Leases, lease)
	slices.SortFunc(d.GoneLeases, lease)
	slices.Sort(d.GoneNodes)
	slices.Sort(d.GoneNets)
	d.GoneNets = slices.Compact(d.GoneNets)
	slices.SortFunc(d.Services, func(a, b overlay.Service) int {
		return strings.Compare(string(a.ID), string(b.ID))
	})
	slices.Sort(d.GoneServs)
}

// clonedWith returns a copy of m with k set to v, or with k deleted if put is false.
func clonedWith[K comparable, V any](m map[K]V, k K, v V, put bool) map[K]V {
	out := make(map[K]V, len(m)+1)
	maps.Copy(out, m)
	if put {
		out[k] = v
	} else {
		delete(out, k)
	}
	return out
}
