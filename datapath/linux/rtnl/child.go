package rtnl

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
	"github.com/heddle-net/heddle/internal/shell"
)

// A child is a VLAN, macvlan or ipvlan link, which sends and receives through a parent interface.

// The macvlan and ipvlan modes and flags, by the names that ip-link(8) uses.
var (
	macvlanModes = map[string]netlink.MacvlanMode{
		"private": netlink.MACVLAN_MODE_PRIVATE, "vepa": netlink.MACVLAN_MODE_VEPA,
		"bridge": netlink.MACVLAN_MODE_BRIDGE, "passthru": netlink.MACVLAN_MODE_PASSTHRU,
	}
	ipvlanModes = map[string]netlink.IPVlanMode{
		"l2": netlink.IPVLAN_MODE_L2, "l3": netlink.IPVLAN_MODE_L3, "l3s": netlink.IPVLAN_MODE_L3S,
	}
	ipvlanFlags = map[string]netlink.IPVlanFlag{
		"bridge": netlink.IPVLAN_FLAG_BRIDGE, "private": netlink.IPVLAN_FLAG_PRIVATE,
		"vepa": netlink.IPVLAN_FLAG_VEPA,
	}
)

func nameOf[T comparable](names map[string]T, n T) string {
	for name, number := range names {
		if number == n {
			return name
		}
	}
	return fmt.Sprint(n)
}

// addChild creates a child. The request goes to the namespace of its parent.
func (w *Writer) addChild(l datapath.Link) error {
	h, err := w.connTo(l.NS)
	if err != nil {
		return err
	}
	parentConn, parent, err := w.parentOf(l)
	if err != nil {
		return err
	}

	attrs := linkAttrs(l.Name, l.MAC, l.MTU)
	attrs.ParentIndex = int(parent.Index)
	var link netlink.Link
	switch c := l.Child; l.Kind {
	case datapath.VLAN:
		link = &netlink.Vlan{LinkAttrs: attrs, VlanId: int(c.VLAN)}
	case datapath.Macvlan:
		link = &netlink.Macvlan{LinkAttrs: attrs, Mode: macvlanModes[c.Mode]}
	default:
		link = &netlink.IPVlan{LinkAttrs: attrs, Mode: ipvlanModes[c.Mode], Flag: ipvlanFlags[c.Flag]}
	}

	delete(h.index, l.Name)
	err = h.addFrom(parentConn, link)
	exists := errors.Is(err, unix.EEXIST) && h.hasChild(l, parent)
	if err != nil && !exists {
		if err = w.explainChild(l, h, parentConn, parent, err); err != nil {
			return err
		}
		if err := h.addFrom(parentConn, link); err != nil {
			return err
		}
	}
	if exists {
		if err := w.setChild(l); err != nil {
			return err
		}
	}
	return w.prepareChild(h, l, true)
}

// hasChild reports whether the desired link already exists, because the container runtime that it
// was created for has moved it here.
func (h *Conn) hasChild(l datapath.Link, parent Link) bool {
	existing, err := h.LinkByName(l.Name)
	want := l.Child
	want.Parent = datapath.LinkKey{}
	return err == nil && existing.Owner() == l.Owner && datapath.Kind(existing.Kind) == l.Kind &&
		existing.Child == want && existing.Peer == parent.Index
}

// parentOf returns the parent interface of l and its namespace.
func (w *Writer) parentOf(l datapath.Link) (*Conn, Link, error) {
	at := l.Child.Parent
	h, err := w.connTo(at.NS)
	if err != nil {
		return nil, Link{}, err
	}

	p, err := h.LinkByName(at.Name)
	if errors.Is(err, unix.ENODEV) {
		return nil, p, datapath.Errorf(datapath.NoParent,
			"parent interface %s of %s not found on this host; run `ip link` to list the interfaces", at.Name, l.Name)
	}
	return h, p, err
}

// explainChild translates the kernel's error from creating a child into one that names the cause.
// It returns nil if the cause was a stale link, which it has deleted.
func (w *Writer) explainChild(l datapath.Link, h, parentConn *Conn, parent Link, cause error) error {
	module := string(l.Kind)
	if l.Kind == datapath.VLAN {
		module = "8021q"
	}

	switch {
	case errors.Is(cause, unix.EOPNOTSUPP):
		return datapath.Errorf(datapath.Unsupported,
			"the kernel cannot create %s links: %w; load the module %s", l.Kind, cause, module)
	case errors.Is(cause, unix.EEXIST) && l.Kind == datapath.VLAN:
		return vlanTakenError(parentConn, parent, l, cause)
	case errors.Is(cause, unix.EEXIST):
		existing, err := h.LinkByName(l.Name)
		if err != nil {
			return cause
		}
		return nameTakenError(h, l.NS, existing, l.Owner, cause)
	case errors.Is(cause, unix.EBUSY) && parent.Master != 0:
		return datapath.Errorf(datapath.Taken, "interface %s is a port of %s (%w); use the latter as the parent",
			parent.Name, masterName(parentConn, parent), cause)
	case errors.Is(cause, unix.EBUSY):
		return datapath.Errorf(datapath.Taken,
			"interface %s has child links of another kind (%w): macvlan and ipvlan cannot share a parent; use another parent, or a separate VLAN for each", parent.Name, cause)
	case errors.Is(cause, unix.EINVAL) && l.Kind == datapath.Macvlan && l.Child.Mode == "passthru":
		return datapath.Errorf(datapath.Taken,
			"interface %s is in use by other macvlan links, but passthru mode needs exclusive use (%w); detach them, or use another parent", parent.Name, cause)
	case errors.Is(cause, unix.EINVAL) && l.Kind == datapath.Macvlan:
		return datapath.Errorf(datapath.Taken,
			"interface %s is in exclusive use by a macvlan link in passthru mode (%w); detach it, or use another parent", parent.Name, cause)
	}
	return cause
}

