package agent

import (
	"bytes"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/agent/conflicts"
	"github.com/heddle-net/heddle/overlay/agent/leases"
	"github.com/heddle-net/heddle/overlay/agent/records"
	"github.com/heddle-net/heddle/overlay/agent/sharedip"
	"github.com/heddle-net/heddle/overlay/plan"
)

// lingerTime is how long a network's kernel objects outlive its last local endpoint.
const lingerTime = time.Minute

// network is the node's state for a network that it participates in. It is owned by the loop.
type network struct {
	def         overlay.Network // zero until the cluster state or a grant defines it
	lingerUntil time.Time       // when its kernel objects may be removed, if it has no endpoints
	excluded    bool            // the policy does not admit this node
	ingressOnly bool            // it is set up only to forward ingress ports, as of the latest view

	// See lingerForResets.
	forwardedIn *overlay.ClusterState // of the latest view, if that had the network only for its ingress ports
	resetWaits  int

	// Leases.
	leases        map[overlay.NodeID]overlay.Signed
	revision      uint64           // revision of leases
	digest        string           // of the history up to revision, if known
	savedRevision uint64           // revision on disk
	addrs         leases.Allocator // this node's addresses
	refill        chan struct{}    // closed when the refill in progress ends; nil if there is none
	refillFailed  bool             // the last refill reached no manager
	entering      bool             // a lease is being requested for an ingress service or egress IP
	reclaiming    bool             // addresses in use but missing from the lease are being requested
	leaseChecked  bool             // the current lease has been compared with the addresses in use
	ipamMu        sync.Mutex       // held while addresses are requested from or released to an IPAM plugin

	// Local endpoints.
	records        *records.Log         // this node's records
	pendingDeletes []overlay.EndpointID // deleted endpoints whose rows may still be on disk

	fetch fetch // of the other participants' records

	// Carried from one plan to the next.
	services serviceState
	mtu      plan.MTUTracker
	macs     conflicts.MACs
	claims   access.ClaimFilter
	planned  participantList

	ingressBackends backendFilter
	knownTurns      sharedip.KnownTurns
}

// network returns the entry for id, creating it if necessary.
func (st *state) network(id overlay.NetworkID) *network {
	n := st.networks[id]
	if n == nil {
		n = &network{records: records.Load(id, records.Counter{}, nil)}
		st.networks[id] = n
	}
	return n
}

// change returns a new Change for the network that includes all unsaved deletions and records.
func (n *network) change() Change {
	return Change{
		Network: n.def.ID,
		Counter: n.records.Counter(),
		Delete:  slices.Clone(n.pendingDeletes),
		Records: n.records.Reissued(),
	}
}

// changeWithRow is like change, and also saves an endpoint's row.
func (n *network) changeWithRow(row Row) Change {
	change := n.change()
	change.Put = &row
	return change
}

func (n *network) networkLeases() NetworkLeases {
	return NetworkLeases{Network: n.def, Leases: n.leases, Revision: n.revision, Digest: n.digest}
}

// isParticipant reports whether the node has a lease in the network.
func (n *network) isParticipant(node overlay.NodeID) bool {
	_, ok := n.leases[node]
	return ok
}

// hasLeft reports whether the node participated in the network without addresses, and no longer
// does.
func (n *network) hasLeft(cluster *overlay.ClusterState, self overlay.NodeID) bool {
	_, stillParticipates := cluster.Leases[n.def.ID][self]
	return n.isParticipant(self) && !stillParticipates && n.addrs.IsEmpty()
}

func (n *network) participants() []overlay.NodeID { return slices.Sorted(maps.Keys(n.leases)) }

// updateNetwork applies a network's definition and leases, unless newer ones are known.
func (st *state) updateNetwork(grant NetworkLeases) *network {
	n := st.network(grant.Network.ID)
	if grant.Revision < n.revision {
		return n
	}

	if !bytes.Equal(n.leases[st.Self].Body, grant.Leases[st.Self].Body) {
		n.leaseChecked = false
	}
	n.def = st.withLocalParent(grant.Network, n.def)
	n.leases = grant.Leases
	n.revision = grant.Revision
	n.digest = grant.Digest
	st.newestGrant.note(grant)

	if signed, ok := grant.Leases[st.Self]; ok {
		var lease overlay.Lease
		if err := signed.Decode(overlay.DomainLease, &lease); err == nil {
			n.addrs.Update(lease)
		}
	}
	return n
}

// applyClusterState applies the latest cluster state and passes each network's participants to
// gossip.
func (st *state) applyClusterState() {
	cluster := st.Cluster.State()
	if _, removed := cluster.Removals[st.Self]; removed && !st.removed {
		st.removed = true
		st.Log.Warn("this node was removed from the cluster; tearing down its overlay networks",
			"node", st.Self)
	}

	st.updateNetworks(cluster)
	st.reconcileNetworks(cluster)
	st.setParticipants(cluster)
	st.enterTransitNetworks()

	for id, n := range st.networks { // fetching requires the participants set above
		if n.def.ID != "" {
			st.trackAdmission(n)
			st.fetchRecords(id)
		}
	}
}

