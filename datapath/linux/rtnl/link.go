package rtnl

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

const (
	aliasPrefix  = "heddle:"       // prefix of the alias of every link that heddle owns
	skipStats    = 1 << 3          // RTEXT_FILTER_SKIP_STATS
	addrGenNone  = 1               // IN6_ADDR_GEN_MODE_NONE
	readyTimeout = 3 * time.Second // linkwatch may delay a carrier event by one second
)

// Link is a network device as the kernel reports it.
type Link struct {
	Index, Master, Peer int32 // Peer is IFLA_LINK: the veth peer or the parent
	Up                  bool
	Carrier             bool // unlike Running, it follows the driver without delay
	oper                netlink.LinkOperState
	Name, alias, Kind   string
	qdisc               string // the kind of its root qdisc
	MAC                 datapath.MAC
	MTU                 int
	VXLAN               datapath.VXLANAttr
	Tap                 datapath.TapAttr // without Redirect
	Port                datapath.PortFlags
	Child               datapath.Child // without Parent, whose index is Peer
	altered             bool           // a setting that heddle always disables is enabled
	ethernet            bool
	userspace           bool // a process serves it
	hasNSID             bool // Peer is in another namespace, which has the ID nsid
	nsid                int
}

// Owner returns the owner named in the link's alias. It returns "" if the link's settings have been
// altered, so that the reconciler rewrites the link.
func (l *Link) Owner() datapath.Owner {
	if o, ok := strings.CutPrefix(l.alias, aliasPrefix); ok && !l.altered {
		return datapath.Owner(o)
	}
	return ""
}

// Ours reports whether heddle created the link.
func (l *Link) Ours() bool { return strings.HasPrefix(l.alias, aliasPrefix) }

// Running reports whether the link is operationally up.
func (l *Link) Running() bool { return l.oper == netlink.OperUp }

// State returns "up", "down" or "no carrier".
func (l *Link) State() string {
	switch {
	case !l.Up:
		return "down"
	case l.oper != netlink.OperUp && l.oper != netlink.OperUnknown:
		return "no carrier"
	}
	return "up"
}

// ParseLink decodes a link from a dump or a notification. It returns the zero Link if the message
// is malformed.
func ParseLink(b []byte) (l Link) {
	if len(b) < unix.SizeofIfInfomsg {
		return l
	}

	header := nl.DeserializeIfInfomsg(b)
	l = Link{Index: header.Index, Up: header.Flags&unix.IFF_UP != 0, ethernet: header.Type == unix.ARPHRD_ETHER, nsid: -1}
	l.Carrier = header.Flags&unix.IFF_LOWER_UP != 0
	var info []byte
	for t, v := range rawnl.Attributes(b[unix.SizeofIfInfomsg:]) {
		switch t {
		case unix.IFLA_IFNAME:
			l.Name = rawnl.Text(v)
		case unix.IFLA_IFALIAS:
			l.alias = rawnl.Text(v)
		case unix.IFLA_QDISC:
			l.qdisc = rawnl.Text(v)
		case unix.IFLA_ADDRESS:
			copy(l.MAC[:], v)
		case unix.IFLA_MTU:
			l.MTU = int(rawnl.U32(v))
		case unix.IFLA_MASTER:
			l.Master = int32(rawnl.U32(v))
		case unix.IFLA_LINK:
			l.Peer = int32(rawnl.U32(v))
		case unix.IFLA_LINK_NETNSID:
			l.hasNSID, l.nsid = true, int(rawnl.U32(v))
		case unix.IFLA_OPERSTATE:
			l.oper = netlink.LinkOperState(rawnl.U8(v))
		case unix.IFLA_LINKINFO:
			info = v
		}
	}

	l.Kind = rawnl.Text(rawnl.Attribute(info, unix.IFLA_INFO_KIND))
	l.Port, l.altered = portFlags(rawnl.Attribute(info, unix.IFLA_INFO_SLAVE_DATA))
	if l.Kind == "" || l.Kind == string(datapath.Veth) { // most links; the library allocates kilobytes for each
		return l
	}
	return l.withSettings(b, info)
}

