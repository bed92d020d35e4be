package datapath

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"
)

// Link is a network device. heddle creates it directly in its namespace, and never moves it there.
// Key: (NS, Name).
type Link struct {
	NS        NS
	Name      string
	Owner     Owner
	Kind      Kind
	MAC       MAC           // zero for Kinds WireGuard, VLAN and IPvlan
	MTU       int           // for a link with a parent, 0 means the parent's MTU
	Master    string        // its bridge, in the same namespace; "" for none
	Port      PortFlags     // of a bridge port
	VXLAN     VXLANAttr     // Kind VXLAN
	WireGuard WireGuardAttr // Kind WireGuard
	Peer      Peer          // Kind Veth
	Tap       TapAttr       // Kind Tap
	Child     Child         // Kinds VLAN, Macvlan and IPvlan
	Shaper    Shaper        // Kinds Veth and IFB

	// HandoverAddrs is set for a macvlan or ipvlan link that a runtime such as Docker moves into the
	// workload's namespace, and lists the addresses that the runtime assigns. The link is left down
	// and is not checked afterwards. If it is later desired at its destination without this field, it
	// is kept as it is.
	HandoverAddrs List[netip.Addr]
}

func (l Link) text() string {
	s := fmt.Sprintf("%s/%s %s", l.NS, l.Name, l.Kind)
	if l.Peer.Name != "" {
		s += fmt.Sprintf(" peer %s/%s", l.Peer.NS, l.Peer.Name)
	}
	if l.Child.Parent.Name != "" {
		s += fmt.Sprintf(" on %s/%s", l.Child.Parent.NS, l.Child.Parent.Name)
	}
	return s
}

// Key returns the link's key.
func (l Link) Key() LinkKey { return LinkKey{l.NS, l.Name} }

// At returns the link's key.
func (l Link) At() LinkKey { return l.Key() }

// For returns the owner.
func (l Link) For() Owner   { return l.Owner }
func (Link) object() string { return "link" }

// InWorkload reports whether the link is in a workload's namespace, next to links that heddle does
// not own.
func (l Link) InWorkload() bool { return l.Kind == Macvlan || l.Kind == IPvlan }

// Kind is the kind of a link.
type Kind string

const (
	Bridge    Kind = "bridge"
	VXLAN     Kind = "vxlan"
	Veth      Kind = "veth"      // created with its peer in one request
	WireGuard Kind = "wireguard" // in the kernel, or in a userspace process as a fallback
	VLAN      Kind = "vlan"      // IEEE 802.1Q; an existing interface of the same name is used as it is
	Macvlan   Kind = "macvlan"   // in a workload's namespace; without a MAC it has its parent's
	IPvlan    Kind = "ipvlan"    // likewise
	Tap       Kind = "tap"       // of a virtual machine
	IFB       Kind = "ifb"       // queues the frames that a port receives; see SourceGuard.Shaper
)

// VXLANAttr holds the attributes of a VXLAN device (RFC 7348). Learning is always off.
type VXLANAttr struct {
	VNI   uint32
	Port  uint16     // UDP
	Local netip.Addr // outer source address
	// Underlay is the namespace that carries the outer packets: the host's, or the one with the
	// WireGuard devices. It cannot change.
	Underlay NS
}

// PortFlags are the flags of a bridge port (bridge(8)). Learning is always off.
type PortFlags struct {
	Flood            bool // flood unknown unicast to this port
	BroadcastFlood   bool
	MulticastFlood   bool
	NeighborSuppress bool // answer ARP and ND on behalf of hosts behind this port
	Isolated         bool // block traffic to and from other isolated ports
}

// Peer is the workload side of a veth pair. An existing link of the same name that heddle does not
// own is an error, and is never modified.
type Peer struct {
	NS    NS
	Name  string
	MAC   MAC
	MTU   int
	Owner Owner

	// HandedOver means that a runtime such as Docker moves, renames and addresses the peer. It is left
	// down and is not checked afterwards. If it is later desired elsewhere without HandedOver, the link
	// is kept as it is.
	HandedOver bool
}

