package state

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Alone is what a manager goes on with when the others are lost.
type Alone struct {
	Self overlay.NodeID
	// Held is what nodes hold that answered, this one among them.
	Held map[overlay.NodeID]overlay.Held
	Now  int64 // Unix seconds
	// SetBack says that this is for a manager whose disk was set back. One that has all that others
	// hold stays as it is: ErrCurrent.
	SetBack bool
	// Forked says that this manager was set back, and has written since: what it has leased since
	// then counts beside what others hold, and what it has removed does not come back.
	Forked bool
}

// ErrCurrent says that no node holds what this manager lacks.
var ErrCurrent = errors.New("this manager has all that other nodes hold")

// Recover begins the cluster's next epoch, with one manager: it takes over what nodes know of the
// managers' later word, puts managers out that did not answer, and makes workers of the others. It
// is no command: the log begins anew behind it, at the index that View().Revision says then. With
// an error the state is as it was.
func (s *State) Recover(a Alone) (overlay.Recovery, error) {
	f := s.Snapshot().f
	if f.Cluster == "" {
		return overlay.Recovery{}, overlay.Errorf(overlay.NotMember,
			"this manager has nothing of its cluster yet; recover another one")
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
		f.Ends = clonedWith(f.Ends, overlay.EpochOf(f.Applied), s.common(a.Forked), true)
	}
	f.Applied = overlay.NextEpoch(newest)
	f.Revision, f.Digest = f.Applied, "" // another history begins
	l := &learning{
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
		return overlay.Recovery{}, fmt.Errorf("take over what other nodes know: %w", err)
	}
	l.updateServices(t)
	l.serve(t)
	l.listUnverified(t)
	if err := l.remain(t, a); err != nil {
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

// learning takes over into a snapshot what other nodes know of the managers' later word. What nodes
// say of rows they could have asked for as well; leases and removals are signed.
type learning struct {
	*snapshotFile
	overlay.Recovery
	merging
	removed []overlay.NodeID // since
	late    overlay.NodeID   // see Learn
	forked  bool
	changed map[key]bool    // rows that this manager knows of, though they may be gone
	told    overlay.Told    // the newest that others were told
	tolds   []*overlay.Told // of every node: only a network's participants see all its services

	services []heldService // that others know of, the newest word first
}

// common is the last entry that others may have as well, as far as this state can tell.
func (s *State) common(forked bool) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if forked {
		return s.journal.floor
	}
	return s.t.applied
}

// changed are all rows of which this state remembers a change.
func (s *State) changed() map[key]bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	keys, _ := s.journal.since(s.journal.floor)
	return keys
}

func (l *learning) learn(held map[overlay.NodeID]overlay.Held) {
	l.Nodes, l.Members = maps.Clone(l.Nodes), maps.Clone(l.Members)
	names := map[string]bool{}
	for _, n := range l.Nodes {
		names[n.Name] = true
	}
	l.forget(held)
	l.adoptSettings()
	l.updateNetworks()
	trust := overlay.Trust{Place: l.Place, Ring: l.Ring}
	newest := map[overlay.NetworkID]map[overlay.NodeID]lease{}
	// The newest word comes first: what it has counts.
	for id := range l.reshaped { // their leases may contain addresses that are now reserved
		newest[id] = map[overlay.NodeID]lease{}
	}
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

// forget drops what was removed since, by what another node was told last. Where this manager has
// written meanwhile that would take what it made.
func (l *learning) forget(held map[overlay.NodeID]overlay.Held) {
	for _, h := range sorted(held) {
		if h.Told == nil || l.forked {
			continue
		}
		l.tolds = append(l.tolds, h.Told)
		if h.Told.Revision > l.told.Revision {
			l.told = *h.Told
		}
	}
	l.Services = maps.Clone(l.Services)
	for _, s := range sorted(l.Services) {
		if !l.there(*s) {
			delete(l.Services, s.ID)
			l.Gone = append(l.Gone, "service "+s.Name)
		}
	}
	for _, n := range sorted(l.Networks) {
		if l.told.Lacks(n.Network.ID, n.Network.Created) {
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

func (l *learning) lose(format string, args ...any) {
	if s := fmt.Sprintf(format, args...); !slices.Contains(l.Lost, s) {
		l.Lost = append(l.Lost, s)
	}
}

// node takes over a node that joined since.
func (l *learning) node(n overlay.Node, names map[string]bool) {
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

// network takes over a network that was made since. Where another one got its VNI or name, the one
// that no node takes part in gets another VNI, and this one another name.
func (l *learning) network(n overlay.Network) {
	if _, known := l.Networks[n.ID]; known || n.Scope() == overlay.ScopeNode ||
		l.changed[key{table: tNetwork, network: n.ID}] || l.told.Lacks(n.ID, n.Created) {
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
			l.lose("the name of network %s: another one has it, and it is called %s now", name,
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

func (l *learning) freeVNI(taken map[uint32]bool) uint32 {
	for taken[l.NextVNI] || l.NextVNI < overlay.MinVNI {
		l.NextVNI = (l.NextVNI + 1) % (overlay.MaxVNI + 1)
	}
	return l.NextVNI
}

// serve takes over services that were made since.
func (l *learning) serve(t *tables) {
	for _, s := range l.newestServices() {
		if _, known := l.Services[s.ID]; known || t.services.m[s.ID] != nil || !l.there(s.Service) {
			continue
		}
		if err := t.restoreService(s.ID, l.verifiedService(t, s, nil)); err != nil {
			l.lose("service %s (%v): make it again with `heddle service create`", s.Name, err)
			continue
		}
		l.Learned.Services++
	}
}

// there says whether a service was not removed since, as far as others were told.
func (l *learning) there(s overlay.Service) bool {
	return !slices.ContainsFunc(l.tolds, func(t *overlay.Told) bool { return removedAt(t, s) })
}

// removedAt reports whether a node's state shows that the service was removed.
func removedAt(t *overlay.Told, s overlay.Service) bool {
	return s.Created <= t.Revision && !t.Services[s.ID] &&
		(t.Networks[s.Network] || t.Lacks(s.Network, s.Created))
}

// lease is one with its signature.
type lease struct {
	overlay.Lease
	signed overlay.Signed
}

// leases takes over leases of a network that are newer than those here. Of two that have an address
// the newer keeps it.
func (l *learning) leases(id overlay.NetworkID, newer map[overlay.NodeID]lease) {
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
	if here, of := all[l.late], newer[l.late]; of.Index < here.Index && l.both(n, all, &here, of) {
		all[l.late] = here
		learned++
	}
	if learned == 0 && !l.reshaped[id] {
		return
	}
	l.Learned.Leases += learned
	taken, had := l.others(n), n.Leases
	n.Leases = map[overlay.NodeID]overlay.Signed{}
	for _, of := range slices.SortedFunc(maps.Values(all), func(a, b lease) int {
		return cmp.Or(cmp.Compare(b.Index, a.Index), cmp.Compare(a.Node, b.Node))
	}) {
		n.Leases[of.Node] = l.without(taken, of, n.Network)
	}
	if l.forked {
		l.keep(taken, had, n.Leases)
	}
	n.Resting = free(taken, n.Resting)
	l.Networks[id] = n
}
