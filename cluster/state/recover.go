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
	// SetBack means that this manager's disk may have been restored from an old snapshot. If no
	// node is ahead of it, Recover changes nothing and returns ErrCurrent.
	SetBack bool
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
	if a.SetBack && newest == f.Applied {
		return overlay.Recovery{}, ErrCurrent
	}
	base, edited, witnesses := s.divergence(a)
	if f.Level >= digestLevel {
		f.Ends = clonedWith(f.Ends, overlay.EpochOf(f.Applied), s.lastCommonIndex(a.Forked), true)
	}
	f.Applied = overlay.NextEpoch(newest)
	f.Revision, f.Digest = f.Applied, "" // a new history starts
	l := &merger{
		snapshotFile: &f, Recovery: overlay.Recovery{Epoch: overlay.EpochOf(f.Applied)},
		forked: a.Forked, changed: s.changed(),
		merging: merging{
			enabled: true, base: base, edited: edited, now: a.Now,
			unattended: a.SetBack || a.Forked,
		},
	}
	held := l.resigned(a.Held)
	l.examine(held, witnesses)
	l.learn(held)
	t, err := f.tables()
	if err != nil {
		return overlay.Recovery{}, fmt.Errorf("failed to merge the state of other nodes: %w", err)
	}
	l.updateServices(t)
	l.adoptServices(t)
	l.listUnverified(t)
	if err := l.makeSoleManager(t, a); err != nil {
		return overlay.Recovery{}, err
	}
	t.changes = nil
	t.renewCheckpoint()
	t.digest = t.nextDigest()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.t, s.journal = t, journal{floor: t.revision, base: t.digest}
	s.announce()
	return l.Recovery, nil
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

