package failing

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"
)

const (
	maxKnownPerRole = 32
	maxKnown        = 4096
	maxRecent       = 4 // addresses, ports and generations of one destination
	knownLifetime   = 7 * 24 * time.Hour
)

// Known is a destination that a role has reached. Nodes store it.
type Known struct {
	Network     string       `json:"network"`
	Role        string       `json:"role"`
	Name        string       `json:"name"`
	Addrs       []netip.Addr `json:"addrs,omitempty"` // the latest first, as in Ports and Generations
	Ports       []uint16     `json:"ports,omitempty"` // may lack some
	Generations []uint32     `json:"generations,omitempty"`
	Holder      Holder       `json:"holder,omitzero"` // zero outside the cluster
	// OnlyResolved is set if its lookup has worked, but no connection is known to.
	OnlyResolved bool      `json:"onlyResolved,omitempty"`
	First        time.Time `json:"first"`
	Last         time.Time `json:"last"`
}

// Change says how soon a memory should be saved.
type Change int

// The kinds of changes, the least urgent first.
const (
	Unchanged Change = iota
	Refreshed        // only times or addresses, or what a crawler has visited
	Learned
)

// memory holds what has worked.
type memory struct {
	byRole map[roleKey][]*Known
	count  int
	change Change
}

type roleKey struct{ network, role string }

// success is the evidence that a destination works.
type success struct {
	addr         netip.Addr
	port         uint16 // 0 if unknown
	place        Place
	onlyResolved bool
}

func (m *memory) find(role string, d destination) *Known {
	all := m.byRole[roleKey{d.network, role}]
	if i := slices.IndexFunc(all, func(k *Known) bool { return k.Name == d.name }); i >= 0 {
		return all[i]
	}
	return nil
}

// learn records a success.
func (m *memory) learn(now time.Time, role string, d destination, s success) {
	k, change := m.find(role, d), Refreshed
	isNew := k == nil
	if isNew {
		k = &Known{Network: d.network, Role: role, Name: d.name, OnlyResolved: true, First: now}
	}

	hasNewHolder := s.place.Generation != 0 && !s.onlyResolved && !slices.Contains(k.Generations, s.place.Generation)
	isCrawler := len(m.byRole[roleKey{d.network, role}]) >= manyDestinations && s.place.Name == ""
	if !isCrawler && (isNew || hasNewHolder || k.OnlyResolved && !s.onlyResolved) {
		change = Learned
	}
	m.change = max(m.change, change)

	// In a macvlan network, an address whose holder has just gone looks like one outside.
	hasMovedOutside := s.place.Network == "" && !slices.Contains(k.Addrs, s.addr)
	if s.place.Holder.Workload != "" || isNew || hasMovedOutside {
		k.Holder = s.place.Holder
	}
	k.Last, k.Addrs = now, withLatest(k.Addrs, s.addr)
	if !s.onlyResolved {
		k.OnlyResolved = false
		k.Ports, k.Generations = withLatest(k.Ports, s.port), withLatest(k.Generations, s.place.Generation)
	}
	if isNew {
		m.add(k)
	}
}

// withLatest moves a value to the front of a short list, unless it is zero. It leaves the old list intact.
func withLatest[T comparable](list []T, value T) []T {
	var zero T
	if value == zero || len(list) > 0 && list[0] == value {
		return list
	}
	others := slices.DeleteFunc(slices.Clone(list), func(v T) bool { return v == value })
	return append([]T{value}, others[:min(len(others), maxRecent-1)]...)
}

func (m *memory) add(k *Known) {
	if m.byRole == nil {
		m.byRole = map[roleKey][]*Known{}
	}
	key := roleKey{k.Network, k.Role}
	all := append(m.byRole[key], k)
	m.count++

	if len(all) > maxKnownPerRole {
		slices.SortStableFunc(all, compareWorth)
		all = slices.Delete(all, maxKnownPerRole, len(all))
		m.count--
	}
	m.byRole[key] = all
}

// compareWorth puts first what a crawler or a scanner must not push out: destinations that have worked more
// than once, and workloads.
func compareWorth(a, b *Known) int {
	worth := func(k *Known) (n int) {
		if k.Last.After(k.First) {
			n++
		}
		if k.Holder != (Holder{}) {
			n += 2
		}
		return n
	}
	return cmp.Or(worth(b)-worth(a), b.Last.Compare(a.Last))
}

// prune forgets what is too old, and the least valuable beyond the node's limit.
func (m *memory) prune(now time.Time) {
	all := slices.Concat(slices.Collect(maps.Values(m.byRole))...)
	all = slices.DeleteFunc(all, func(k *Known) bool { return now.Sub(k.Last) > knownLifetime })
	if len(all) == m.count && m.count <= maxKnown {
		return
	}

	slices.SortFunc(all, compareWorth)
	*m = memory{change: max(m.change, Refreshed)}
	for _, k := range all[:min(len(all), maxKnown)] {
		m.add(k)
	}
}

// all returns a copy of the memory, in a stable order.
func (m *memory) all() []Known {
	all := make([]Known, 0, m.count)
	for _, known := range m.byRole {
		for _, k := range known {
			all = append(all, *k)
		}
	}
	slices.SortFunc(all, func(a, b Known) int {
		return cmp.Or(cmp.Compare(a.Network, b.Network), cmp.Compare(a.Role, b.Role), cmp.Compare(a.Name, b.Name))
	})
	return all
}