// masterName names the master of a port, for an error message.
func masterName(h *Conn, port Link) string {
	links, _ := h.Links() // none after an error
	for _, l := range links {
		if l.Index == port.Master {
			return l.Name
		}
	}
	return "a bridge or bond"
}

// setChild updates the mutable attributes of a child.
func (w *Writer) setChild(l datapath.Link) error {
	h, err := w.connTo(l.NS)
	if err != nil {
		return err
	}
	existing, err := h.LinkByName(l.Name)
	if err != nil {
		return err
	}

	mac, mtu := l.MAC, l.MTU
	if mac == (datapath.MAC{}) {
		mac = existing.MAC
	}
	if mtu == 0 {
		_, parent, err := w.parentOf(l)
		if err != nil {
			return err
		}
		mtu = parent.MTU
	}

	if err := h.changeLink(l.Name, mac, mtu, nil); err != nil {
		return err
	}
	return w.prepareChild(h, l, false)
}

// prepareChild sets the alias of a child. In a workload, it also makes the link announce its
// addresses when it comes up, so that its neighbors learn the new MAC address.
func (w *Writer) prepareChild(h *Conn, l datapath.Link, created bool) error {
	if err := h.setOwner(l.Name, l.Owner); err != nil {
		return err
	}
	if !l.InWorkload() {
		return nil
	}
	return h.writeSysctls(l.Name, created,
		sysctl.Setting("net/ipv4/conf/"+l.Name+"/arp_notify=1"),
		sysctl.Setting("net/ipv6/conf/"+l.Name+"/ndisc_notify=1"))
}

// upChild sets a child up and waits until it passes traffic, unless its parent has no carrier.
func (w *Writer) upChild(h *Conn, l datapath.Link) error {
	parentConn, parent, err := w.parentOf(l)
	if err != nil {
		return err
	}
	// As with Docker's own drivers, a container may start before its parent is up.
	if !parent.Up && l.HandoverAddrs.IsEmpty() {
		return datapath.Errorf(datapath.NoParent,
			"parent interface %s of %s is down; run `ip link set %s up`", parent.Name, l.Name,
			shell.Quote(parent.Name))
	}

	existing, err := h.LinkByName(l.Name)
	if err != nil {
		return err
	}
	if existing.Up {
		return w.announceMAC(h, l, existing.MAC)
	}

	parentIsRunning := parent.oper == netlink.OperUp
	parentIsOnHost := l.Child.Parent.NS == datapath.NS{}
	isRouted := l.Child.Mode == "l3" || l.Child.Mode == "l3s"
	if l.InWorkload() && parentIsRunning && parentIsOnHost && !isRouted {
		ips, err := h.ipsOf(l)
		if err != nil {
			return err
		}
		self := int32(0)
		if l.NS == (datapath.NS{}) {
			self = existing.Index
		}
		// Check for address conflicts before the link announces itself.
		if err := parentConn.CheckAddressConflict(parent, ips, self); err != nil {
			return err
		}
	}

	if !l.HandoverAddrs.IsEmpty() {
		return nil
	}
	if err := h.setUp(l.Name); err != nil || !parentIsRunning {
		return err
	}
	if l.Kind != datapath.IPvlan { // the kernel never reports the operational state of an ipvlan link
		if err := h.waitReady(l.Name); err != nil {
			return err
		}
	}
	return h.waitAddresses(l.Name)
}

// announceMAC announces the addresses of a link that another process has set up, so that its
// neighbors learn its MAC address.
func (w *Writer) announceMAC(h *Conn, l datapath.Link, mac datapath.MAC) error {
	ips, err := h.ipsOf(l)
	if err != nil {
		return err
	}
	for _, ip := range ips {
		if err := w.announce(datapath.Neighbor{NS: l.NS, Link: l.Name, IP: ip, MAC: mac}); err != nil {
			return err
		}
	}
	return nil
}

// delLinkIfOurs deletes a link if heddle created it.
func (h *Conn) delLinkIfOurs(name string) error {
	delete(h.index, name)
	l, err := h.LinkByName(name)
	if err != nil || !l.Ours() {
		return IgnoreNotFound(err)
	}
	return h.DelLink(l)
}

// vlanTakenError returns an error that names the existing link for a VLAN. A parent can have only one
// link per VLAN ID.
func vlanTakenError(parentConn *Conn, parent Link, l datapath.Link, cause error) error {
	links, err := parentConn.Links()
	if err != nil {
		return cause
	}
	for _, existing := range links {
		isSibling := existing.Kind == string(datapath.VLAN) && existing.Peer == parent.Index
		if isSibling && existing.Child.VLAN == l.Child.VLAN {
			return datapath.Errorf(datapath.Taken,
				"VLAN %d on %s already exists as interface %s (%w); use that interface as the parent", l.Child.VLAN,
				parent.Name, existing.Name, cause)
		}
	}
	return cause
}
