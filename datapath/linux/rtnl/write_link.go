package rtnl

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

func (w *Writer) AddLink(l datapath.Link) error {
	switch l.Kind {
	case datapath.WireGuard:
		return w.addWireGuard(l)
	case datapath.Tap:
		return w.addTap(l)
	case datapath.VLAN, datapath.Macvlan, datapath.IPvlan:
		return w.addChild(l)
	}
	h, err := w.in(l.NS)
	if err != nil {
		return err
	}
	m := netlink.Request(unix.RTM_NEWLINK, unix.NLM_F_CREATE|unix.NLM_F_EXCL, ifinfo(0, 0, 0)).
		Str(unix.IFLA_IFNAME, l.Name)
	m.U32(unix.IFLA_MTU, uint32(l.MTU)).Bytes(unix.IFLA_ADDRESS, l.MAC[:])
	if l.Master != "" {
		i, err := h.indexOf(l.Master)
		if err != nil {
			return fmt.Errorf("bridge %s: %w", l.Master, err)
		}
		m.U32(unix.IFLA_MASTER, uint32(i))
	}
	var far *Conn
	in := h // where the request goes
	switch l.Kind {
	case datapath.Bridge:
		m.Nest(unix.IFLA_LINKINFO, func() { bridgeInfo(m) })
	case datapath.VXLAN: // the underlay is the namespace of the socket
		if in, err = w.in(l.VXLAN.Underlay); err != nil {
			return err
		}
		m.U32(unix.IFLA_NET_NS_FD, uint32(h.File.Fd()))
		m.Nest(unix.IFLA_LINKINFO, func() { vxlanInfo(m, l.VXLAN) })
	case datapath.Veth:
		if far, err = w.in(l.Peer.NS); err != nil {
			return err
		}
		oneQueue(m).Nest(unix.IFLA_LINKINFO, func() { vethInfo(m, l.Peer, far) })
	default:
		return fmt.Errorf("link kind %q is unknown", l.Kind)
	}
	delete(h.index, l.Name)
	if err := addFrom(in, h, l.Name, m); err != nil {
		if err = w.explainAdd(l, h, far, err); err != nil {
			return err
		}
		if err := in.Do(m); err != nil {
			return err
		}
	}
	if far != nil {
		delete(far.index, l.Peer.Name)
		if err := far.prepareFarEnd(l.Peer, true); err != nil {
			return err
		}
	}
	w.AddClsact(l)
	return writeLink(h, l)
}

// passingName is a link's between its making and its naming.
const passingName = "heddle-making"

// addFrom makes a link of h by a request in the namespace in. Linux before 6.2 looks for links of
// the name there: where it finds one, ours gets its name afterwards.
func addFrom(in, h *Conn, name string, m *netlink.Message) error {
	err := in.Do(m)
	if in == h || !errors.Is(err, unix.EEXIST) {
		return err
	}
	if _, missing := h.LinkByName(name); missing == nil {
		return err
	}
	if err := in.Do(m.Str(unix.IFLA_IFNAME, passingName)); err != nil { // of two the last counts
		return err // it was not for the name alone
	}
	l, err := h.LinkByName(passingName)
	if err != nil {
		return err
	}
	delete(h.index, passingName)
	return h.Do(netlink.Request(unix.RTM_NEWLINK, 0, ifinfo(l.Index, 0, 0)).
		Str(unix.IFLA_IFNAME, name))
}

func bridgeInfo(m *netlink.Message) {
	m.Str(unix.IFLA_INFO_KIND, "bridge")
	m.Nest(unix.IFLA_INFO_DATA, func() {
		m.U32(unix.IFLA_BR_FORWARD_DELAY, 0).U32(unix.IFLA_BR_STP_STATE, 0).
			U8(unix.IFLA_BR_MCAST_SNOOPING, 0)
	})
}

func vxlanInfo(m *netlink.Message, v datapath.VXLANAttr) {
	m.Str(unix.IFLA_INFO_KIND, "vxlan")
	m.Nest(unix.IFLA_INFO_DATA, func() {
		m.U32(unix.IFLA_VXLAN_ID, v.VNI).U8(unix.IFLA_VXLAN_LEARNING, 0)
		m.Bytes(unix.IFLA_VXLAN_PORT, binary.BigEndian.AppendUint16(nil, v.Port))
		vxlanLocal(m, v.Local)
	})
}

func vxlanLocal(m *netlink.Message, a netip.Addr) {
	if a.Is4() {
		m.Bytes(unix.IFLA_VXLAN_LOCAL, a.AsSlice())
	} else if a.IsValid() {
		m.Bytes(unix.IFLA_VXLAN_LOCAL6, a.AsSlice())
	}
}

// oneQueue asks for as many queues as a veth uses anyway. Else the kernel makes one for each
// processor, and waits for an RCU grace period to take them out of use.
func oneQueue(m *netlink.Message) *netlink.Message {
	return m.U32(unix.IFLA_NUM_TX_QUEUES, 1).U32(unix.IFLA_NUM_RX_QUEUES, 1)
}

