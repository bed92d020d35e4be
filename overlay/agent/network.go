package agent

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/conflicts"
	"github.com/heddle-net/heddle/overlay/agent/leases"
	"github.com/heddle-net/heddle/overlay/agent/records"
	"github.com/heddle-net/heddle/overlay/plan"
)

const (
	// how long a network's kernel objects outlive its last endpoint here
	lingerTime  = time.Minute
	syncTimeout = 2 * time.Second // for what the participants hold, at a first attach
	// until a fetch that failed is done again; doubles to syncMost
	syncFirst = 100 * time.Millisecond
	syncMost  = time.Second
	// for others to say what they host, until published ports follow what is known without them
	settleTime = 30 * time.Second
)

// network is what this node knows of a network in which it takes part.
type network struct {
	def      overlay.Network // zero until facts or a grant describe it
	leases   map[overlay.NodeID]overlay.Signed
	held     leases.Held  // the addresses that this node holds
	revision uint64       // of the grant or facts that leases come from
	saved    uint64       // the revision that the disk has
	records  *records.Log // what this node says of its endpoints
	// this node holds what the participants held when it began to follow
	synced   bool
	syncing  bool          // a fetch is under way
	done     chan struct{} // closed at the end of that fetch
	syncWait time.Duration // how long the last fetch that failed was left alone
	syncNext time.Time     // not before then, after one that failed
	// closed at the end of the refill under way; nil when there is none
	refill    chan struct{}
	unfilled  bool                 // no manager answered the last refill
	undeleted []overlay.EndpointID // rows that are no more, and that the disk may still have
	services  served
	linger    time.Time // until when its kernel objects outlive the last endpoint
	since     time.Time // it is known here
	// held while addresses are asked for or given back, where another's IPAM driver lends them
	remoteIPAM sync.Mutex
	entering   bool // a lease is asked for, for the sake of a service that is on every node
	reclaiming bool // addresses are asked for that workloads have, and the lease lacks
	compared   bool // the lease is as it was when it was compared with what workloads have
	mtu        plan.HeldMTU
	macs       conflicts.MACs
}

// network is the entry of an ID, made when it is missing.
func (st *state) network(id overlay.NetworkID) *network {
	n := st.networks[id]
	if n == nil {
		n = &network{since: time.Now(), records: records.Load(id, records.Counter{}, nil)}
		st.networks[id] = n
	}
	return n
}

// change begins a change of the network on the disk.
func (n *network) change() Change {
	return Change{
		Network: n.def.ID, Counter: n.records.Counter(),
		Delete: slices.Clone(n.undeleted), Records: n.records.Restated(),
	}
}

// hasLeft says whether this node takes part no more in a network that it was in without an address.
func (n *network) hasLeft(f *overlay.Facts, self overlay.NodeID) bool {
	_, was := n.leases[self]
	_, is := f.Leases[n.def.ID][self]
	return was && !is && n.held.IsEmpty()
}

func (n *network) participants() []overlay.NodeID { return slices.Sorted(maps.Keys(n.leases)) }

// updateNetwork takes over a definition and its leases, unless it has newer ones.
func (st *state) updateNetwork(g NetworkLeases) *network {
	n := st.network(g.Network.ID)
	if g.Revision < n.revision {
		return n
	}
	if !bytes.Equal(n.leases[st.Self].Body, g.Leases[st.Self].Body) {
		n.compared = false
	}
	n.def, n.leases, n.revision = st.withLocalParent(g.Network, n.def), g.Leases, g.Revision
	if s, ok := g.Leases[st.Self]; ok {
		var l overlay.Lease
		if err := s.Decode(overlay.DomainLease, &l); err == nil {
			n.held.Update(l)
		}
	}
	return n
}

