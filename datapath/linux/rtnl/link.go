package rtnl

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

const (
	mark             = "heddle:"       // starts the alias of every link that is heddle's
	skipStats        = 1 << 3          // RTEXT_FILTER_SKIP_STATS
	vethInfoPeer     = 1               // VETH_INFO_PEER
	addrGenNone      = 1               // IN6_ADDR_GEN_MODE_NONE
	inet6AddrGenMode = 8               // IFLA_INET6_ADDR_GEN_MODE
	operUnknown      = 0               // IF_OPER_UNKNOWN: of devices that do not tell
	operUp           = 6               // IF_OPER_UP
	readyDeadline    = 3 * time.Second // linkwatch may put a carrier off for one
)

// Link is a network device as the kernel tells of it.
type Link struct {
	Index, Master, Peer int32 // peer is IFLA_LINK
	Up                  bool
	oper                uint8
	Name, alias, Kind   string
	MAC                 datapath.MAC
	MTU                 int
	VXLAN               datapath.VXLANAttr
	Tap                 datapath.TapAttr // but for Redirect
	Port                datapath.PortFlags
	Child               datapath.Child // but for its parent, whose index is peer
	altered             bool           // a setting that heddle always turns off is on
	// the other side is in another namespace: its ID here is netnsID
	abroad  bool
	netnsID uint32
}

// Owner is whom the link's mark names. A link with settings that heddle never leaves so
// names nobody: it is written again.
func (l *Link) Owner() datapath.Owner {
	if o, ok := strings.CutPrefix(l.alias, mark); ok && !l.altered {
		return datapath.Owner(o)
	}
	return ""
}

func (l *Link) Ours() bool { return strings.HasPrefix(l.alias, mark) }

// Running says whether frames pass, as far as the kernel tells.
func (l *Link) Running() bool { return l.oper == operUp }

// State is "up", "down" or "no carrier".
func (l *Link) State() string {
	switch {
	case !l.Up:
		return "down"
	case l.oper != operUp && l.oper != operUnknown:
		return "no carrier"
	}
	return "up"
}

func ParseLink(b []byte) Link {
	l := Link{}
	if len(b) < unix.SizeofIfInfomsg {
		return l
	}
	l.Index = int32(netlink.U32(b[4:]))
	l.Up = netlink.U32(b[8:])&unix.IFF_UP != 0
	for t, v := range netlink.Attributes(b[unix.SizeofIfInfomsg:]) {
		switch t {
		case unix.IFLA_IFNAME:
			l.Name = netlink.Text(v)
		case unix.IFLA_IFALIAS:
			l.alias = netlink.Text(v)
		case unix.IFLA_MTU:
			l.MTU = int(netlink.U32(v))
		case unix.IFLA_MASTER:
			l.Master = int32(netlink.U32(v))
		case unix.IFLA_LINK:
			l.Peer = int32(netlink.U32(v))
		case unix.IFLA_LINK_NETNSID:
			l.abroad, l.netnsID = true, netlink.U32(v)
		case unix.IFLA_OPERSTATE:
			l.oper = netlink.On(v)
		case unix.IFLA_ADDRESS:
			copy(l.MAC[:], v)
		case unix.IFLA_LINKINFO:
			l.parseInfo(v)
		}
	}
	return l
}

func (l *Link) parseInfo(b []byte) {
	var data, port []byte
	for t, v := range netlink.Attributes(b) {
		switch t {
		case unix.IFLA_INFO_KIND:
			l.Kind = netlink.Text(v)
		case unix.IFLA_INFO_DATA:
			data = v
		case unix.IFLA_INFO_SLAVE_DATA:
			port = v
		}
	}
	l.Port, l.altered = portFlags(port)
	switch datapath.Kind(l.Kind) {
	case TunKind:
		l.parseTun(data)
	case datapath.Bridge:
		l.parseBridge(data)
	case datapath.VXLAN:
		l.parseVXLAN(data)
	case datapath.VLAN, datapath.Macvlan, datapath.IPvlan:
		l.Child = parseChild(datapath.Kind(l.Kind), data)
	}
}

