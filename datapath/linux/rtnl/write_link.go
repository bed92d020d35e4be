package rtnl

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// AddLink creates a link, and leaves it down.
func (w *Writer) AddLink(l datapath.Link) error {
	switch l.Kind {
	case datapath.WireGuard:
		return w.addWireGuard(l)
	case datapath.Tap:
		return w.addTap(l)
	case datapath.VLAN, datapath.Macvlan, datapath.IPvlan:
		return w.addChild(l)
	}

	h, err := w.connTo(l.NS)
	if err != nil {
		return err
	}
	master, err := h.masterIndex(l)
	if err != nil {
		return err
	}
	peerConn, err := w.createLink(h, l)
	if err != nil {
		return err
	}

	if master != 0 {
		// LinkAdd would look for the new link in the wrong namespace, and keep it if this fails.
		err := h.modify(l.Name, func(n *netlink.Handle, port netlink.Link) error {
			return n.LinkSetMasterByIndex(port, int(master))
		})
		if err != nil {
			return errors.Join(err, h.delLinkNamed(l.Name))
		}
	}

	if peerConn != nil {
		delete(peerConn.index, l.Peer.Name)
		if err := peerConn.preparePeer(l.Peer, true); err != nil {
			return err
		}
	}
	if peerConn != nil && l.Name == datapath.TunnelUplink { // neither end gets a link-local address
		if err := peerConn.writeLink(datapath.Link{Name: l.Peer.Name, Owner: l.Peer.Owner}); err != nil {
			return err
		}
	}

	w.AddClsact(l)
	if err := h.writeLink(l); err != nil {
		return err
	}
	if err := w.disableCostlyOffloads(h, l); err != nil {
		return err
	}
	return h.shapeNewLink(l)
}

// masterIndex returns the index of the bridge of which l is to be a port, or 0 if there is none.
func (h *Conn) masterIndex(l datapath.Link) (int32, error) {
	if l.Master == "" {
		return 0, nil
	}
	index, err := h.indexOf(l.Master)
	if err != nil {
		return 0, fmt.Errorf("failed to find bridge %s: %w", l.Master, err)
	}
	return index, nil
}

// createLink creates a bridge, ifb, VXLAN or veth link in h, replacing a stale link of the same
// name. For a veth, it returns the connection to the namespace of the peer.
func (w *Writer) createLink(h *Conn, l datapath.Link) (peerConn *Conn, err error) {
	var link netlink.Link
	via := h // the namespace that receives the request
	switch attrs := linkAttrs(l.Name, l.MAC, l.MTU); l.Kind {
	case datapath.Bridge:
		link = &netlink.Bridge{LinkAttrs: attrs, MulticastSnooping: new(bool)}
	case datapath.IFB:
		link = &netlink.Ifb{LinkAttrs: attrs}
	case datapath.VXLAN: // its UDP socket stays in the namespace that receives the request
		if via, err = w.connTo(l.VXLAN.Underlay); err != nil {
			return nil, err
		}
		link = &netlink.Vxlan{
			LinkAttrs: attrs,
			VxlanId:   int(l.VXLAN.VNI),
			Port:      int(l.VXLAN.Port),
			SrcAddr:   l.VXLAN.Local.AsSlice(),
		}
	case datapath.Veth:
		if peerConn, err = w.connTo(l.Peer.NS); err != nil {
			return nil, err
		}
		// A veth uses one queue. By default the kernel allocates one per CPU, and then waits for an
		// RCU grace period to disable the others. The peer inherits these values.
		attrs.NumTxQueues, attrs.NumRxQueues = 1, 1
		link = &netlink.Veth{
			LinkAttrs:        attrs,
			PeerName:         l.Peer.Name,
			PeerHardwareAddr: l.Peer.MAC[:],
			PeerMTU:          uint32(l.Peer.MTU),
			PeerTxQLen:       -1,
			PeerNamespace:    netlink.NsFd(peerConn.File.Fd()),
		}
	default:
		return nil, fmt.Errorf("unknown link kind %q", l.Kind)
	}

	delete(h.index, l.Name)
	if err = h.addFrom(via, link); err == nil {
		return peerConn, nil
	}
	if err := w.explainAdd(l, h, peerConn, err); err != nil {
		return nil, err
	}
	return peerConn, h.addFrom(via, link)
}

// linkAttrs returns the attributes of a new link. A zero MAC or MTU selects the kernel's default.
func linkAttrs(name string, mac datapath.MAC, mtu int) netlink.LinkAttrs {
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.MTU = name, mtu
	if mac != (datapath.MAC{}) {
		attrs.HardwareAddr = mac[:]
	}
	return attrs
}

// temporaryName is the name of a link between its creation and its renaming by addFrom.
const temporaryName = "heddle-making"