// updateNetworks applies the definitions and leases of the networks in which this node participates.
func (st *state) updateNetworks(cluster *overlay.ClusterState) {
	st.networksFrom = cluster
	for id, nodeLeases := range cluster.Leases {
		if _, participates := nodeLeases[st.Self]; participates {
			def := cluster.Networks.At(id)
			st.updateNetwork(NetworkLeases{
				Network: def, Leases: nodeLeases, Revision: cluster.Since(def), Digest: cluster.Digest,
			})
		}
	}
}

// reconcileNetworks checks the node's lease in each network, and forgets the networks that were removed
// or that the node has left.
func (st *state) reconcileNetworks(cluster *overlay.ClusterState) {
	for id, n := range st.networks {
		if n.def.ID == "" || cluster.Since(n.def) < n.revision {
			continue
		}
		if mustStay := st.reconcileLease(cluster, n); mustStay {
			continue
		}

		st.lingerForResets(n, cluster)
		_, listed := cluster.Networks.Get(id)
		gone := !listed || n.hasLeft(cluster, st.Self)
		if gone && !st.staysForResets(n, cluster) && cluster.Since(n.def) > n.revision {
			st.forgetNetwork(id)
		}
	}
}

// setParticipants passes the managers and each network's participants to gossip.
func (st *state) setParticipants(cluster *overlay.ClusterState) {
	participants := map[overlay.NetworkID][]overlay.NodeID{}
	for id, nodeLeases := range cluster.Leases { // a manager observes all networks
		participants[id] = slices.Sorted(maps.Keys(nodeLeases))
	}
	for id, n := range st.networks {
		if n.def.ID != "" {
			participants[id] = n.participants()
		}
	}

	var managers []overlay.NodeID
	for _, m := range cluster.Managers() {
		managers = append(managers, m.ID)
	}
	st.Peers.SetParticipants(participants, managers)
}

// forgetNetwork drops a removed network and its remaining endpoints.
func (st *state) forgetNetwork(id overlay.NetworkID) {
	for _, e := range st.endpoints {
		if e.Network == id {
			st.Log.Warn("dropping endpoint because its network was removed",
				"network", id, "endpoint", e.ID)
			st.health.Stop(e.ID)
			delete(st.endpoints, e.ID)
		}
	}

	delete(st.networks, id)
	st.spawn(func(a *Agent) { a.saveOrDefer(Change{Network: id, DeleteNetwork: true}) })
}

// findNetwork finds a network by name, ID or prefix among those in which this node has a lease.
func (st *state) findNetwork(ref string) *network {
	var leased []*network
	for _, n := range st.networks {
		if n.isParticipant(st.Self) {
			leased = append(leased, n)
		}
	}

	n, err := findAmong(st.Cluster.State(), ref, leased)
	if err != nil {
		return nil
	}
	return n
}

// adoptLocalNetworks loads the node-local networks. A node gets a new identity when it leaves a
// cluster, so records signed under the old one are reissued in a new incarnation.
func (st *state) adoptLocalNetworks() {
	cluster := st.Cluster.State()
	for id, def := range cluster.Networks.All() {
		if def.Scope() != overlay.ScopeNode {
			continue
		}

		n := st.updateNetwork(NetworkLeases{Network: def, Leases: cluster.Leases[id], Revision: cluster.Own})
		if n.records.SignedByOtherNode(st.Self) {
			n.records.Renew(n.records.Counter().Incarnation + 1)
		}
	}
}

// isTornDown reports whether n belongs to a cluster that this node was removed from.
func (st *state) isTornDown(n *network) bool {
	return st.removed && n.def.Scope() != overlay.ScopeNode
}

// findAmong finds a network by name, ID or ID prefix. Node-local networks take precedence. If ref
// is the name of any other network, it is not treated as an ID prefix.
func findAmong(cluster *overlay.ClusterState, ref string, among []*network) (*network, error) {
	// Sort the scope "node" before "cluster".
	slices.SortFunc(among, func(x, y *network) int {
		return -strings.Compare(x.def.Scope(), y.def.Scope())
	})
	n, err := overlay.Find("network", ref, among, func(n *network) (string, string) {
		return string(n.def.ID), n.def.Name
	})

	if err != nil || n.def.Name == ref || string(n.def.ID) == ref {
		return n, err
	}

	for _, other := range cluster.All() {
		if other.Name == ref {
			return nil, overlay.Errorf(overlay.NotFound, "this node has no endpoints in network %s", ref)
		}
	}
	return n, nil
}

// withLocalParent returns def with the "parent" option set to this node's parent interface.
func (c *common) withLocalParent(def, before overlay.Network) overlay.Network {
	if len(def.Parents) == 0 {
		return def
	}

	links, err := c.Datapath.LinkNames(datapath.NS{})
	if err != nil {
		c.Log.Warn("failed to list host interfaces; keeping the current parent interfaces", "err", err)
		links = []string{before.Parent()}
	}

	def.Options = maps.Clone(def.Options)
	if def.Options == nil {
		def.Options = map[string]string{}
	}
	def.Options["parent"] = def.Parents.On(c.Self, links, before.Parent())
	return def
}