func (l *Link) parseBridge(data []byte) {
	for t, v := range netlink.Attributes(data) {
		switch t {
		case unix.IFLA_BR_STP_STATE, unix.IFLA_BR_FORWARD_DELAY:
			l.altered = l.altered || netlink.U32(v) != 0
		case unix.IFLA_BR_MCAST_SNOOPING:
			l.altered = l.altered || netlink.On(v) != 0
		}
	}
}

func (l *Link) parseVXLAN(data []byte) {
	for t, v := range netlink.Attributes(data) {
		switch t {
		case unix.IFLA_VXLAN_ID:
			l.VXLAN.VNI = netlink.U32(v)
		case unix.IFLA_VXLAN_PORT:
			if len(v) == 2 {
				l.VXLAN.Port = binary.BigEndian.Uint16(v)
			}
		case unix.IFLA_VXLAN_LOCAL, unix.IFLA_VXLAN_LOCAL6:
			l.VXLAN.Local, _ = netip.AddrFromSlice(v)
		}
	}
}

// ParsePort reads the flags of a port from what its bridge tells.
func ParsePort(b []byte) (f datapath.PortFlags, learning, ok bool) {
	for t, v := range netlink.Attributes(b[unix.SizeofIfInfomsg:]) {
		if t == unix.IFLA_PROTINFO {
			f, learning = portFlags(v)
			return f, learning, true
		}
	}
	return f, false, false
}

func portFlags(b []byte) (f datapath.PortFlags, learning bool) {
	for t, v := range netlink.Attributes(b) {
		switch t {
		case unix.IFLA_BRPORT_UNICAST_FLOOD:
			f.Flood = netlink.On(v) != 0
		case unix.IFLA_BRPORT_BCAST_FLOOD:
			f.BroadcastFlood = netlink.On(v) != 0
		case unix.IFLA_BRPORT_MCAST_FLOOD:
			f.MulticastFlood = netlink.On(v) != 0
		case unix.IFLA_BRPORT_NEIGH_SUPPRESS:
			f.NeighborSuppress = netlink.On(v) != 0
		case unix.IFLA_BRPORT_ISOLATED:
			f.Isolated = netlink.On(v) != 0
		case unix.IFLA_BRPORT_LEARNING:
			learning = netlink.On(v) != 0
		}
	}
	return f, learning
}

// LinkByName asks for one link. A missing one is an error that wraps unix.ENODEV.
func (h *Conn) LinkByName(name string) (Link, error) {
	var l Link
	err := h.Get(netlink.Request(unix.RTM_GETLINK, 0, ifinfo(0, 0, 0)).Str(unix.IFLA_IFNAME, name).
		U32(unix.IFLA_EXT_MASK, skipStats),
		func(b []byte) { l = ParseLink(b) })
	if err == nil {
		h.index[name] = l.Index
	}
	return l, err
}

// indexOf is the index of a link, from the kernel when it is not known.
func (h *Conn) indexOf(name string) (int32, error) {
	if i, ok := h.index[name]; ok {
		return i, nil
	}
	l, err := h.LinkByName(name)
	return l.Index, err
}

func (h *Conn) Links() ([]Link, error) {
	var out []Link
	err := h.Dump(netlink.Request(unix.RTM_GETLINK, 0, ifinfo(0, 0, 0)).
		U32(unix.IFLA_EXT_MASK, skipStats),
		func() { out = out[:0] },
		func(b []byte) { out = append(out, ParseLink(b)) })
	if err != nil {
		return nil, fmt.Errorf("list links of %s: %w", h.File.Name(), err)
	}
	clear(h.index)
	for _, l := range out {
		h.index[l.Name] = l.Index
	}
	return out, nil
}
