package nft

import (
	"maps"
	"strings"

	"github.com/google/nftables"

	"github.com/heddle-net/heddle/datapath"
)

// memberSets are the sets that depend on a policy's members, in one of its tables.
type memberSets struct {
	*table
	byAddress bool // the bridged table needs the members' addresses too
	// overlap means that two members have claimed one element, and the first has kept it.
	overlap bool
}

func newMemberSets(t *table, p *datapath.Policy) *memberSets {
	s := &memberSets{table: t, byAddress: !t.isBridge() || p.Asymmetric}
	if t.isBridge() {
		t.named[membersSet] = namedSet{key: nftables.TypeEtherAddr, data: nftables.TypeMark}
		t.named[portsSet] = namedSet{key: nftables.TypeIFName, data: nftables.TypeMark}
		t.named[localSet] = namedSet{key: nftables.TypeEtherAddr}
	}
	for _, f := range families {
		if s.byAddress {
			t.named[membersSet+f.suffix] = namedSet{key: f.addrType(), data: nftables.TypeMark}
		}
		if !t.isBridge() {
			t.named[localSet+f.suffix] = namedSet{key: f.addrType()}
		}
	}
	return s
}

// add adds the elements of a member.
func (s *memberSets) add(m *datapath.PolicyMember, of *class) {
	put := func(set string, key, data []byte) {
		s.overlap = s.overlap || s.groups[set+string(key)] != nil
		s.put(set, s.named[set], key, data)
	}
	number, isLocal := nativeEndian(of.number), m.Port != ""

	for _, a := range m.Addrs {
		if s.byAddress {
			put(membersSet+familyOf(a).suffix, a.AsSlice(), number)
		}
		if isLocal && !s.isBridge() {
			put(localSet+familyOf(a).suffix, a.AsSlice(), nil)
		}
	}
	if !s.isBridge() {
		return
	}

	put(membersSet, m.MAC[:], number)
	if isLocal {
		put(localSet, m.MAC[:], nil)
		put(portsSet, []byte(ExactName(m.Port)), number)
	}
}

// addMembers adds the elements of all members. Unless two of them overlap, the table keeps the classes,
// so that updateMembers can change it.
func (t *policyTable) addMembers() {
	sets := newMemberSets(t.table, t.p)
	for m := range t.p.AllMembers() {
		sets.add(m, t.classOf(m))
	}
	if !sets.overlap {
		t.policyClasses = t.classes
	}
}

// keepUnknownMembers keeps the installed classes of the members on unknown nodes, and the installed grants.
// Under the same rules, a grant is either still right or is for a class without members.
func (t *policyTable) keepUnknownMembers() {
	if len(t.p.Kept) == 0 {
		return
	}

	members, grants := keptKeys(t.p.Kept), map[string]bool{}
	for _, kind := range t.kinds {
		grants[kind.set()] = true
	}
	t.kept.has = func(e namedElement) bool {
		return grants[e.set] || strings.HasPrefix(e.set, membersSet) && members[e.key]
	}
}

// updateMembers changes only the elements of the members in which p differs from the installed policy.
// It reports false if that is not enough or has failed, and the tables must be rendered in full.
func (c *Conn) updateMembers(p datapath.Policy) bool {
	last, known := c.written[p.Kind()].(datapath.Policy)
	if !known || len(p.Kept) > 0 || !p.EqualExceptMembers(last) {
		return false
	}
	tables := []*table{c.installed[policyBridgedTable]}
	if p.Forwards {
		tables = []*table{c.installed[policyRoutedTable], tables[0]} // in the order of features
	}
	for _, t := range tables {
		if t == nil || t.policyClasses == nil {
			return false
		}
	}

	// From here, the classes or the tables no longer stand for last.
	delete(c.written, p.Kind())
	classes := tables[0].policyClasses
	before, after := p.ChangedMembers(last)
	if !classes.replaceMembers(before, after) {
		return false
	}
	for _, t := range tables {
		old, now := newMemberSets(newTable(t.tableID), &p), newMemberSets(newTable(t.tableID), &p)
		for i := range before {
			old.add(&before[i], classes.classOf(&before[i]))
		}
		for i := range after {
			now.add(&after[i], classes.classOf(&after[i]))
		}
		if now.overlap || !c.replaceElements(t, old.table, now.table) {
			return false
		}
	}

	c.written[p.Kind()] = p
	return true
}

// replaceElements replaces the elements of old with those of now, in the kernel and in the installed
// table t. It reports whether it has succeeded.
func (c *Conn) replaceElements(t, old, now *table) bool {
	for id := range now.groups {
		if t.groups[id] != nil && old.groups[id] == nil {
			return false // another member has it
		}
	}
	if messages := now.update(old); len(messages) > 0 && c.transact(messages...) != nil {
		delete(c.installed, t.tableID)
		return false
	}

	for id := range old.groups {
		delete(t.groups, id)
	}
	maps.Copy(t.groups, now.groups)
	return true
}
