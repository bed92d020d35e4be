package datapath

import (
	"cmp"
	"slices"
	"strings"
)

// Diff returns the operations that take the kernel from have to want.
//
// Additions come first, and a link is brought up only once its protections are in place: a VXLAN
// device is never up without its port flags and the VTEP allowlist, nor an endpoint's port without
// its source guard and its network's policy. Removals come last, unless a replacement needs the name.
func Diff(have *State, want *Config) []Op {
	if have.mayKeep(want) {
		return compare(have, want.withKept(have)).ops
	}

	if n, ok := narrow(have, want); ok {
		if d := compare(n.have, n.want); n.suffices(d) {
			return d.ops
		}
	}
	return compare(have, want.Flat()).ops
}

// compare computes the operations for some or all of a node's objects.
func compare(have *State, want *Config) *differ {
	d := &differ{
		have:       have,
		want:       want,
		links:      make(map[LinkKey]*Link, len(want.Links)),
		added:      map[LinkKey]bool{},
		moved:      map[LinkKey]bool{},
		macChanged: map[LinkKey]bool{},
		flushed:    map[LinkKey]bool{},
		deleted:    map[LinkKey]bool{},
		removedNS:  map[NS]bool{},
	}

	d.oldNamespaces = stale(have.Namespaces, want.Namespaces,
		func(n Namespace) string { return n.Name }, strings.Compare)
	for _, n := range d.oldNamespaces {
		d.removedNS[n.NS()] = true
	}
	d.compareTables()

	d.setTables(BeforeLinks, onHost)
	d.addEgress()
	d.addNamespaces()
	d.restrictPorts()
	d.setTables(BeforeLinks, notOnHost)
	d.addLinks()
	d.delTables(AfterGuards) // while the guards still set their marks
	d.addSourceGuards()
	d.setTables(AfterGuards, everywhere)
	d.addAddresses()
	d.addWGPeers()
	d.addNeighbors()
	d.addFDB()
	d.upLinks()
	d.addRoutes()
	d.addRules()
	d.setTables(AfterRoutes, everywhere)
	d.announce()

	d.delTables(AfterRoutes)
	d.delAddresses()
	d.delRules()
	d.delRoutes()
	d.delWGPeers()
	d.delFDB()
	d.delNeighbors()
	d.delLinks()
	d.delNamespaces()
	d.delSourceGuards()
	d.delTables(BeforeLinks)
	d.delEgress()
	return d
}

// differ holds the state of one comparison. Its steps are in the files of the objects.
type differ struct {
	have       *State
	want       *Config
	ops        []Op
	links      map[LinkKey]*Link // desired links
	added      map[LinkKey]bool  // links that ops create, which therefore have no rows yet
	moved      map[LinkKey]bool  // ports that change bridge, losing their FDB entries
	macChanged map[LinkKey]bool  // links that change MAC, losing their neighbours
	deleted    map[LinkKey]bool  // links that ops delete, and their veth peers
	// flushed holds links that lose their last IPv4 address, and with it their IPv4 neighbours.
	flushed   map[LinkKey]bool
	removedNS map[NS]bool      // namespaces to be removed
	gone      map[LinkKey]bool // stale links and their veth peers; see survives

	changed       []Neighbor // entries for which workloads may have cached another MAC
	oldAddresses  []Address  // to be removed at the end
	oldNamespaces []Namespace
	tables        tableChanges
}

func (d *differ) emit(op Op) { d.ops = append(d.ops, op) }

// survives reports whether a link or veth peer exists both before and after the operations. Objects
// on any other link disappear with it.
func (d *differ) survives(l LinkKey) bool {
	if d.gone == nil {
		d.gone = map[LinkKey]bool{}
		for k, l := range d.have.Links {
			if d.links[k] == nil {
				d.gone[k] = true
				if l.Kind == Veth {
					d.gone[l.Peer.Key()] = true
				}
			}
		}
	}
	return !d.isNewLink(l) && !d.gone[l] && !d.removedNS[l.NS]
}

// stale returns the rows of have that are not in want, sorted. It does not allocate in the common
// case that there are none.
func stale[K comparable, R any](
	have map[K]R, want []R, key func(R) K, compare func(a, b K) int,
) []R {
	found := 0
	for _, w := range want {
		if _, ok := have[key(w)]; ok {
			found++
		}
	}
	if found == len(have) {
		return nil
	}

	keep := make(map[K]bool, len(want))
	for _, w := range want {
		keep[key(w)] = true
	}
	var out []R
	for k, r := range have {
		if !keep[k] {
			out = append(out, r)
		}
	}
	sortBy(out, key, compare)
	return out
}

func sortBy[K, R any](rows []R, key func(R) K, compare func(a, b K) int) {
	slices.SortFunc(rows, func(a, b R) int { return compare(key(a), key(b)) })
}

func compareNS(a, b NS) int {
	return cmp.Or(strings.Compare(a.Path, b.Path), cmp.Compare(a.Inode, b.Inode))
}