func (l *merger) learn(held map[overlay.NodeID]overlay.Held) {
	l.Nodes, l.Members = maps.Clone(l.Nodes), maps.Clone(l.Members)
	names := map[string]bool{}
	for _, n := range l.Nodes {
		names[n.Name] = true
	}
	l.dropRemoved(held)
	l.adoptSettings()
	l.updateNetworks()
	trust := overlay.Trust{Place: l.Place, Ring: l.Ring}
	newest := map[overlay.NetworkID]map[overlay.NodeID]lease{}
	for id := range l.reshaped { // their leases may contain addresses that are now reserved
		newest[id] = map[overlay.NodeID]lease{}
	}
	// The newest state comes first and takes precedence.
	for _, id := range slices.SortedFunc(maps.Keys(held), func(a, b overlay.NodeID) int {
		return cmp.Or(cmp.Compare(held[b].Revision, held[a].Revision), cmp.Compare(a, b))
	}) {
		h := held[id]
		for _, s := range h.Removals {
			if r, err := trust.CheckRemoval(s); err == nil && l.Removals[r.Node].Body == nil {
				l.removed = append(l.removed, r.Node)
			}
		}
		for _, n := range sorted(h.Nodes) {
			l.node(l.verifiedNode(n, id), names)
		}
		for _, n := range sorted(h.Networks) {
			l.network(n)
		}
		for _, s := range sorted(h.Services) {
			_, known := l.Services[s.ID]
			if known || !l.changed[key{table: tService, service: s.ID, network: s.Network}] {
				l.services = append(l.services, heldService{s, id})
			}
		}
		for _, s := range h.Leases {
			if of, err := trust.CheckLease(s); err == nil {
				if newest[of.Network] == nil {
					newest[of.Network] = map[overlay.NodeID]lease{}
				}
				if of.Index > newest[of.Network][of.Node].Index {
					newest[of.Network][of.Node] = lease{of, s}
				}
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(newest)) {
		l.leases(id, newest[id])
	}
}

// dropRemoved deletes the services and networks that other nodes know to have been removed. It does
// nothing after a fork, when it would also delete what this manager has created since.
func (l *merger) dropRemoved(held map[overlay.NodeID]overlay.Held) {
	for _, h := range sorted(held) {
		if h.Told == nil || l.forked {
			continue
		}
		l.summaries = append(l.summaries, h.Told)
		if h.Told.Revision > l.newestSummary.Revision {
			l.newestSummary = *h.Told
		}
	}
	l.Services = maps.Clone(l.Services)
	for _, s := range sorted(l.Services) {
		if !l.stillExists(*s) {
			delete(l.Services, s.ID)
			l.Gone = append(l.Gone, "service "+s.Name)
		}
	}
	for _, n := range sorted(l.Networks) {
		if l.newestSummary.Lacks(n.Network.ID, n.Network.Created) {
			delete(l.Networks, n.Network.ID)
			l.Gone = append(l.Gone, "network "+n.Network.Name)
		}
	}
}

func sorted[K cmp.Ordered, V any](m map[K]V) (out []V) {
	for _, k := range slices.Sorted(maps.Keys(m)) {
		out = append(out, m[k])
	}
	return out
}

func (l *merger) lose(format string, args ...any) {
	if s := fmt.Sprintf(format, args...); !slices.Contains(l.Lost, s) {
		l.Lost = append(l.Lost, s)
	}
}

// node adopts a node that joined after the snapshot.
func (l *merger) node(n overlay.Node, names map[string]bool) {
	_, known := l.Nodes[n.ID]
	_, out := l.Removals[n.ID]
	id, err := (overlay.Trust{Place: l.Place, Ring: l.Ring}).CheckIdentity(n.Identity)
	switch {
	case known, out, slices.Contains(l.removed, n.ID):
		return
	case err != nil || id.Node != n.ID || !id.Key.Equal(n.Key) || names[n.Name]:
		l.lose("node %s: run `heddle leave --force` on it, then join again", n.Name)
		return
	}
	if n.Index = l.Applied; !l.enabled {
		n.Role = overlay.Worker
	}
	l.Nodes[n.ID], l.Members[n.ID], names[n.Name] = n, member{Name: n.Name}, true
	l.NextNumber = max(l.NextNumber, n.Number+1)
	l.Learned.Nodes++
}

// network adopts a network created after the snapshot. If its name is taken, it is renamed. If its
// VNI is taken, the existing network gets a new VNI unless it has participants, in which case this
// one does.
func (l *merger) network(n overlay.Network) {
	if _, known := l.Networks[n.ID]; known || n.Scope() == overlay.ScopeNode ||
		l.changed[key{table: tNetwork, network: n.ID}] || l.newestSummary.Lacks(n.ID, n.Created) {
		return
	}
	vnis, name := map[uint32]bool{n.VNI: true}, n.Name
	var other snapshotNetwork
	for _, o := range l.Networks {
		vnis[o.Network.VNI] = true
		if o.Network.VNI == n.VNI {
			other = o
		}
		if o.Network.Name == name {
			n.Name = fmt.Sprintf("%s-%.6s", name, n.ID)
			l.lose("the name of network %s: it is in use, so the network was renamed to %s", name,
				n.Name)
		}
	}
	switch {
	case other.Network.ID == "":
	case len(other.Leases) > 0:
		n.VNI = l.freeVNI(vnis)
	default:
		other.Network.VNI = l.freeVNI(vnis)
		l.Networks[other.Network.ID] = other
	}
	if err := n.Validate(); err != nil {
		l.lose("network %s: %v", n.Name, err)
		return
	}
	l.Networks[n.ID] = snapshotNetwork{Network: n}
	l.Learned.Networks++
}

func (l *merger) freeVNI(taken map[uint32]bool) uint32 {
	for taken[l.NextVNI] || l.NextVNI < overlay.MinVNI {
		l.NextVNI = (l.NextVNI + 1) % (overlay.MaxVNI + 1)
	}
	return l.NextVNI
}

// adoptServices adopts services created after the snapshot.
func (l *merger) adoptServices(t *tables) {
	for _, s := range l.newestServices() {
		if _, known := l.Services[s.ID]; known || t.services.m[s.ID] != nil || !l.stillExists(s.Service) {
			continue
		}
		if err := t.restoreService(s.ID, l.verifiedService(t, s, nil)); err != nil {
			l.lose("service %s (%v): recreate it with `heddle service create`", s.Name, err)
			continue
		}
		l.Learned.Services++
	}
}

// stillExists reports whether no node knows the service to have been removed.
func (l *merger) stillExists(s overlay.Service) bool {
	return !slices.ContainsFunc(l.summaries, func(t *overlay.Told) bool { return removedAt(t, s) })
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

// leases adopts those leases of a network that are newer than the local ones. If two leases contain
// the same address, the newer one keeps it.
func (l *merger) leases(id overlay.NetworkID, newer map[overlay.NodeID]lease) {
	n, known := l.Networks[id]
	if !known {
		return
	}
	all, learned := map[overlay.NodeID]lease{}, 0
	for node, s := range n.Leases {
		var of overlay.Lease
		if s.Decode(overlay.DomainLease, &of) == nil {
			all[node] = lease{of, s}
		}
	}
	for node, of := range newer {
		row, member := l.Nodes[node]
		if !member || of.Index <= all[node].Index || !of.Key.Equal(row.Key) {
			continue
		}
		if err := checkGrants(n.Network, of.Grants); err != nil {
			l.lose("addresses of node %s in network %s: %v; add its subnet with `heddle network update %s --subnet CIDR`", row.Name, n.Network.Name, err,
				n.Network.Name)
			continue
		}
		all[node] = of
		learned++
	}
	if here, of := all[l.late], newer[l.late]; of.Index < here.Index && l.mergeEarlierLease(n, all, &here, of) {
		all[l.late] = here
		learned++
	}
	if learned == 0 && !l.reshaped[id] {
		return
	}
	l.Learned.Leases += learned
	taken, had := l.unleasable(n), n.Leases
	n.Leases = map[overlay.NodeID]overlay.Signed{}
	for _, of := range slices.SortedFunc(maps.Values(all), func(a, b lease) int {
		return cmp.Or(cmp.Compare(b.Index, a.Index), cmp.Compare(a.Node, b.Node))
	}) {
		n.Leases[of.Node] = l.trimLease(taken, of, n.Network)
	}
	if l.forked {
		l.keepLocalGrants(taken, had, n.Leases)
	}
	n.Resting = trimCooldown(taken, n.Resting)
	l.Networks[id] = n
}