// applyFacts takes over newer facts and tells gossip who takes part in what.
func (st *state) applyFacts() {
	f := st.Facts.Facts()
	if _, out := f.Removals[st.Self]; out && !st.removed {
		st.removed = true
		st.Log.Warn("this node was removed from the cluster; its overlays are torn down", "node",
			st.Self)
	}
	for id, leases := range f.Leases {
		if _, member := leases[st.Self]; member {
			def := f.Networks.At(id)
			st.updateNetwork(NetworkLeases{def, leases, f.Since(def)})
		}
	}
	for id, n := range st.networks {
		if n.def.ID == "" || f.Since(n.def) < n.revision {
			continue
		}
		_, told := f.Networks.Get(id)
		if !takeNewLease(st, f, n) && (!told || n.hasLeft(f, st.Self)) &&
			f.Since(n.def) > n.revision {
			st.forgetNetwork(id)
		}
	}
	follow := map[overlay.NetworkID][]overlay.NodeID{}
	for id, leases := range f.Leases { // a manager is told of all networks, and observes them
		follow[id] = slices.Sorted(maps.Keys(leases))
	}
	for id, n := range st.networks {
		if n.def.ID == "" {
			continue
		}
		follow[id] = n.participants()
	}
	var managers []overlay.NodeID
	for _, m := range f.Managers() {
		managers = append(managers, m.ID)
	}
	st.Peers.SetParticipants(follow, managers)
	st.enterIngressNetworks()
	for id, n := range st.networks { // only now is it known whom to ask
		if n.def.ID != "" {
			st.fetchRecords(id)
		}
	}
}

// Granted are the networks in which this node has a lease, as it knows them: the answer to an
// attach may be here before the facts are.
func (a *Agent) Granted() (all []NetworkLeases) {
	_ = a.do(context.Background(), func(st *state) {
		for _, n := range st.networks {
			if _, ok := n.leases[st.Self]; ok {
				all = append(all, NetworkLeases{n.def, n.leases, n.revision})
			}
		}
	})
	return all
}

// forgetNetwork drops a network that was removed, with what is left of it here.
func (st *state) forgetNetwork(id overlay.NetworkID) {
	for _, e := range st.endpoints {
		if e.Network == id {
			st.Log.Warn("the network of an endpoint was removed", "network", id, "endpoint", e.ID)
			st.health.Stop(e.ID)
			delete(st.endpoints, e.ID)
		}
	}
	delete(st.networks, id)
	st.later(func(a *Agent) {
		if err := a.Store.Save(Change{Network: id, Forget: true}); err != nil {
			a.Log.Error("forget a removed network", "network", id, "err", err)
		}
	})
}

// fetchRecords fetches the others' records of a network unless this node has them, until it does.
// What only others may want stays in the kernel meanwhile.
func (st *state) fetchRecords(id overlay.NetworkID) {
	n := st.networks[id]
	if n.synced || n.syncing || time.Now().Before(n.syncNext) {
		return
	}
	n.syncing, n.done = true, make(chan struct{})
	lease := n.leases[st.Self]
	st.later(func(a *Agent) {
		ctx, cancel := context.WithTimeout(a.life, syncTimeout)
		defer cancel()
		err := a.Peers.Sync(ctx, id, lease)
		_ = a.do(context.Background(), func(st *state) {
			n.syncing, n.synced = false, err == nil
			close(n.done)
			if err != nil {
				st.fetchRecordsLater(id, n, err)
			}
			st.replan()
		})
	})
}

// fetchRecordsLater fetches again what could not be fetched, after a pause.
func (st *state) fetchRecordsLater(id overlay.NetworkID, n *network, err error) {
	if n.syncWait == 0 {
		st.Log.Warn("fetch what others host in a network; trying again", "network", id, "err", err)
	}
	n.syncWait = min(max(2*n.syncWait, syncFirst), syncMost)
	n.syncNext = time.Now().Add(n.syncWait)
	pause := time.NewTimer(n.syncWait)
	st.later(func(a *Agent) {
		defer pause.Stop()
		select {
		case <-pause.C:
		case <-a.life.Done():
			return
		}
		_ = a.do(a.life, func(st *state) {
			if st.networks[id] == n { // it was not removed meanwhile
				st.fetchRecords(id)
			}
		})
	})
}

