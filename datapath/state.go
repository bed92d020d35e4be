package datapath

import (
	"net/netip"
	"slices"
	"strings"
)

// State is the observed state of heddle's kernel objects, by key. An object that exists but is not
// as heddle would write it, such as a namespace with changed sysctls or half of an FDB entry, is
// stored so that it differs from every desired row and is set again.
type State struct {
	Namespaces     map[string]Namespace
	Links          map[LinkKey]LinkState
	SourceGuards   map[LinkKey]SourceGuard
	Addresses      map[AddressKey]Address
	Neighbors      map[NeighborKey]Neighbor
	FDB            map[FDBKey]FDBEntry
	Routes         map[RouteKey]Route
	Rules          map[RuleKey]Rule
	WGPeers        map[WGPeerKey]WGPeerState
	Filters        map[NS]FilterState
	Egress         Egress // also zero if only partly installed
	PublishedPorts map[NS]PublishedPortsState
	Parents        map[LinkKey]Parent // parents of desired links, except those that only heddle creates

	// Behind holds the last MAC of each address, even if its entry is gone, because workloads may
	// have cached it. It cannot be read from the kernel; see KeepUnreadable.
	Behind map[NeighborKey]MAC
	// Served holds the namespaces inherited from a previous run of the daemon, for which Behind is
	// incomplete. See MarkFirstRead.
	Served map[NS]bool
	// Asked holds the Endpoint that was last written for each peer. The kernel reports only the
	// endpoint that the peer has since roamed to; see KeepUnreadable.
	Asked map[WGPeerKey]netip.AddrPort

	applied *Config // see NoteApplied; nil if unknown
}

// NewState returns an empty State.
func NewState() *State {
	return new(State).Clone()
}

// KeepUnreadable copies from old the information that cannot be read from the kernel.
func (s *State) KeepUnreadable(old *State) {
	for _, n := range s.Namespaces {
		if old.Served[n.NS()] {
			s.Served[n.NS()] = true
		}
	}
	for k, mac := range old.Behind {
		if _, known := s.Behind[k]; !known {
			s.Behind[k] = mac
		}
	}
	for k, l := range old.Links {
		if _, here := s.Links[k]; !l.Handed.IsEmpty() && !here { // the runtime has moved it
			s.Links[k] = l
		}
	}
	for k, at := range old.Asked {
		if _, there := s.WGPeers[k]; there {
			s.Asked[k] = at
		}
	}
}

// MarkFirstRead marks s as the first state read since startup, whose history is unknown.
func (s *State) MarkFirstRead() {
	for _, n := range s.Namespaces {
		s.Served[n.NS()] = true
	}
}

// Clone returns a deep copy of s.
func (s *State) Clone() *State {
	c := &State{
		Parents: cloneMap(s.Parents), Behind: cloneMap(s.Behind), Served: cloneMap(s.Served),
		Asked: cloneMap(s.Asked),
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