// Key returns the peer's key.
func (p Peer) Key() LinkKey { return LinkKey{p.NS, p.Name} }

// LinkKey identifies a link, or a namespace if Name is empty.
type LinkKey struct {
	NS   NS
	Name string
}

// LinkState is an observed link. For a veth, Up covers both ends.
type LinkState struct {
	Link
	Up bool
}

func (l LinkState) line() string          { return l.String() }
func (l LinkState) same(o LinkState) bool { return l == o }

func (l LinkState) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "link %s/%s %s mac %s mtu %d owner %s", l.NS, l.Name, l.Kind, l.MAC, l.MTU,
		l.Owner)
	if l.Master != "" {
		fmt.Fprintf(&b, " master %s", l.Master)
		flags := []struct {
			on   bool
			name string
		}{
			{l.Port.Flood, "flood"},
			{l.Port.BroadcastFlood, "bcast"},
			{l.Port.MulticastFlood, "mcast"},
			{l.Port.NeighborSuppress, "suppress"},
		}
		for _, f := range flags {
			if f.on {
				b.WriteString(" +" + f.name)
			}
		}
	}

	if l.Kind == VXLAN {
		fmt.Fprintf(&b, " vni %d port %d local %s", l.VXLAN.VNI, l.VXLAN.Port, l.VXLAN.Local)
		if l.VXLAN.Underlay != (NS{}) {
			fmt.Fprintf(&b, " over %s", l.VXLAN.Underlay)
		}
	}
	if l.Kind == Tap {
		fmt.Fprintf(&b, " redirect %q user %d", l.Tap.Redirect, l.Tap.User)
	}
	if l.Kind == WireGuard {
		fmt.Fprintf(&b, " port %d", l.WireGuard.Port)
	}
	if l.Child != (Child{}) {
		fmt.Fprintf(&b, " on %s/%s", l.Child.Parent.NS, l.Child.Parent.Name)
		if l.Kind == VLAN {
			fmt.Fprintf(&b, " vlan %d", l.Child.VLAN)
		} else {
			b.WriteString(strings.TrimRight(fmt.Sprintf(" %s %s", l.Child.Mode, l.Child.Flag), " "))
		}
	}
	if l.Kind == Veth {
		fmt.Fprintf(&b, " peer %s/%s mac %s mtu %d owner %s", l.Peer.NS, l.Peer.Name, l.Peer.MAC,
			l.Peer.MTU, l.Peer.Owner)
	}

	if l.Shaper.Rate != 0 {
		fmt.Fprint(&b, " ", l.Shaper)
	}
	if l.Up {
		b.WriteString(" up")
	}
	return b.String()
}

// AddLink creates a link and leaves it down.
type AddLink struct{ Link }

func (o AddLink) String() string { return "add link " + o.text() }

func (o AddLink) apply(s *State) { s.Links[o.Key()] = LinkState{Link: o.Link} }

func (o AddLink) describeObserved(s *State) string {
	l, exists := s.Links[o.Key()]
	return describeRow(exists, false, l.String())
}

// SetLink updates a link's mutable attributes: MAC, MTU, master, port flags, shaper and ownership
// mark.
type SetLink struct{ Link }

func (o SetLink) String() string { return "set link " + o.text() }

func (o SetLink) apply(s *State) {
	have := s.Links[o.Key()]
	if have.Master != o.Master {
		s.dropFDB(o.Key(), true)
	}
	if have.MAC != o.MAC {
		s.dropNeighbors(o.Key(), false)
	}

	have.Link = o.Link
	s.Links[o.Key()] = have
}

func (o SetLink) describeObserved(s *State) string { return s.Links[o.Key()].String() }

// UpLink brings up a link and its peer, and returns once they can carry frames.
type UpLink struct{ Link }

func (o UpLink) String() string { return "set up link " + o.text() }

func (o UpLink) apply(s *State) { s.Links[o.Key()] = LinkState{Link: o.Link, Up: true} }

func (UpLink) describeObserved(*State) string { return "down" }

// DelLink removes a link, its peer and everything configured on them.
type DelLink struct{ Link }