// addFrom creates a link in h by sending the request to the namespace via. Before Linux 6.2, the name
// must also be free in that namespace; if it is not, the link is created and then renamed.
func (h *Conn) addFrom(via *Conn, link netlink.Link) error {
	attrs, name := link.Attrs(), link.Attrs().Name
	if via != h {
		attrs.Namespace = netlink.NsFd(h.File.Fd())
	}

	add := func(linkName string) error {
		attrs.Name = linkName
		defer func() { attrs.Name = name }()
		return via.do(func(n *netlink.Handle) error { return n.LinkAdd(link) })
	}

	err := add(name)
	if via == h || !errors.Is(err, unix.EEXIST) {
		return err
	}
	if _, lookupErr := h.LinkByName(name); lookupErr == nil {
		return err // the name is taken in h itself
	}

	if err := add(temporaryName); err != nil {
		return err // the name was not the only conflict
	}
	defer delete(h.index, temporaryName)
	return h.modify(temporaryName, func(n *netlink.Handle, l netlink.Link) error { return n.LinkSetName(l, name) })
}

// modify calls the netlink library for the link with a name. It does not use the cached index,
// which may by now belong to a link with another name.
func (h *Conn) modify(name string, call func(*netlink.Handle, netlink.Link) error) error {
	l, err := h.LinkByName(name)
	if err != nil {
		return err
	}
	return h.do(func(n *netlink.Handle) error { return call(n, device(l.Index)) })
}

// setOwner records the owner of a link in its alias.
func (h *Conn) setOwner(name string, owner datapath.Owner) error {
	return h.modify(name, func(n *netlink.Handle, l netlink.Link) error {
		return n.LinkSetAlias(l, aliasPrefix+string(owner))
	})
}

func bridgeInfo(m *rawnl.Message) {
	m.Str(unix.IFLA_INFO_KIND, "bridge")
	m.Nest(unix.IFLA_INFO_DATA, func() {
		m.U32(unix.IFLA_BR_FORWARD_DELAY, 0).U32(unix.IFLA_BR_STP_STATE, 0).
			U8(unix.IFLA_BR_MCAST_SNOOPING, 0)
	})
}

func vxlanLocal(m *rawnl.Message, a netip.Addr) {
	if a.Is4() {
		m.Bytes(unix.IFLA_VXLAN_LOCAL, a.AsSlice())
	} else if a.IsValid() {
		m.Bytes(unix.IFLA_VXLAN_LOCAL6, a.AsSlice())
	}
}

// explainAdd translates the kernel's error from creating a link into one that names the cause. It
// returns nil if the cause was a stale link that it has deleted, or that is gone by now.
func (w *Writer) explainAdd(l datapath.Link, h, peerConn *Conn, cause error) error {
	if errors.Is(cause, unix.EOPNOTSUPP) {
		return datapath.Errorf(datapath.Unsupported,
			"the kernel cannot create %s devices: %w; load the module %s", l.Kind, cause, l.Kind)
	}
	if !errors.Is(cause, unix.EEXIST) {
		return cause
	}

	if existing, err := h.LinkByName(l.Name); err == nil {
		if _, ours := netns.OwnName(l.NS); ours {
			return cause // heddle owns the namespace, so the next read will find the link
		}
		return nameTakenError(h, l.NS, existing, l.Owner, cause)
	}
	if peerConn != nil {
		if existing, err := peerConn.LinkByName(l.Peer.Name); err == nil {
			return nameTakenError(peerConn, l.Peer.NS, existing, l.Peer.Owner, cause)
		}
		return nil // the kernel has just finished destroying the namespace of the old peer
	}
	if l.Kind == datapath.VXLAN {
		return datapath.Errorf(datapath.Taken,
			"VNI %d on UDP port %d is in use by a VXLAN device that heddle does not manage (%w); remove that device",
			l.VXLAN.VNI, l.VXLAN.Port, cause)
	}
	return cause
}

func nameTakenError(h *Conn, ns datapath.NS, existing Link, owner datapath.Owner, cause error) error {
	switch {
	case !existing.Ours():
		return datapath.Errorf(datapath.Foreign,
			"link %s already exists in namespace %s and is not managed by heddle (%w); rename or delete it, or choose another interface name", existing.Name, ns, cause)
	case existing.Owner() != owner: // it belongs to another endpoint, which may be detaching
		return fmt.Errorf("link %s in namespace %s belongs to %s: %w", existing.Name, ns,
			existing.alias, cause)
	}
	return h.DelLink(existing)
}

// DelLink deletes a link if it still exists.
func (h *Conn) DelLink(l Link) error {
	return IgnoreNotFound(h.do(func(n *netlink.Handle) error { return n.LinkDel(device(l.Index)) }))
}

// delLinkNamed deletes the link with a name if it exists.
func (h *Conn) delLinkNamed(name string) error {
	defer delete(h.index, name)
	return IgnoreNotFound(h.modify(name, (*netlink.Handle).LinkDel))
}

