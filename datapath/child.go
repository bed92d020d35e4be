package datapath

// Child holds the attributes of a link that is stacked on a parent interface. The link sends and
// receives through its parent, and is deleted with it.
type Child struct {
	Parent LinkKey // in the host's namespace, or in one of heddle's
	Mode   string  // Macvlan: bridge, private, vepa or passthru; IPvlan: l2, l3 or l3s
	Flag   string  // IPvlan: bridge, private or vepa
	VLAN   uint16  // Kind VLAN: the tag, 1 to 4094
}

// Parent is the observed state of a parent interface. The zero value means that it does not exist.
type Parent struct {
	Index int32
	MTU   int
	MAC   MAC
	Up    bool
}

// isExternalVLAN reports whether l is a VLAN interface that exists but was not created by heddle.
// Such an interface is used as it is, and never removed.
func (d *differ) isExternalVLAN(l *Link) bool {
	_, ours := d.have.Links[l.Key()]
	return l.Kind == VLAN && !ours && d.have.Parents[l.Key()].Index != 0
}

// dropChildren removes the links that the kernel deletes with their parent.
func (s *State) dropChildren(parent LinkKey) {
	for _, l := range s.Links {
		if l.Child.Parent == parent {
			DelLink{l.Link}.apply(s)
		}
	}
}

// matches reports whether an event for a parent interface agrees with its known state.
func (p Parent) matches(n LinkEvent) bool {
	if n.Gone {
		return p.Index == 0
	}
	return p == Parent{n.Index, n.Link.MTU, n.Link.MAC, n.Link.Up}
}
