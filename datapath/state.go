package datapath

import (
	"net/netip"
	"slices"
	"strings"
)

// State is what the kernel holds of heddle's objects, by key. A row that is there but not
// as heddle would write it (settings of a namespace changed, an entry in the bridge without
// its half in the VXLAN device) differs from every wanted row, so that it is set again.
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
	Egress         Egress // zero also where a part of it is missing
	PublishedPorts map[NS]PublishedPortsState
	Parents        map[LinkKey]Parent // of wanted links, but those that heddle alone can have made

	// Behind is the last MAC that was behind an address, whether its entry is there or gone:
	// somebody may remember it. The kernel does not tell; see KeepUnreadable.
	Behind map[NeighborKey]MAC
	// Served are the namespaces that an earlier life of this process looked after: what stood
	// behind their addresses then is not known. See MarkFirstRead.
	Served map[NS]bool
	// Asked is the Endpoint that was last written for a peer. The kernel tells only where it has
	// heard the peer since; see KeepUnreadable.
	Asked map[WGPeerKey]netip.AddrPort

	settled *Config // see NoteApplied; nil where nothing is known
}

// NewState is the state of a kernel that holds nothing of heddle's.
func NewState() *State {
	return new(State).Clone()
}

// KeepUnreadable takes over from an older state what the kernel does not tell.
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
		if _, here := s.Links[k]; !l.Handed.IsEmpty() && !here { // it was taken
			s.Links[k] = l
		}
	}
	for k, at := range old.Asked {
		if _, there := s.WGPeers[k]; there {
			s.Asked[k] = at
		}
	}
}

// MarkFirstRead notes that nothing is known of what was before this state, the first that is read.
func (s *State) MarkFirstRead() {
	for _, n := range s.Namespaces {
		s.Served[n.NS()] = true
	}
}

// Clone is a copy that shares nothing.
func (s *State) Clone() *State {
	c := &State{
		Parents: copied(s.Parents), Behind: copied(s.Behind), Served: copied(s.Served),
		Asked: copied(s.Asked),
	}
	for _, o := range objects {
		o.clone(c, s)
	}
	return c
}

// String prints the state as sorted lines, without owners of what carries no mark.
func (s *State) String() string {
	var out []string
	for _, o := range objects {
		out = append(out, o.lines(s)...)
	}
	slices.Sort(out)
	return strings.Join(out, "\n") + "\n"
}

// String is the namespace's name, or its path, or "host".
func (n NS) String() string {
	if n.Path == "" {
		return "host"
	}
	return strings.TrimPrefix(n.Path, "/run/netns/")
}