func vethInfo(m *netlink.Message, p datapath.Peer, far *Conn) {
	m.Str(unix.IFLA_INFO_KIND, "veth")
	m.Nest(unix.IFLA_INFO_DATA, func() {
		m.Nest(vethInfoPeer, func() {
			m.Raw(ifinfo(0, 0, 0))
			m.Str(unix.IFLA_IFNAME, p.Name).U32(unix.IFLA_MTU, uint32(p.MTU)).
				Bytes(unix.IFLA_ADDRESS, p.MAC[:])
			oneQueue(m).U32(unix.IFLA_NET_NS_FD, uint32(far.File.Fd()))
		})
	})
}

// explainAdd turns the kernel's refusal to make a link into what stands in the way. Nil
// means that a leftover of heddle's stood there and is deleted.
func (w *Writer) explainAdd(l datapath.Link, h, far *Conn, refusal error) error {
	if errors.Is(refusal, unix.EOPNOTSUPP) {
		return datapath.Errorf(datapath.Unsupported,
			"this kernel cannot make %s devices: %w; load the module %s", l.Kind, refusal, l.Kind)
	}
	if !errors.Is(refusal, unix.EEXIST) {
		return refusal
	}
	if there, err := h.LinkByName(l.Name); err == nil {
		if _, ours := netns.OwnName(l.NS); ours {
			return refusal // everything there is heddle's: the next reading shows it
		}
		return takenName(h, l.NS, there, l.Owner, refusal)
	}
	if far != nil {
		if there, err := far.LinkByName(l.Peer.Name); err == nil {
			return takenName(far, l.Peer.NS, there, l.Peer.Owner, refusal)
		}
	}
	if l.Kind == datapath.VXLAN {
		return datapath.Errorf(datapath.Taken, "VNI %d on UDP port %d is taken by a VXLAN device that is not heddle's (%w); remove that device", l.VXLAN.VNI, l.VXLAN.Port, refusal)
	}
	return refusal
}

func takenName(h *Conn, ns datapath.NS, there Link, owner datapath.Owner, refusal error) error {
	switch {
	case !there.Ours():
		return datapath.Errorf(datapath.Foreign,
			"link %s in namespace %s is not heddle's (%w); rename or delete it, or choose another interface name", there.Name, ns, refusal)
	case there.Owner() != owner: // another endpoint's, which may be on its way out
		return fmt.Errorf("link %s in namespace %s is there for %s: %w", there.Name, ns,
			there.alias, refusal)
	}
	return h.DelLink(there)
}

// DelLink deletes a link, which may be gone.
func (h *Conn) DelLink(l Link) error {
	return Gone(h.Do(netlink.Request(unix.RTM_DELLINK, 0, ifinfo(l.Index, 0, 0))))
}

