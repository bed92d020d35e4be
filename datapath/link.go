package datapath

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"
)

// Link is a network device that heddle makes in place: never created elsewhere and moved.
// Key: (NS, Name).
type Link struct {
	NS        NS
	Name      string
	Owner     Owner
	Kind      Kind
	MAC       MAC           // zero for Kinds WireGuard, VLAN and IPvlan
	MTU       int           // 0, for one that has a parent: the parent's
	Master    string        // the bridge in the same namespace that it is a port of; "" is none
	Port      PortFlags     // of a bridge port
	VXLAN     VXLANAttr     // Kind VXLAN
	WireGuard WireGuardAttr // Kind WireGuard
	Peer      Peer          // Kind Veth: the far end
	Tap       TapAttr       // Kind Tap
	Child     Child         // Kinds VLAN, Macvlan and IPvlan

	// Handed are the addresses that somebody gives a link of Kind Macvlan or IPvlan who takes it
	// from here into a workload's namespace, as Docker's engine does. It is left down, and nothing
	// is asked of it afterwards. Wanted later where it came to, without this, it stays as it is.
	Handed List[netip.Addr]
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

// Key is the link's key.
func (l Link) Key() LinkKey { return LinkKey{l.NS, l.Name} }

// At is the link itself.
func (l Link) At() LinkKey { return l.Key() }

// For is the owner.
func (l Link) For() Owner   { return l.Owner }
func (Link) object() string { return "link" }

// InWorkload says whether the link stands in a workload's namespace, among links of others.
func (l Link) InWorkload() bool { return l.Kind == Macvlan || l.Kind == IPvlan }

// Kind is the kind of a link.
type Kind string

const (
	Bridge    Kind = "bridge"
	VXLAN     Kind = "vxlan"
	Veth      Kind = "veth"      // with its far end, which is made by the same request
	WireGuard Kind = "wireguard" // by the kernel, or where it has none by a process
	VLAN      Kind = "vlan"      // IEEE 802.1Q; one of its name that others have made does as well
	Macvlan   Kind = "macvlan"   // in a workload's namespace; without a MAC it has its parent's
	IPvlan    Kind = "ipvlan"    // likewise
	Tap       Kind = "tap"       // of a virtual machine
)

// VXLANAttr are the attributes of a VXLAN device (RFC 7348). Learning is always off.
type VXLANAttr struct {
	VNI   uint32
	Port  uint16     // UDP
	Local netip.Addr // outer source address
	// Underlay is where its outer packets travel, for good: the host's, or that of WireGuard
	// devices.
	Underlay NS
}

// PortFlags are the flags of a bridge port (bridge(8)). Learning is always off.
type PortFlags struct {
	Flood            bool // unknown unicast goes out here
	BroadcastFlood   bool
	MulticastFlood   bool
	NeighborSuppress bool // answer ARP and ND for what lies behind this port
	Isolated         bool // nothing passes between this port and others that are isolated
}

// Peer is the far end of a veth, in the workload's namespace. A link of that name that is
// not ours is an error, never changed.
type Peer struct {
	NS    NS
	Name  string
	MAC   MAC
	MTU   int
	Owner Owner

	// Handed says that the far end is made for somebody who moves, renames and addresses it, as
	// Docker's engine does. It is left down, and nothing is asked of it afterwards. Wanted later in
	// another place without this, the link stays as it is.
	Handed bool
}

// Key is the far end's key.
func (p Peer) Key() LinkKey { return LinkKey{p.NS, p.Name} }

// LinkKey is the key of a link, or with an empty name that of a namespace.
type LinkKey struct {
	NS   NS
	Name string
}

// LinkState is a link and whether it is up, with its far end.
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
		for _, f := range []struct {
			on   bool
			name string
		}{{l.Port.Flood, "flood"}, {l.Port.BroadcastFlood, "bcast"}, {
			l.Port.MulticastFlood, "mcast",
		}, {l.Port.NeighborSuppress, "suppress"}} {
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
	if l.Up {
		b.WriteString(" up")
	}
	return b.String()
}

// AddLink makes a link, down.
type AddLink struct{ Link }

func (o AddLink) String() string { return "add link " + o.text() }

func (o AddLink) apply(s *State) { s.Links[o.Key()] = LinkState{Link: o.Link} }

func (o AddLink) found(s *State) string {
	l, there := s.Links[o.Key()]
	return foundRow(there, false, l.String())
}

// SetLink writes what can change in a link: MAC, MTU, master, port flags, mark.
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

func (o SetLink) found(s *State) string { return s.Links[o.Key()].String() }

// UpLink sets a link up, with its far end, and returns when frames pass.
type UpLink struct{ Link }

func (o UpLink) String() string { return "set up link " + o.text() }

func (o UpLink) apply(s *State) { s.Links[o.Key()] = LinkState{Link: o.Link, Up: true} }

func (UpLink) found(*State) string { return "down" }

// DelLink removes a link with its far end and all that is written on both.
type DelLink struct{ Link }

func (o DelLink) String() string { return "delete link " + o.text() }

func (o DelLink) apply(s *State) {
	have, ok := s.Links[o.Key()]
	delete(s.Links, o.Key())
	s.dropRows(o.Key())
	if !ok {
		return
	}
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

func (DelLink) found(*State) string { return notWanted }

var kindOrder = []Kind{WireGuard, Bridge, VXLAN, Veth, Tap, VLAN, Macvlan, IPvlan}

func (d *differ) addLinks() {
	for i := range d.want.Links {
		l := &d.want.Links[i]
		d.links[l.Key()] = l
	}
	var add, set []*Link
	for _, kind := range kindOrder {
		for i := range d.want.Links {
			want := &d.want.Links[i]
			if want.Kind != kind || d.isMadeByOthers(want) {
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
					d.renewed[want.Key()] = have.MAC != want.MAC
				}
			}
		}
		for _, l := range add { // before those that stand on them
			d.added[l.Key()] = true
		}
	}
	d.freeNames(add)
	for _, l := range add {
		d.do(AddLink{*l})
	}
	for _, l := range set {
		d.do(SetLink{*l})
	}
}

// mustReplace says whether the difference is in what can't change in a link.
func mustReplace(have, want *Link) bool {
	h, w := have.VXLAN, want.VXLAN
	if h.Local.Is4() == w.Local.Is4() { // an address changes in place, its family doesn't
		h.Local = w.Local
	}
	return have.Kind != want.Kind || h != w || have.Child != want.Child ||
		have.Peer.Key() != want.Peer.Key() && !have.Peer.Handed || isAnotherTap(have, want)
}

func (d *differ) deleteLink(l Link) {
	d.do(DelLink{l})
	d.deleted[l.Key()] = true
	if l.Kind == Veth && l.Peer.Name != "" {
		d.deleted[l.Peer.Key()] = true
	}
}

// freeNames deletes unwanted links that hold what a link to be made needs: the name of its
// far end, or its VNI.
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
		if d.links[k] == nil &&
			(names[k] || l.Kind == Veth && names[l.Peer.Key()] ||
				l.Kind == VXLAN && vnis[vni{l.VXLAN.Port, l.VXLAN.VNI}]) {
			del = append(del, l.Link)
		}
	}
	sortBy(del, Link.Key, compareLinks)
	for _, l := range del {
		d.deleteLink(l)
	}
}