// findNetwork finds a network by name, ID or prefix among those in which this node has a lease.
func (st *state) findNetwork(ref string) *network {
	var known []*network
	for _, n := range st.networks {
		if _, ok := n.leases[st.Self]; ok {
			known = append(known, n)
		}
	}
	n, err := findAmong(st.Facts.Facts(), ref, known)
	if err != nil {
		return nil
	}
	return n
}

// refillLease refills a lease that is low, behind the attach that made it so: grant after grant, as
// long as they bring something. Where no manager answers, tidyLeases asks again.
func (st *state) refillLease(n *network) {
	if n.refill != nil || !n.held.IsLow(n.def, st.endpoints.used(n.def.ID)) {
		return
	}
	done := make(chan struct{})
	n.refill = done
	id, size, told := n.def.ID, n.held.Size(), n.unfilled
	st.later(func(a *Agent) {
		g, err := a.Control.Refill(a.life, id)
		if err == nil {
			err = a.do(a.life, func(st *state) { st.updateNetwork(g) })
		}
		if err != nil && a.life.Err() == nil && overlay.KindOf(err) != overlay.Exhausted && !told {
			a.Log.Warn("refill of a lease failed; trying again", "network", id, "err", err)
		}
		_ = a.do(context.Background(), func(st *state) {
			n.refill, n.unfilled = nil, overlay.KindOf(err) == overlay.Unavailable
			if n.held.Size() > size {
				st.refillLease(n)
			}
		})
		close(done)
	})
}

// adoptOwnNetworks takes up the networks that are this node's own, as they are now: a node that has
// left a cluster is another one since, and nobody else remembers what it said in them. That is
// stated anew, in a new incarnation.
func (st *state) adoptOwnNetworks() {
	f := st.Facts.Facts()
	for id, def := range f.Networks.All() {
		if def.Scope() != overlay.ScopeNode {
			continue
		}
		n := st.updateNetwork(NetworkLeases{def, f.Leases[id], f.Own})
		if n.records.IsSaidByAnother(st.Self) {
			n.records.Renew(n.records.Counter().Incarnation + 1)
		}
	}
}

// isTornDown says whether a network went with the cluster that this node was removed from.
func (st *state) isTornDown(n *network) bool {
	return st.removed && n.def.Scope() != overlay.ScopeNode
}

// findAmong is the one of some networks that a name, an ID or the beginning of one means. This
// node's own come first, and the name of another network is no beginning of an ID.
func findAmong(f *overlay.Facts, ref string, among []*network) (*network, error) {
	// node, cluster
	slices.SortFunc(among, func(x, y *network) int {
		return -strings.Compare(x.def.Scope(), y.def.Scope())
	})
	n, err := overlay.Find("network", ref, among, func(n *network) (string, string) {
		return string(n.def.ID), n.def.Name
	})
	if err != nil || n.def.Name == ref || string(n.def.ID) == ref {
		return n, err
	}
	for _, other := range f.All() {
		if other.Name == ref {
			return nil, overlay.Errorf(overlay.NotFound, "nothing here is in network %s", ref)
		}
	}
	return n, nil
}

// withLocalParent is a definition as it is on this node: on the link that is the parent here.
func (c *common) withLocalParent(def, before overlay.Network) overlay.Network {
	if len(def.Parents) == 0 {
		return def
	}
	links, err := c.Datapath.LinkNames(datapath.NS{})
	if err != nil {
		c.Log.Warn("the links of this host can't be listed; networks stay on those that they had",
			"err", err)
		links = []string{before.Parent()}
	}
	def.Options = maps.Clone(def.Options)
	if def.Options == nil {
		def.Options = map[string]string{}
	}
	def.Options["parent"] = def.Parents.On(c.Self, links, before.Parent())
	return def
}
