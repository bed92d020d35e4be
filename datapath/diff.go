package datapath

import (
	"cmp"
	"slices"
	"strings"
)

// Diff is what has to be done to a kernel that holds have, so that it holds want. What is new comes
// first, and a link is set up when all that guards it stands: a VXLAN device is never up without
// its port flags and the allow-set, nor an endpoint's port without its source guard. Removals come
// last, and earlier only where what replaces them needs their name.
func Diff(have *State, want *Config) []Op {
	d := differ{
		have: have, want: want,
		links:   make(map[LinkKey]*Link, len(want.Links)),
		added:   map[LinkKey]bool{},
		moved:   map[LinkKey]bool{},
		renewed: map[LinkKey]bool{},
		flushed: map[LinkKey]bool{},
		deleted: map[LinkKey]bool{},
		ending:  map[NS]bool{},
		partial: map[NS]bool{},
	}
	d.oldNamespaces = unwanted(have.Namespaces, want.Namespaces,
		func(n Namespace) string { return n.Name }, strings.Compare)
	for _, n := range d.oldNamespaces {
		d.ending[n.NS()] = true
	}
	d.addFilters(false)
	d.addEgress()
	d.addNamespaces()
	d.addFilters(true)
	d.addLinks()
	d.addSourceGuards()
	d.addAddresses()
	d.addWGPeers()
	d.findChangedEntries()
	d.addNeighbors()
	d.addFDB()
	d.upLinks()
	d.addRoutes()
	d.addRules()
	d.addPublishedPorts()
	d.announce()

	d.delPublishedPorts()
	d.delAddresses()
	d.delRules()
	d.delRoutes()
	d.delWGPeers()
	d.delFDB()
	d.delNeighbors()
	d.delLinks()
	d.delNamespaces()
	d.delSourceGuards()
	d.delEgress()
	d.delFilters()
	return d.ops
}

type differ struct {
	have    *State
	want    *Config
	ops     []Op
	links   map[LinkKey]*Link // wanted
	added   map[LinkKey]bool  // links made by ops, whose rows are gone or never were
	moved   map[LinkKey]bool  // ports that change their bridge: their forwarding entries are gone
	renewed map[LinkKey]bool  // links that change their MAC: their neighbours are gone
	deleted map[LinkKey]bool  // links deleted by ops, and far ends that go with them
	// flushed are links that lose their last IPv4 address: their IPv4 neighbours are gone.
	flushed map[LinkKey]bool
	ending  map[NS]bool      // namespaces to be removed
	partial map[NS]bool      // those of which not all entries are known
	gone    map[LinkKey]bool // links that are not wanted, and their far ends; see stays

	changed       []Neighbor // entries of which workloads may remember another MAC
	oldAddresses  []Address  // to be removed at the end
	oldNamespaces []Namespace

	fdb       entries[FDBKey, FDBEntry]
	neighbors entries[NeighborKey, Neighbor]
}

func (d *differ) do(op Op) { d.ops = append(d.ops, op) }

// stays says whether a link, near or far end, was there before and is there afterwards. What is on
// others goes with them.
func (d *differ) stays(l LinkKey) bool {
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
	return !d.isNewLink(l) && !d.gone[l] && !d.ending[l.NS]
}

// unwanted are the rows that are there and not wanted, sorted. When every row is wanted,
// which is the usual case, it makes nothing.
func unwanted[K comparable, R any](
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