// MarkLoopback sets the calling thread's loopback up and marks it, by which the namespace is
// heddle's.
func MarkLoopback(owner datapath.Owner) error {
	c, err := netlink.Dial(unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer c.Close()
	return c.Do(netlink.Request(unix.RTM_NEWLINK, 0, ifinfo(0, unix.IFF_UP, unix.IFF_UP)).
		Str(unix.IFLA_IFNAME, "lo").Str(unix.IFLA_IFALIAS, mark+string(owner)))
}

// SetLink writes everything that can change in a link and its far end.
func (w *Writer) SetLink(l datapath.Link) error {
	switch l.Kind {
	case datapath.WireGuard:
		return w.setWireGuard(l)
	case datapath.Tap:
		return w.setTap(l)
	case datapath.VLAN, datapath.Macvlan, datapath.IPvlan:
		return w.setChild(l)
	}
	h, err := w.in(l.NS)
	if err != nil {
		return err
	}
	var master int32
	if l.Master != "" {
		if master, err = h.indexOf(l.Master); err != nil {
			return fmt.Errorf("bridge %s: %w", l.Master, err)
		}
	}
	if err := h.change(l.Name, l.MAC, l.MTU, &master); err != nil {
		return err
	}
	if l.Kind == datapath.Veth {
		far, err := w.in(l.Peer.NS)
		if err != nil {
			return err
		}
		if err := far.change(l.Peer.Name, l.Peer.MAC, l.Peer.MTU, nil); err != nil {
			return err
		}
		if err := far.prepareFarEnd(l.Peer, false); err != nil {
			return err
		}
	}
	if l.Kind == datapath.VXLAN {
		m := netlink.Request(unix.RTM_NEWLINK, 0, ifinfo(0, 0, 0)).Str(unix.IFLA_IFNAME, l.Name)
		m.Nest(unix.IFLA_LINKINFO, func() {
			m.Str(unix.IFLA_INFO_KIND, "vxlan").Nest(unix.IFLA_INFO_DATA, func() {
				vxlanLocal(m, l.VXLAN.Local)
			})
		})
		if err := h.Do(m); err != nil {
			return err
		}
	}
	return writeLink(h, l)
}

// change writes what differs alone: a MAC that is written, even the same, makes the kernel
// forget the link's neighbours.
func (h *Conn) change(name string, mac datapath.MAC, mtu int, master *int32) error {
	there, err := h.LinkByName(name)
	if err != nil {
		return err
	}
	m := netlink.Request(unix.RTM_NEWLINK, 0, ifinfo(there.Index, 0, 0))
	if there.MAC != mac {
		m.Bytes(unix.IFLA_ADDRESS, mac[:])
	}
	if there.MTU != mtu {
		m.U32(unix.IFLA_MTU, uint32(mtu))
	}
	if master != nil && there.Master != *master {
		m.U32(unix.IFLA_MASTER, uint32(*master))
	}
	return h.Do(m)
}

// writeLink writes the mark and what only an existing link takes: the flags of a port, and
// that no link-local address is made.
func writeLink(h *Conn, l datapath.Link) error {
	m := netlink.Request(unix.RTM_NEWLINK, 0, ifinfo(0, 0, 0)).Str(unix.IFLA_IFNAME, l.Name)
	m.Str(unix.IFLA_IFALIAS, mark+string(l.Owner))
	m.Nest(unix.IFLA_LINKINFO, func() {
		if l.Kind == datapath.Bridge {
			bridgeInfo(m)
		}
		if l.Master == "" {
			return
		}
		m.Str(unix.IFLA_INFO_SLAVE_KIND, "bridge")
		m.Nest(unix.IFLA_INFO_SLAVE_DATA, func() {
			m.U8(unix.IFLA_BRPORT_LEARNING, 0)
			m.Flag(unix.IFLA_BRPORT_UNICAST_FLOOD, l.Port.Flood)
			m.Flag(unix.IFLA_BRPORT_BCAST_FLOOD, l.Port.BroadcastFlood)
			m.Flag(unix.IFLA_BRPORT_MCAST_FLOOD, l.Port.MulticastFlood)
			m.Flag(unix.IFLA_BRPORT_NEIGH_SUPPRESS, l.Port.NeighborSuppress)
			m.Flag(unix.IFLA_BRPORT_ISOLATED, l.Port.Isolated)
		})
	})
	if hasIPv6() {
		m.Nest(unix.IFLA_AF_SPEC, func() {
			m.Nest(unix.AF_INET6, func() { m.U8(inet6AddrGenMode, addrGenNone) })
		})
	}
	return h.Do(m)
}

func hasIPv6() bool {
	_, err := os.Stat("/proc/net/if_inet6")
	return err == nil
}

// prepareFarEnd marks the far end of a veth and writes its sysctls.
func (h *Conn) prepareFarEnd(p datapath.Peer, created bool) error {
	m := netlink.Request(unix.RTM_NEWLINK, 0, ifinfo(0, 0, 0)).Str(unix.IFLA_IFNAME, p.Name).
		Str(unix.IFLA_IFALIAS, mark+string(p.Owner))
	if err := h.Do(m); err != nil {
		return err
	}
	return h.writeSysctls(p.Name, created)
}

func (w *Writer) UpLink(l datapath.Link) error {
	h, err := w.in(l.NS)
	if err != nil {
		return err
	}
	if l.Child != (datapath.Child{}) {
		return w.upChild(h, l)
	}
	if err := h.setUp(l.Name); err != nil {
		return err
	}
	if l.Kind == datapath.WireGuard {
		if err := w.upWireGuard(h, l); err != nil {
			return err
		}
	}
	// the bridge has a carrier since its first port, and drops what the namespace itself sends
	// until that is told
	if l.Kind == datapath.VXLAN && l.Master != "" {
		if err := h.waitReady(l.Master); err != nil {
			return err
		}
	}
	if l.Kind != datapath.Veth {
		return h.waitAddresses(l.Name)
	}
	if l.Peer.Handed {
		return nil
	}
	far, err := w.in(l.Peer.NS)
	if err != nil {
		return err
	}
	if err := far.setUp(l.Peer.Name); err != nil {
		return err
	}
	if err := far.waitReady(l.Peer.Name); err != nil {
		return err
	}
	if err := h.waitReady(l.Name); err != nil {
		return err
	}
	return far.waitAddresses(l.Peer.Name)
}

// waitReady returns when the link passes frames. Setting a link up is not enough: carrier
// is reported to the queueing layer, the bridge and IPv6 by a kernel worker. Asking for
// the link makes it run first, on kernels since 6.8.
func (h *Conn) waitReady(name string) error {
	return poll("carrier of "+name, func() (bool, error) {
		l, err := h.LinkByName(name)
		return l.oper == operUp, err
	})
}

func (w *Writer) delLink(l datapath.Link) error {
	h, err := w.in(l.NS)
	if err != nil {
		return Gone(err)
	}
	if l.Kind == datapath.WireGuard || l.Kind == TunKind {
		return w.DelWireGuard(h, l.Name)
	}
	if l.Child != (datapath.Child{}) {
		return h.delOurs(l.Name)
	}
	delete(h.index, l.Name)
	return Gone(h.Do(netlink.Request(unix.RTM_DELLINK, 0, ifinfo(0, 0, 0)).
		Str(unix.IFLA_IFNAME, l.Name)))
}
