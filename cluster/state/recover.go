package state

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// RecoveryInput is the input for recovering a cluster with a single manager.
type RecoveryInput struct {
	Self overlay.NodeID
	// Held is the cached state of each reachable node, including this one.
	Held map[overlay.NodeID]overlay.Held
	Now  int64 // Unix seconds
	// RolledBack means that this manager's disk may have been restored from an old snapshot. If no
	// node is ahead of it, Recover changes nothing and returns ErrCurrent.
	RolledBack bool
	// Forked means that this manager was rolled back and has written since. Its new leases are kept
	// alongside those of the other nodes, and objects that it has removed are not restored.
	Forked bool
}

// ErrCurrent is returned if no node holds state that this manager lacks.
var ErrCurrent = errors.New("no node has newer state than this manager")

// Recover starts a new epoch with this node as the only manager. It merges newer state that other
// nodes hold, removes unreachable managers and demotes the reachable ones.
//
// It is not a command: the Raft log restarts at the resulting View().Revision. On error, the state
// is unchanged.
func (s *State) Recover(a RecoveryInput) (overlay.Recovery, error) {
	f := s.Snapshot().f
	if f.Cluster == "" {
		return overlay.Recovery{}, overlay.Errorf(overlay.NotMember,
			"this manager has no cluster state yet; recover another manager")
	}
	newest := f.Applied
	for _, h := range a.Held {
		newest = max(newest, h.Revision)
	}
	if a.RolledBack && newest == f.Applied {
		return overlay.Recovery{}, ErrCurrent
	}
	base, edited, witnesses := s.divergence(a)
	if f.Level >= digestLevel {
		f.Ends = clonedWith(f.Ends, overlay.EpochOf(f.Applied), s.lastCommonIndex(a.Forked), true)
	}
	f.Applied = overlay.NextEpoch(newest)
	f.Revision, f.Digest = f.Applied, "" // a new history starts
	m := &merger{
		snapshotFile: &f, Recovery: overlay.Recovery{Epoch: overlay.EpochOf(f.Applied)},
		forked: a.Forked, changed: s.changed(),
		merging: merging{
			enabled: true, base: base, edited: edited, now: a.Now,
			unattended: a.RolledBack || a.Forked,
		},
	}
	held := m.resigned(a.Held)
	m.findWitnesses(held, witnesses)
	m.learn(held)
	t, err := f.tables()
	if err != nil {
		return overlay.Recovery{}, fmt.Errorf("failed to merge the state of other nodes: %w", err)
	}
	m.updateServices(t)
	m.adoptServices(t)
	m.listUnverified(t)
	m.listRefused(t)
	if err := m.makeSoleManager(t, a); err != nil {
		return overlay.Recovery{}, err
	}
	t.changes = nil
	t.renewCheckpoint()
	t.digest = t.nextDigest()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.t, s.journal = t, journal{floor: t.revision, base: t.digest}
	s.announce()
	return m.Recovery, nil
}

// merger merges newer state held by other nodes into a snapshot. Leases and removals are signed.
// Unsigned rows are accepted because a node could have created them through the API anyway.
type merger struct {
	*snapshotFile
	overlay.Recovery
	merging
	removed       []overlay.NodeID // nodes removed after the snapshot
	late          overlay.NodeID   // see Learn
	forked        bool
	changed       map[key]bool    // rows that this manager has changed, including removed ones
	newestSummary overlay.Told    // the newest summary that any node holds
	summaries     []*overlay.Told // of every node: only a network's participants see all its services

	services []heldService // held by other nodes, newest state first
}

// lastCommonIndex returns the last log index that other nodes may share with this state.
func (s *State) lastCommonIndex(forked bool) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if forked {
		return s.journal.floor
	}
	return s.t.applied
}

// changed returns all rows that appear in the journal.
func (s *State) changed() map[key]bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	keys, _ := s.journal.since(s.journal.floor)
	return keys
}