func (o DelLink) String() string { return "delete link " + o.text() }

func (o DelLink) apply(s *State) {
	have, ok := s.Links[o.Key()]
	delete(s.Links, o.Key())
	s.dropRows(o.Key())
	if !ok {
		return
	}

	delete(s.Parents, o.Key()) // otherwise a deleted VLAN would later pass for an external one
	s.dropChildren(o.Key())
	switch have.Kind {
	case Veth:
		s.dropRows(have.Peer.Key())
	case Bridge:
		for k, l := range s.Links {
			if l.NS == o.NS && l.Master == o.Name {
				s.dropFDB(k, true)
				l.Master, l.Port = "", PortFlags{}
				s.Links[k] = l
			}
		}
	}
}

func (DelLink) describeObserved(*State) string { return notWanted }

// kindOrder is the order in which links are created and brought up: each after those that it needs.
var kindOrder = []Kind{WireGuard, Bridge, VXLAN, IFB, Veth, Tap, VLAN, Macvlan, IPvlan}

// addLinks creates the missing links, and replaces or updates those that differ.
func (d *differ) addLinks() {
	for i := range d.want.Links {
		l := &d.want.Links[i]
		d.links[l.Key()] = l
	}

	var add, set []*Link
	for _, kind := range kindOrder {
		for i := range d.want.Links {
			want := &d.want.Links[i]
			if want.Kind != kind || d.isExternalVLAN(want) {
				continue
			}
			have, ok := d.have.Links[want.Key()]
			switch {
			case !ok:
				add = append(add, want)
			case mustReplace(&have.Link, want) || d.isNewLink(want.Child.Parent):
				d.deleteLink(have.Link)
				add = append(add, want)
			default:
				if have.Master != "" && d.deleted[LinkKey{have.NS, have.Master}] {
					have.Master = ""
				}
				if have.Link != *want {
					set = append(set, want)
					d.moved[want.Key()] = have.Master != want.Master
					d.macChanged[want.Key()] = have.MAC != want.MAC
				}
			}
		}
		for _, l := range add { // parents are marked before their children are checked
			d.added[l.Key()] = true
		}
	}

	d.freeNames(add)
	for _, l := range add {
		d.emit(AddLink{*l})
	}
	for _, l := range set {
		d.emit(SetLink{*l})
	}
}

// mustReplace reports whether the links differ in an immutable attribute.
func mustReplace(have, want *Link) bool {
	h, w := have.VXLAN, want.VXLAN
	if h.Local.Is4() == w.Local.Is4() { // the address can change in place, but not its family
		h.Local = w.Local
	}
	peerMoved := have.Peer.Key() != want.Peer.Key() && !have.Peer.HandedOver
	return have.Kind != want.Kind || h != w || have.Child != want.Child || peerMoved ||
		mustReplaceTap(have, want)
}

func (d *differ) deleteLink(l Link) {
	d.emit(DelLink{l})
	d.deleted[l.Key()] = true
	if l.Kind == Veth && l.Peer.Name != "" {
		d.deleted[l.Peer.Key()] = true
	}
}

// freeNames deletes stale links that hold a name or VNI that a new link needs.
func (d *differ) freeNames(add []*Link) {
	if len(add) == 0 {
		return
	}

	type vni struct {
		port uint16
		vni  uint32
	}
	names, vnis := map[LinkKey]bool{}, map[vni]bool{}
	for _, l := range add {
		names[l.Key()] = true
		switch l.Kind {
		case Veth:
			names[l.Peer.Key()] = true
		case VXLAN:
			vnis[vni{l.VXLAN.Port, l.VXLAN.VNI}] = true
		}
	}

	var del []Link
	for k, l := range d.have.Links {
		if d.links[k] != nil {
			continue
		}
		holdsName := names[k] || l.Kind == Veth && names[l.Peer.Key()]
		holdsVNI := l.Kind == VXLAN && vnis[vni{l.VXLAN.Port, l.VXLAN.VNI}]
		if holdsName || holdsVNI {
			del = append(del, l.Link)
		}
	}

	sortBy(del, Link.Key, compareLinks)
	for _, l := range del {
		d.deleteLink(l)
	}
}