// withSettings returns l with the settings of its kind, or the zero Link if the message is malformed.
func (l Link) withSettings(b, info []byte) Link {
	defer func() { _ = recover() }() // the library does not check the lengths of attributes

	link, err := netlink.LinkDeserialize(nil, b)
	if err != nil {
		return Link{}
	}

	switch link := link.(type) {
	case *netlink.Bridge:
		data := rawnl.Attribute(info, unix.IFLA_INFO_DATA)
		snooping := link.MulticastSnooping != nil && *link.MulticastSnooping
		stp := rawnl.U32(rawnl.Attribute(data, unix.IFLA_BR_STP_STATE)) != 0
		delayed := rawnl.U32(rawnl.Attribute(data, unix.IFLA_BR_FORWARD_DELAY)) != 0
		l.altered = l.altered || snooping || stp || delayed
	case *netlink.Vxlan:
		l.VXLAN.VNI, l.VXLAN.Port = uint32(link.VxlanId), uint16(link.Port)
		l.VXLAN.Local, _ = netip.AddrFromSlice(link.SrcAddr)
	case *netlink.Vlan:
		l.Child.VLAN = uint16(link.VlanId)
	case *netlink.Macvlan:
		l.Child.Mode = nameOf(macvlanModes, link.Mode)
	case *netlink.IPVlan:
		l.Child.Mode, l.Child.Flag = nameOf(ipvlanModes, link.Mode), nameOf(ipvlanFlags, link.Flag)
	case *netlink.Tuntap:
		l.Kind = string(datapath.WireGuard) // a userspace device looks like any other TUN
		l.userspace = true
		if link.Mode == netlink.TUNTAP_MODE_TAP {
			l.Kind, l.Tap.User = string(datapath.Tap), link.Owner
			l.Tap.SingleQueue = link.Flags&netlink.TUNTAP_MULTI_QUEUE == 0
		}
	}
	return l
}

// ParsePort decodes the port flags in an AF_BRIDGE link message.
func ParsePort(b []byte) (f datapath.PortFlags, learning, ok bool) {
	for t, v := range rawnl.Attributes(b[unix.SizeofIfInfomsg:]) {
		if t == unix.IFLA_PROTINFO {
			f, learning = portFlags(v)
			return f, learning, true
		}
	}
	return f, false, false
}

func portFlags(b []byte) (f datapath.PortFlags, learning bool) {
	for t, v := range rawnl.Attributes(b) {
		switch t {
		case unix.IFLA_BRPORT_UNICAST_FLOOD:
			f.Flood = rawnl.U8(v) != 0
		case unix.IFLA_BRPORT_BCAST_FLOOD:
			f.BroadcastFlood = rawnl.U8(v) != 0
		case unix.IFLA_BRPORT_MCAST_FLOOD:
			f.MulticastFlood = rawnl.U8(v) != 0
		case unix.IFLA_BRPORT_NEIGH_SUPPRESS:
			f.NeighborSuppress = rawnl.U8(v) != 0
		case unix.IFLA_BRPORT_ISOLATED:
			f.Isolated = rawnl.U8(v) != 0
		case unix.IFLA_BRPORT_LEARNING:
			learning = rawnl.U8(v) != 0
		}
	}
	return f, learning
}

// getLink sends a raw request for one link, because ParseLink needs the whole message.
func (h *Conn) getLink(m *rawnl.Message) (l Link, err error) {
	err = h.Get(m.U32(unix.IFLA_EXT_MASK, skipStats), func(b []byte) { l = ParseLink(b) })
	return l, err
}

// LinkAt returns the link with an index.
func (h *Conn) LinkAt(index int32) (Link, error) {
	return h.getLink(linkRequest(unix.RTM_GETLINK, index))
}

// LinkByName returns the link with a name. If there is none, the error wraps unix.ENODEV.
func (h *Conn) LinkByName(name string) (Link, error) {
	l, err := h.getLink(linkRequest(unix.RTM_GETLINK, 0).Str(unix.IFLA_IFNAME, name))
	if err == nil {
		h.index[name] = l.Index
	}
	return l, err
}

// indexOf returns the index of a link, from the cache if possible.
func (h *Conn) indexOf(name string) (int32, error) {
	if i, ok := h.index[name]; ok {
		return i, nil
	}
	l, err := h.LinkByName(name)
	return l.Index, err
}

// Links returns all links in the namespace.
func (h *Conn) Links() ([]Link, error) {
	var out []Link
	err := h.Dump(linkRequest(unix.RTM_GETLINK, 0).U32(unix.IFLA_EXT_MASK, skipStats),
		func() { out = out[:0] },
		func(b []byte) { out = append(out, ParseLink(b)) })
	if err != nil {
		return nil, fmt.Errorf("failed to list links in %s: %w", h.File.Name(), err)
	}

	clear(h.index)
	for _, l := range out {
		h.index[l.Name] = l.Index
	}
	return out, nil
}