func (m *merger) learn(held map[overlay.NodeID]overlay.Held) {
	m.Nodes, m.Members = maps.Clone(m.Nodes), maps.Clone(m.Members)
	names := map[string]bool{}
	for _, n := range m.Nodes {
		names[n.Name] = true
	}
	m.updatePolicies() // first, because a policy decides what else workers may report
	m.dropRemoved(held)
	m.adoptSettings()
	m.updateNetworks()
	trust := overlay.Trust{Place: m.Place, Ring: m.Ring}
	newest := map[overlay.NetworkID]map[overlay.NodeID]lease{}
	for id := range m.reshaped { // their leases may contain addresses that are now reserved
		newest[id] = map[overlay.NodeID]lease{}
	}
	// The newest state comes first and takes precedence.
	for _, id := range slices.SortedFunc(maps.Keys(held), func(a, b overlay.NodeID) int {
		return cmp.Or(cmp.Compare(held[b].Revision, held[a].Revision), cmp.Compare(a, b))
	}) {
		h := held[id]
		for _, s := range h.Removals {
			if r, err := trust.CheckRemoval(s); err == nil && m.Removals[r.Node].Body == nil {
				m.removed = append(m.removed, r.Node)
			}
		}
		for _, n := range sortedValues(h.Nodes) {
			m.adoptNode(m.verifiedNode(n, id), names)
		}
		for _, n := range sortedValues(h.Networks) {
			if n = m.withVerifiedPolicy(n); m.acceptsNewNetwork(id, n) {
				m.adoptNetwork(n)
			}
		}
		for _, s := range sortedValues(h.Services) {
			_, known := m.Services[s.ID]
			if !m.acceptsServices(id, s.Network) {
				m.refusedServices = append(m.refusedServices, s)
			} else if known || !m.changed[key{table: tService, service: s.ID, network: s.Network}] {
				m.services = append(m.services, heldService{s, id})
			}
		}
		for _, s := range h.Leases {
			if l, err := trust.CheckLease(s); err == nil {
				if newest[l.Network] == nil {
					newest[l.Network] = map[overlay.NodeID]lease{}
				}
				if l.Index > newest[l.Network][l.Node].Index {
					newest[l.Network][l.Node] = lease{l, s}
				}
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(newest)) {
		m.adoptLeases(id, newest[id])
	}
}

// dropRemoved deletes the services and networks that other nodes know to have been removed. It does
// nothing after a fork, when it would also delete what this manager has created since.
func (m *merger) dropRemoved(held map[overlay.NodeID]overlay.Held) {
	m.reporters = map[*overlay.Told]overlay.NodeID{}
	var newest overlay.NodeID
	for _, id := range slices.Sorted(maps.Keys(held)) {
		h := held[id]
		if h.Told == nil || m.forked {
			continue
		}
		m.summaries, m.reporters[h.Told] = append(m.summaries, h.Told), id
		if h.Told.Revision > m.newestSummary.Revision {
			m.newestSummary, newest = *h.Told, id
		}
	}
	m.Services = maps.Clone(m.Services)
	for _, s := range sortedValues(m.Services) {
		if !m.stillExists(*s) {
			delete(m.Services, s.ID)
			m.Gone = append(m.Gone, "service "+s.Name)
		}
	}
	for _, n := range sortedValues(m.Networks) {
		switch {
		case !m.newestSummary.Lacks(n.Network.ID, n.Network.Created):
		case !m.acceptsNetworkRemoval(newest, n.Network):
			m.noteReverted("the removal of network %s (cannot be verified); run `heddle network rm %[1]s`", n.Network.Name)
		default:
			delete(m.Networks, n.Network.ID)
			m.Gone = append(m.Gone, "network "+n.Network.Name)
		}
	}
}

func sortedValues[K cmp.Ordered, V any](m map[K]V) (out []V) {
	for _, k := range slices.Sorted(maps.Keys(m)) {
		out = append(out, m[k])
	}
	return out
}

func (m *merger) noteLost(format string, args ...any) {
	if s := fmt.Sprintf(format, args...); !slices.Contains(m.Lost, s) {
		m.Lost = append(m.Lost, s)
	}
}

// adoptNode adopts a node that joined after the snapshot.
func (m *merger) adoptNode(n overlay.Node, names map[string]bool) {
	_, known := m.Nodes[n.ID]
	_, out := m.Removals[n.ID]
	id, err := (overlay.Trust{Place: m.Place, Ring: m.Ring}).CheckIdentity(n.Identity)
	switch {
	case known, out, slices.Contains(m.removed, n.ID):
		return
	case err != nil || id.Node != n.ID || !id.Key.Equal(n.Key) || names[n.Name]:
		m.noteLost("node %s: run `heddle leave --force` on it, then join again", n.Name)
		return
	}
	if n.Index = m.Applied; !m.enabled {
		n.Role = overlay.Worker
	}
	m.Nodes[n.ID], m.Members[n.ID], names[n.Name] = n, member{Name: n.Name}, true
	m.NextNumber = max(m.NextNumber, n.Number+1)
	m.Learned.Nodes++
}

// adoptNetwork adopts a network created after the snapshot. If its name is taken, it is renamed. If
// its VNI is taken, the existing network gets a new VNI unless it has participants, in which case
// this one does.
func (m *merger) adoptNetwork(n overlay.Network) {
	if _, known := m.Networks[n.ID]; known || n.Scope() == overlay.ScopeNode ||
		m.changed[key{table: tNetwork, network: n.ID}] || m.newestSummary.Lacks(n.ID, n.Created) {
		return
	}
	vnis, name := map[uint32]bool{n.VNI: true}, n.Name
	var other snapshotNetwork
	for _, o := range m.Networks {
		vnis[o.Network.VNI] = true
		if o.Network.VNI == n.VNI {
			other = o
		}
		if o.Network.Name == name {
			n.Name = fmt.Sprintf("%s-%.6s", name, n.ID)
			m.noteLost("the name of network %s: it is in use, so the network was renamed to %s", name,
				n.Name)
		}
	}
	switch {
	case other.Network.ID == "":
	case len(other.Leases) > 0:
		n.VNI = m.freeVNI(vnis)
	default:
		other.Network.VNI = m.freeVNI(vnis)
		m.Networks[other.Network.ID] = other
	}
	if err := n.Validate(); err != nil {
		m.noteLost("network %s: %v", n.Name, err)
		return
	}
	m.Networks[n.ID] = snapshotNetwork{Network: n}
	m.Learned.Networks++
}

func (m *merger) freeVNI(taken map[uint32]bool) uint32 {
	for taken[m.NextVNI] || m.NextVNI < overlay.MinVNI {
		m.NextVNI = (m.NextVNI + 1) % (overlay.MaxVNI + 1)
	}
	return m.NextVNI
}

// adoptServices adopts services created after the snapshot.
func (m *merger) adoptServices(t *tables) {
	for _, s := range m.newestServices() {
		if _, known := m.Services[s.ID]; known || t.services.m[s.ID] != nil || !m.stillExists(s.Service) {
			continue
		}
		if err := t.restoreService(s.ID, m.verifiedService(t, s, nil)); err != nil {
			m.noteLost("service %s (%v): recreate it with `heddle service create`", s.Name, err)
			continue
		}
		m.Learned.Services++
	}
}

// stillExists reports whether no node knows the service to have been removed.
func (m *merger) stillExists(s overlay.Service) bool {
	return !slices.ContainsFunc(m.summaries, func(t *overlay.Told) bool {
		return removedAt(t, s) && m.acceptsServiceRemoval(t, s)
	})
}

// removedAt reports whether a node's state shows that the service was removed.
func removedAt(t *overlay.Told, s overlay.Service) bool {
	return s.Created <= t.Revision && !t.Services[s.ID] &&
		(t.Networks[s.Network] || t.Lacks(s.Network, s.Created))
}

// lease is a decoded lease with its signed form.
type lease struct {
	overlay.Lease
	signed overlay.Signed
}

// adoptLeases adopts those leases of a network that are newer than the local ones. If two leases
// contain the same address, the newer one keeps it.
func (m *merger) adoptLeases(id overlay.NetworkID, newer map[overlay.NodeID]lease) {
	n, known := m.Networks[id]
	if !known {
		return
	}
	all, learned := map[overlay.NodeID]lease{}, 0
	for node, s := range n.Leases {
		var l overlay.Lease
		if s.Decode(overlay.DomainLease, &l) == nil {
			all[node] = lease{l, s}
		}
	}
	for node, l := range newer {
		row, member := m.Nodes[node]
		if !member || l.Index <= all[node].Index || !l.Key.Equal(row.Key) {
			continue
		}
		if err := checkGrants(n.Network, l.Grants); err != nil {
			m.noteLost("addresses of node %s in network %s: %v; add its subnet with `heddle network update %s --subnet CIDR`", row.Name, n.Network.Name, err,
				n.Network.Name)
			continue
		}
		all[node] = l
		learned++
	}
	if current, l := all[m.late], newer[m.late]; l.Index < current.Index && m.mergeEarlierLease(n, all, &current, l) {
		all[m.late] = current
		learned++
	}
	if learned == 0 && !m.reshaped[id] {
		return
	}
	m.Learned.Leases += learned
	taken, had := m.unleasable(n), n.Leases
	n.Leases = map[overlay.NodeID]overlay.Signed{}
	for _, l := range slices.SortedFunc(maps.Values(all), func(a, b lease) int {
		return cmp.Or(cmp.Compare(b.Index, a.Index), cmp.Compare(a.Node, b.Node))
	}) {
		n.Leases[l.Node] = m.trimLease(taken, l, n.Network)
	}
	if m.forked {
		m.keepLocalGrants(taken, had, n.Leases)
	}
	n.Cooling = trimCooldown(taken, n.Cooling)
	m.Networks[id] = n
}