// isNewLink reports whether the operations create or recreate a link, so that it starts without any
// rows.
func (d *differ) isNewLink(l LinkKey) bool { return d.added[l] || d.deleted[l] }

func (d *differ) upLinks() {
	for _, kind := range kindOrder {
		for i := range d.want.Links {
			l := &d.want.Links[i]
			if l.Kind == kind && !d.isExternalVLAN(l) &&
				(d.added[l.Key()] || !d.have.Links[l.Key()].Up) {
				d.emit(UpLink{*l})
			}
		}
	}
}

func (d *differ) delLinks() {
	var del []Link
	for k, l := range d.have.Links {
		if d.links[k] != nil || d.deleted[k] {
			continue
		}

		// The kernel deletes a namespace's links asynchronously, some time after its name is
		// removed. A peer in another namespace must be gone, and a parent interface free, by the
		// time the operation returns, so such links are deleted explicitly.
		hasSurvivingPeer := l.Kind == Veth && l.Peer.Name != "" && !d.removedNS[l.Peer.NS]
		if !d.removedNS[k.NS] || l.InWorkload() || hasSurvivingPeer {
			del = append(del, l.Link)
		}
	}

	sortBy(del, Link.Key, compareLinks)
	for _, ports := range []bool{true, false} { // ports before their bridges
		for _, l := range del {
			if (l.Kind != Bridge) == ports {
				d.deleteLink(l)
			}
		}
	}
}

func compareLinks(a, b LinkKey) int {
	return cmp.Or(compareNS(a.NS, b.NS), strings.Compare(a.Name, b.Name))
}

// LinkEvent reports a change to a link or veth peer. Only the key, Owner, Kind, MAC, MTU and Up of
// Link are set.
type LinkEvent struct {
	Link  LinkState
	Index int32
	Gone  bool
}

func (n LinkEvent) Key() any { return n.Link.Key() }

func (n LinkEvent) matches(b *indexedState) bool {
	key := n.Link.Key()
	if key.Name == "lo" { // carries its namespace's ownership mark
		return n.matchesNamespace(b)
	}
	if p, isParent := b.Parents[key]; isParent && !p.matches(n) {
		return false
	}

	have, exists := b.Links[key]
	if !exists {
		b.index()
		port, isPeer := b.byPeer[key]
		if !isPeer {
			return n.Gone || !b.owned[key.NS] && n.Link.Owner == "" || b.handedOver[n.Link.Owner]
		}
		if port.Peer.HandedOver {
			return true
		}
		have = LinkState{
			Link: Link{Kind: Veth, MAC: port.Peer.MAC, MTU: port.Peer.MTU, Owner: port.Peer.Owner},
			Up:   port.Up,
		}
	}
	if !have.HandoverAddrs.IsEmpty() {
		return true
	}

	l := n.Link
	if have.Child != (Child{}) { // inherited attributes are checked on the parent's event
		if have.MAC == (MAC{}) {
			l.MAC = MAC{}
		}
		if have.MTU == 0 {
			l.MTU = 0
		}
	}

	return !n.Gone && l.Kind == have.Kind && l.MAC == have.MAC && l.MTU == have.MTU &&
		l.Owner == have.Owner && (l.Up || !have.Up || have.Peer.HandedOver)
}

func (n LinkEvent) matchesNamespace(b *indexedState) bool {
	for _, ns := range b.Namespaces {
		if ns.NS() == n.Link.NS {
			return n.Link.Up && n.Link.Owner == ns.Owner
		}
	}
	return true
}

// PortEvent reports the flags of a bridge port. Altered means that a flag which heddle always
// clears is set.
type PortEvent struct {
	Link    LinkKey
	Port    PortFlags
	Altered bool
}

func (n PortEvent) Key() any { return struct{ port LinkKey }{n.Link} }

func (n PortEvent) matches(b *indexedState) bool {
	have, exists := b.Links[n.Link]
	return !exists || have.Master == "" || have.Port == n.Port && !n.Altered
}