// isNewLink says whether a link that is there later is without rows before the ops of its own.
func (d *differ) isNewLink(l LinkKey) bool { return d.added[l] || d.deleted[l] }

func (d *differ) upLinks() {
	for _, kind := range kindOrder {
		for i := range d.want.Links {
			l := &d.want.Links[i]
			if l.Kind == kind && !d.isMadeByOthers(l) &&
				(d.added[l.Key()] || !d.have.Links[l.Key()].Up) {
				d.do(UpLink{*l})
			}
		}
	}
}

func (d *differ) delLinks() {
	var del []Link
	for k, l := range d.have.Links {
		// The links of a namespace end with it, some time after its name. A far end that others
		// see must be gone when the operation returns, and a parent be free for others.
		if d.links[k] == nil && !d.deleted[k] &&
			(!d.ending[k.NS] || l.InWorkload() ||
				l.Kind == Veth && l.Peer.Name != "" && !d.ending[l.Peer.NS]) {
			del = append(del, l.Link)
		}
	}
	sortBy(del, Link.Key, compareLinks)
	for _, kind := range []bool{true, false} { // ports before their bridges
		for _, l := range del {
			if (l.Kind != Bridge) == kind {
				d.deleteLink(l)
			}
		}
	}
}

func compareLinks(a, b LinkKey) int {
	return cmp.Or(compareNS(a.NS, b.NS), strings.Compare(a.Name, b.Name))
}

// LinkNews is of a link, near or far end; of Link its key, owner, kind, MAC, MTU and whether
// it is up are told.
type LinkNews struct {
	Link  LinkState
	Index int32
	Gone  bool
}

func (n LinkNews) Key() any { return n.Link.Key() }

func (n LinkNews) fits(b *knownState) bool {
	key := n.Link.Key()
	if key.Name == "lo" { // carries its namespace's mark
		return n.fitsNamespace(b)
	}
	if p, is := b.Parents[key]; is && !p.fits(n) {
		return false
	}
	have, there := b.Links[key]
	if !there {
		b.index()
		near, far := b.far[key]
		if !far {
			return n.Gone || !b.near[key.NS] && n.Link.Owner == "" || b.handed[n.Link.Owner]
		}
		if near.Peer.Handed {
			return true
		}
		have = LinkState{
			Link: Link{Kind: Veth, MAC: near.Peer.MAC, MTU: near.Peer.MTU, Owner: near.Peer.Owner},
			Up:   near.Up,
		}
	}
	if !have.Handed.IsEmpty() {
		return true
	}
	l := n.Link
	if have.Child != (Child{}) { // what is its parent's the parent tells
		if have.MAC == (MAC{}) {
			l.MAC = MAC{}
		}
		if have.MTU == 0 {
			l.MTU = 0
		}
	}
	return !n.Gone && l.Kind == have.Kind && l.MAC == have.MAC && l.MTU == have.MTU &&
		l.Owner == have.Owner && (l.Up || !have.Up || have.Peer.Handed)
}

func (n LinkNews) fitsNamespace(b *knownState) bool {
	for _, ns := range b.Namespaces {
		if ns.NS() == n.Link.NS {
			return n.Link.Up && n.Link.Owner == ns.Owner
		}
	}
	return true
}

// PortNews is of the flags of a bridge's port. Altered says that one is set that heddle always
// turns off.
type PortNews struct {
	Link    LinkKey
	Port    PortFlags
	Altered bool
}

func (n PortNews) Key() any { return struct{ port LinkKey }{n.Link} }

func (n PortNews) fits(b *knownState) bool {
	have, there := b.Links[n.Link]
	return !there || have.Master == "" || have.Port == n.Port && !n.Altered
}
