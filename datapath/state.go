package datapath

import (
	"slices"
	"strings"
)

// State is the observed state of heddle's kernel objects, by key. An object that exists but is not
// as heddle would write it, such as a namespace with changed sysctls or half of an FDB entry, is
// stored so that it differs from every desired row and is set again.
type State struct {
	Namespaces   map[string]Namespace
	Links        map[LinkKey]LinkState
	SourceGuards map[LinkKey]SourceGuard
	Addresses    map[AddressKey]Address
	Neighbors    map[NeighborKey]Neighbor
	FDB          map[FDBKey]FDBEntry
	Routes       map[RouteKey]Route
	Rules        map[RuleKey]Rule
	WGPeers      map[WGPeerKey]WGPeer
	Tables       map[TableKey]Table // nil for rules that match no known Table
	Egress       Egress             // also zero if only partly installed
	Parents      map[LinkKey]Parent // parents of desired links, except those that only heddle creates

	// LastMAC holds the last MAC of each address whose entry is gone, because workloads may have
	// cached it. It cannot be read from the kernel; see KeepUnreadable.
	LastMAC map[NeighborKey]MAC
	// Inherited holds the namespaces from a previous run of the daemon, for which LastMAC is
	// incomplete. See MarkFirstRead.
	Inherited map[NS]bool

	applied *Config // see NoteApplied; nil if unknown
}

// NewState returns an empty State.
func NewState() *State {
	return new(State).Clone()
}

// KeepUnreadable copies from old the information that cannot be read from the kernel.
func (s *State) KeepUnreadable(old *State) {
	for _, n := range s.Namespaces {
		if old.Inherited[n.NS()] {
			s.Inherited[n.NS()] = true
		}
	}

	rememberIfGone := func(k NeighborKey, mac MAC) {
		// The host's entries are on uplinks, which no workload is on. They would accumulate.
		if _, exists := s.Neighbors[k]; !exists && k.NS != (NS{}) {
			s.LastMAC[k] = mac
		}
	}
	for k, mac := range old.LastMAC {
		rememberIfGone(k, mac)
	}
	for k, n := range old.Neighbors {
		rememberIfGone(k, n.MAC)
	}

	for k, l := range old.Links {
		if _, exists := s.Links[k]; !l.HandoverAddrs.IsEmpty() && !exists { // the runtime has moved it
			s.Links[k] = l
		}
	}
}

// MarkFirstRead marks s as the first state read since startup, whose history is unknown.
func (s *State) MarkFirstRead() {
	for _, n := range s.Namespaces {
		s.Inherited[n.NS()] = true
	}
}

// Clone returns a deep copy of s.
func (s *State) Clone() *State {
	c := &State{
		Parents: cloneMap(s.Parents), LastMAC: cloneMap(s.LastMAC), Inherited: cloneMap(s.Inherited),
	}
	for _, o := range objects {
		o.clone(c, s)
	}
	return c
}

// String formats the state as sorted lines. It omits the owner of objects that carry no ownership
// mark.
func (s *State) String() string {
	var out []string
	for _, o := range objects {
		out = append(out, o.lines(s)...)
	}
	slices.Sort(out)
	return strings.Join(out, "\n") + "\n"
}

// String returns the namespace's name, its path, or "host".
func (n NS) String() string {
	if n.Path == "" {
		return "host"
	}
	return strings.TrimPrefix(n.Path, "/run/netns/")
}
