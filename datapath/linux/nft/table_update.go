package nft

import (
	"maps"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// keptKeys returns the MACs and addresses of kept endpoints as the keys of elements.
func keptKeys(kept []datapath.KeptAddr) map[string]bool {
	keys := map[string]bool{}
	for _, a := range kept {
		keys[string(a.MAC[:])], keys[string(a.IP.AsSlice())] = true, true
	}
	return keys
}

// over returns the table to install in place of prev: t, and the elements that it keeps of prev.
func (t *table) over(prev *table) *table {
	if t.kept.has == nil {
		return t
	}
	if basis := basisOf(prev); basis != "" && basis != t.kept.basis {
		return t
	}

	merged := *t
	merged.groups = maps.Clone(t.groups)
	for id, g := range prev.groups {
		first := g.elements[0]
		if t.groups[id] == nil && t.hasSet(first.set) && t.kept.has(first) {
			merged.groups[id] = g
		}
	}
	return &merged
}

// update returns the messages that turn the installed table prev into t. They change only the elements
// that differ, and replace the rules, which are few, only if one of them differs. Counters and the
// elements that packets have added stay.
func (t *table) update(prev *table) []*netlink.Message {
	sameRules := t.hasRulesOf(prev) && !slices.ContainsFunc(slices.Collect(maps.Keys(t.named)),
		func(set string) bool { return !t.hasIntervalsOf(prev, set) })
	kept := prev
	if !sameRules {
		kept = t.keptOf(prev)
	}

	deleted, added := map[string][]setElement{}, map[string][]setElement{}
	for e := range kept.elementsNotIn(t.groups) {
		appendElement(deleted, e.set, setElement{key: []byte(e.key)})
	}
	for e := range t.elementsNotIn(kept.groups) {
		appendElement(added, e.set, e.encoded())
	}
	deletions := t.elementMessages(unix.NFT_MSG_DELSETELEM, deleted)
	additions := t.elementMessages(unix.NFT_MSG_NEWSETELEM, added)
	if sameRules {
		return append(deletions, additions...)
	}

	// An object can be deleted only after the rules and elements that refer to it.
	flushRules := []*netlink.Message{t.message(unix.NFT_MSG_DELRULE, 0)}
	return slices.Concat(flushRules, deletions, prev.removals(kept), t.declarations(kept, nil), additions, t.encodedRules)
}

// hasIntervalsOf reports whether a set has the same elements in prev, if it is an interval set. Such a
// set is replaced instead of updated: older kernels report overlaps with elements that the same
// transaction deletes.
func (t *table) hasIntervalsOf(prev *table, set string) bool {
	if t.named[set].flags&unix.NFT_SET_INTERVAL == 0 {
		return true
	}
	own, other := t.groups[set], prev.groups[set]
	return own != nil && other != nil && own.checksum == other.checksum
}

// keptOf returns the chains, sets and objects of prev that stay while its rules are replaced by t's.
func (t *table) keptOf(prev *table) *table {
	kept := newTable(t.tableID)
	for _, ch := range prev.chains {
		if own := t.chain(ch.name); own != nil && own.hook == ch.hook {
			kept.chains = append(kept.chains, ch)
		}
	}
	for _, o := range prev.objects {
		if _, wanted := t.object(o); wanted && (o.isCounter() || o.isTimeout()) {
			kept.objects = append(kept.objects, o)
		}
	}
	for name, typ := range prev.named {
		own, wanted := t.named[name]
		if wanted && own.sameType(typ) && !own.holdsLimits && t.hasIntervalsOf(prev, name) {
			kept.named[name] = typ
		}
	}

	for id, g := range prev.groups {
		if kept.hasSet(g.elements[0].set) {
			kept.groups[id] = g
		}
	}
	return kept
}

// removals returns the messages that delete the sets, chains and objects that kept lacks.
func (t *table) removals(kept *table) (all []*netlink.Message) {
	for name := range t.named {
		if !kept.hasSet(name) {
			all = append(all, t.message(unix.NFT_MSG_DELSET, 0).Str(unix.NFTA_SET_NAME, name))
		}
	}
	for _, ch := range t.chains {
		if kept.chain(ch.name) == nil {
			all = append(all, t.message(unix.NFT_MSG_DELCHAIN, 0).Str(unix.NFTA_CHAIN_NAME, ch.name))
		}
	}
	for _, o := range t.objects {
		if _, stays := kept.object(o); !stays {
			all = append(all, t.objectRequest(unix.NFT_MSG_DELOBJ, 0, o))
		}
	}
	return all
}

// declarations returns the messages that create the chains, objects and named sets that kept lacks.
// Counters start at their values in counted, which may be nil.
func (t *table) declarations(kept, counted *table) (all []*netlink.Message) {
	for _, ch := range t.chains {
		if kept.chain(ch.name) == nil {
			all = append(all, t.chainMessage(ch))
		}
	}
	for _, o := range t.objects {
		if _, exists := kept.object(o); exists {
			continue
		}
		if counted != nil {
			before, _ := counted.object(o)
			o.packets = before.packets
		}
		all = append(all, t.objectMessage(o))
	}
	for i, name := range slices.Sorted(maps.Keys(t.named)) {
		if !kept.hasSet(name) {
			id := uint32(len(t.anonymous) + 1 + i) // after those of the anonymous sets
			all = append(all, t.setMessage(name, id, t.named[name]))
		}
	}
	return all
}

// replacement returns the messages that delete prev, if it exists, and create t, if it has chains.
func (t *table) replacement(prev *table) (all []*netlink.Message) {
	if prev.exists { // a needless deletion would delay closing the socket by about 10 ms
		all = append(all, t.message(unix.NFT_MSG_DELTABLE, 0))
	}
	if len(t.chains) == 0 {
		return all
	}

	elements := map[string][]setElement{}
	for e := range t.elementsNotIn(nil) {
		appendElement(elements, e.set, e.encoded())
	}
	all = append(all, t.message(unix.NFT_MSG_NEWTABLE, unix.NLM_F_CREATE))
	return slices.Concat(all, t.declarations(newTable(t.tableID), prev),
		t.elementMessages(unix.NFT_MSG_NEWSETELEM, elements), t.encodedRules)
}
