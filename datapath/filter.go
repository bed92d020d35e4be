package datapath

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
)

// Filter is the VTEP allowlist of an underlay. A VXLAN packet to Port with a VNI of at least MinVNI
// is accepted, untracked, if its outer source and VNI are in Allowed; otherwise it is dropped and
// counted. Packets with a lower VNI are not filtered. MinVNI is a power of two. Key: NS.
type Filter struct {
	NS      NS // the host namespace, or one that heddle created
	Owner   Owner
	Port    uint16
	MinVNI  uint32
	Allowed []Allow

	// Partial means that Allowed may be incomplete, so existing members are not removed.
	Partial bool
	// Revoked lists the members that are removed even if Partial is set, unless they are in Allowed.
	Revoked []Allow
}

// At returns the key of its namespace.
func (f Filter) At() LinkKey { return LinkKey{NS: f.NS} }

// For returns the owner.
func (f Filter) For() Owner   { return f.Owner }
func (Filter) object() string { return "filter" }

func (f Filter) equal(o Filter) bool {
	return f.NS == o.NS && f.Port == o.Port && f.MinVNI == o.MinVNI && f.Partial == o.Partial &&
		slices.Equal(f.Allowed, o.Allowed) && slices.Equal(f.Revoked, o.Revoked)
}

// Allow is one member of the VTEP allowlist.
type Allow struct {
	Source netip.Addr
	VNI    uint32
}

func (a Allow) String() string { return fmt.Sprintf("%s vni %d", a.Source, a.VNI) }

// FilterState is an observed VTEP allowlist. Port is 0 if its table is broken.
type FilterState struct {
	Port    uint16
	MinVNI  uint32
	Allowed map[Allow]bool
}

// filters is the object kind for State.Filters.
var filters = object{
	name: "filter",
	clone: func(to, from *State) {
		to.Filters = cloneMap(from.Filters)
		for ns, f := range to.Filters {
			f.Allowed = cloneMap(f.Allowed)
			to.Filters[ns] = f
		}
	},
	drift: differingFilters,
	lines: func(s *State) (out []string) {
		for ns, f := range s.Filters {
			out = append(out, fmt.Sprintf("filter %s port %d vni %d-", ns, f.Port, f.MinVNI))
			for a := range f.Allowed {
				out = append(out, fmt.Sprintf("filter %s allow %s", ns, a))
			}
		}
		return out
	},
}

// SetFilter creates the table and the whole allowlist in one transaction.
type SetFilter struct{ Filter }

func (o SetFilter) String() string {
	return fmt.Sprintf("set filter of %s port %d vni %d- with %d allowed",
		o.NS, o.Port, o.MinVNI, len(o.Allowed))
}

func (o SetFilter) apply(s *State) {
	s.Filters[o.NS] = FilterState{Port: o.Port, MinVNI: o.MinVNI, Allowed: map[Allow]bool{}}
	AddAllow(o).apply(s)
}

func (o SetFilter) describeObserved(s *State) string {
	f := s.Filters[o.NS]
	return describeRow(f.Port != 0, false, fmt.Sprintf("port %d vni %d-", f.Port, f.MinVNI))
}

// DelFilter removes the table of a namespace.
type DelFilter struct{ Filter }

func (o DelFilter) String() string { return fmt.Sprintf("delete filter of %s", o.NS) }

func (o DelFilter) apply(s *State) { delete(s.Filters, o.NS) }

func (DelFilter) describeObserved(*State) string { return notWanted }

// AddAllow adds the members in Allowed to the allowlist.
type AddAllow struct{ Filter }

func (o AddAllow) String() string { return fmt.Sprintf("allow in %s %s", o.NS, o.Allowed) }

func (o AddAllow) apply(s *State) {
	for _, a := range o.Allowed {
		s.Filters[o.NS].Allowed[a] = true
	}
}

func (o AddAllow) describeObserved(*State) string {
	return fmt.Sprintf("%d members missing", len(o.Allowed))
}

// DelAllow removes the members in Allowed from the allowlist.
type DelAllow struct{ Filter }

func (o DelAllow) String() string { return fmt.Sprintf("disallow in %s %s", o.NS, o.Allowed) }

func (o DelAllow) apply(s *State) {
	for _, a := range o.Allowed {
		delete(s.Filters[o.NS].Allowed, a)
	}
}

func (o DelAllow) describeObserved(*State) string {
	return fmt.Sprintf("%d unexpected members", len(o.Allowed))
}

// addFilters writes the filters of heddle's namespaces if inner is set, and the host's otherwise.
func (d *differ) addFilters(inner bool) {
	for _, want := range d.want.Filters {
		if (want.NS != NS{}) != inner {
			continue
		}
		have := d.have.Filters[want.NS]
		if have.Port != want.Port || have.MinVNI != want.MinVNI {
			d.emit(SetFilter{want})
			continue
		}
		add := want
		add.Allowed = nil
		for _, a := range want.Allowed {
			if !have.Allowed[a] {
				add.Allowed = append(add.Allowed, a)
			}
		}
		if len(add.Allowed) > 0 {
			d.emit(AddAllow{add})
		}
	}
}

func (d *differ) delFilters() {
	wanted := map[NS]bool{}
	for _, want := range d.want.Filters {
		wanted[want.NS] = true
		have := d.have.Filters[want.NS]
		if have.Port != want.Port || have.MinVNI != want.MinVNI || len(have.Allowed) == 0 {
			continue // addFilters has recreated it
		}
		if !want.Partial || len(want.Revoked) > 0 {
			d.disallow(have, want)
		}
	}
	for _, ns := range slices.SortedFunc(maps.Keys(d.have.Filters), compareNS) {
		if !wanted[ns] && !d.removedNS[ns] {
			d.emit(DelFilter{Filter{NS: ns}})
		}
	}
}

// disallow removes stale members from an allowlist.
func (d *differ) disallow(have FilterState, want Filter) {
	keep := make(map[Allow]bool, len(want.Allowed))
	for _, a := range want.Allowed {
		keep[a] = true
	}
	want.Allowed = nil
	for a := range have.Allowed {
		if !keep[a] && (!want.Partial || slices.Contains(want.Revoked, a)) {
			want.Allowed = append(want.Allowed, a)
		}
	}
	if len(want.Allowed) > 0 {
		slices.SortFunc(want.Allowed, func(a, b Allow) int {
			return cmp.Or(cmp.Compare(a.VNI, b.VNI), a.Source.Compare(b.Source))
		})
		d.emit(DelAllow{want})
	}
}

// differingFilters counts differing allowlist members, and missing or broken tables.
func differingFilters(cached, observed *State) uint64 {
	n := differing(cached.Filters, observed.Filters, func(a, b FilterState) bool {
		return a.Port == b.Port && a.MinVNI == b.MinVNI
	})
	for ns, f := range cached.Filters {
		n += differing(f.Allowed, observed.Filters[ns].Allowed, func(a, b bool) bool { return true })
	}
	return n
}