// MarkLoopback marks the calling thread's namespace as heddle's by setting the alias of its loopback
// interface, and brings that interface up.
func MarkLoopback(owner datapath.Owner) error {
	if err := netlink.LinkSetAlias(device(loopbackIndex), aliasPrefix+string(owner)); err != nil {
		return err
	}
	return netlink.LinkSetUp(device(loopbackIndex))
}

// SetLink updates the mutable attributes of a link and of its veth peer.
func (w *Writer) SetLink(l datapath.Link) error {
	switch l.Kind {
	case datapath.WireGuard:
		return w.setWireGuard(l)
	case datapath.Tap:
		return w.setTap(l)
	case datapath.VLAN, datapath.Macvlan, datapath.IPvlan:
		return w.setChild(l)
	}

	h, err := w.connTo(l.NS)
	if err != nil {
		return err
	}
	master, err := h.masterIndex(l)
	if err != nil {
		return err
	}

	if err := h.changeLink(l.Name, l.MAC, l.MTU, &master); err != nil {
		return err
	}
	if err := h.setShaper(l.Name, l.Shaper); err != nil {
		return err
	}

	if l.Kind == datapath.Veth {
		if err := w.setPeer(l.Peer); err != nil {
			return err
		}
	}
	if l.Kind == datapath.VXLAN {
		if err := h.setVXLANLocal(l.Name, l.VXLAN.Local); err != nil {
			return err
		}
	}
	if err := w.disableCostlyOffloads(h, l); err != nil {
		return err
	}
	return h.writeLink(l)
}

// setPeer updates the mutable attributes of a veth's peer.
func (w *Writer) setPeer(p datapath.Peer) error {
	h, err := w.connTo(p.NS)
	if err != nil {
		return err
	}
	if err := h.changeLink(p.Name, p.MAC, p.MTU, nil); err != nil {
		return err
	}
	return h.preparePeer(p, false)
}

// setVXLANLocal sets the source address of a VXLAN device. LinkModify would send every attribute,
// and the kernel refuses to change most of them.
func (h *Conn) setVXLANLocal(name string, local netip.Addr) error {
	m := linkRequest(unix.RTM_NEWLINK, 0).Str(unix.IFLA_IFNAME, name)
	m.Nest(unix.IFLA_LINKINFO, func() {
		m.Str(unix.IFLA_INFO_KIND, "vxlan")
		m.Nest(unix.IFLA_INFO_DATA, func() { vxlanLocal(m, local) })
	})
	return h.Do(m)
}

// changeLink sets the MAC address, MTU and, unless it is nil, the master of a link. It writes only what
// differs, because setting even the same MAC address flushes the link's neighbor entries.
func (h *Conn) changeLink(name string, mac datapath.MAC, mtu int, master *int32) error {
	have, err := h.LinkByName(name)
	link := device(have.Index)
	if err == nil && have.MAC != mac {
		err = h.do(func(n *netlink.Handle) error { return n.LinkSetHardwareAddr(link, mac[:]) })
	}
	if err == nil && have.MTU != mtu {
		err = h.do(func(n *netlink.Handle) error { return n.LinkSetMTU(link, mtu) })
	}
	if err == nil && master != nil && have.Master != *master {
		err = h.do(func(n *netlink.Handle) error { return n.LinkSetMasterByIndex(link, int(*master)) })
	}
	return err
}

// writeLink sets the link's alias, bridge options and port flags, and disables its IPv6 link-local
// address. It uses one raw request: the netlink library lacks several of these attributes, and
// needs a request for each of the others.
func (h *Conn) writeLink(l datapath.Link) error {
	m := linkRequest(unix.RTM_NEWLINK, 0).Str(unix.IFLA_IFNAME, l.Name)
	m.Str(unix.IFLA_IFALIAS, aliasPrefix+string(l.Owner))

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

	if HasIPv6() {
		m.Nest(unix.IFLA_AF_SPEC, func() {
			m.Nest(unix.AF_INET6, func() { m.U8(unix.IFLA_INET6_ADDR_GEN_MODE, addrGenNone) })
		})
	}
	return h.Do(m)
}

// preparePeer sets the alias and the sysctls of a veth's peer.
func (h *Conn) preparePeer(p datapath.Peer, created bool) error {
	if err := h.setOwner(p.Name, p.Owner); err != nil {
		return err
	}
	return h.writeSysctls(p.Name, created)
}

func (w *Writer) delLink(l datapath.Link) error {
	h, err := w.connTo(l.NS)
	if err != nil {
		return IgnoreNotFound(err)
	}

	if l.Kind == datapath.WireGuard || l.Kind == TunKind {
		return w.DelWireGuard(h, l.Name)
	}
	if l.Child != (datapath.Child{}) {
		return h.delLinkIfOurs(l.Name)
	}
	return h.delLinkNamed(l.Name)
}
