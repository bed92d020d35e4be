package rtnl

import (
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// Links that stand on another one, their parent.

// The modes and flags of macvlan and ipvlan (linux/if_link.h).
var (
	macvlanModes = map[string]uint32{"private": 1, "vepa": 2, "bridge": 4, "passthru": 8}
	ipvlanModes  = map[string]uint32{"l2": 0, "l3": 1, "l3s": 2}
	ipvlanFlags  = map[string]uint32{"bridge": 0, "private": 1, "vepa": 2}
)

func named(of map[string]uint32, n uint32) string {
	for name, number := range of {
		if number == n {
			return name
		}
	}
	return fmt.Sprint(n)
}

func parseChild(kind datapath.Kind, data []byte) (c datapath.Child) {
	for t, v := range netlink.Attributes(data) {
		switch {
		case kind == datapath.VLAN && t == unix.IFLA_VLAN_ID && len(v) >= 2:
			c.VLAN = netlink.U16(v)
		case kind == datapath.Macvlan && t == unix.IFLA_MACVLAN_MODE:
			c.Mode = named(macvlanModes, netlink.U32(v))
		case kind == datapath.IPvlan && t == unix.IFLA_IPVLAN_MODE && len(v) >= 2:
			c.Mode = named(ipvlanModes, uint32(netlink.U16(v)))
		case kind == datapath.IPvlan && t == unix.IFLA_IPVLAN_FLAGS && len(v) >= 2:
			c.Flag = named(ipvlanFlags, uint32(netlink.U16(v)))
		}
	}
	return c
}

func childInfo(m *netlink.Message, l datapath.Link) {
	u16 := func(typ uint16, v uint32) {
		m.Bytes(typ, binary.NativeEndian.AppendUint16(nil, uint16(v)))
	}
	m.Str(unix.IFLA_INFO_KIND, string(l.Kind))
	m.Nest(unix.IFLA_INFO_DATA, func() {
		switch l.Kind {
		case datapath.VLAN:
			u16(unix.IFLA_VLAN_ID, uint32(l.Child.VLAN))
		case datapath.Macvlan:
			m.U32(unix.IFLA_MACVLAN_MODE, macvlanModes[l.Child.Mode])
		case datapath.IPvlan:
			u16(unix.IFLA_IPVLAN_MODE, ipvlanModes[l.Child.Mode])
			u16(unix.IFLA_IPVLAN_FLAGS, ipvlanFlags[l.Child.Flag])
		}
	})
}

// addChild makes a link by a request in its parent's namespace.
func (w *Writer) addChild(l datapath.Link) error {
	h, err := w.in(l.NS)
	if err != nil {
		return err
	}
	in, parent, err := w.parentOf(l)
	if err != nil {
		return err
	}
	m := netlink.Request(unix.RTM_NEWLINK, unix.NLM_F_CREATE|unix.NLM_F_EXCL, ifinfo(0, 0, 0)).
		Str(unix.IFLA_IFNAME, l.Name)
	m.U32(unix.IFLA_LINK, uint32(parent.Index)).U32(unix.IFLA_NET_NS_FD, uint32(h.File.Fd()))
	if l.MTU != 0 {
		m.U32(unix.IFLA_MTU, uint32(l.MTU))
	}
	if l.MAC != (datapath.MAC{}) {
		m.Bytes(unix.IFLA_ADDRESS, l.MAC[:])
	}
	m.Nest(unix.IFLA_LINKINFO, func() { childInfo(m, l) })
	delete(h.index, l.Name)
	err = addFrom(in, h, l.Name, m)
	came := errors.Is(err, unix.EEXIST) && h.has(l, parent)
	if err != nil && !came {
		if err = w.explainChild(l, h, in, parent, err); err != nil {
			return err
		}
		if err := in.Do(m); err != nil {
			return err
		}
	}
	if came {
		if err := w.setChild(l); err != nil {
			return err
		}
	}
	return w.prepareChild(h, l, true)
}

// has says whether a wanted link is there already: somebody for whom it was made has brought it.
func (h *Conn) has(l datapath.Link, parent Link) bool {
	there, err := h.LinkByName(l.Name)
	want := l.Child
	want.Parent = datapath.LinkKey{}
	return err == nil && there.Owner() == l.Owner && datapath.Kind(there.Kind) == l.Kind &&
		there.Child == want && there.Peer == parent.Index
}

// parentOf finds what a link is to stand on.
func (w *Writer) parentOf(l datapath.Link) (*Conn, Link, error) {
	at := l.Child.Parent
	h, err := w.in(at.NS)
	if err != nil {
		return nil, Link{}, err
	}
	p, err := h.LinkByName(at.Name)
	if errors.Is(err, unix.ENODEV) {
		return nil, p, datapath.Errorf(datapath.NoParent,
			"this host has no link %s, which %s is to stand on; `ip link` lists those that there are", at.Name, l.Name)
	}
	return h, p, err
}

// explainChild turns the kernel's refusal into what stands in the way; nil means that a leftover
// did, and is deleted.
func (w *Writer) explainChild(l datapath.Link, h, in *Conn, parent Link, refusal error) error {
	module := map[datapath.Kind]string{datapath.VLAN: "8021q"}[l.Kind]
	if module == "" {
		module = string(l.Kind)
	}
	switch {
	case errors.Is(refusal, unix.EOPNOTSUPP):
		return datapath.Errorf(datapath.Unsupported,
			"this kernel cannot make %s links: %w; load the module %s", l.Kind, refusal, module)
	case errors.Is(refusal, unix.EEXIST) && l.Kind == datapath.VLAN:
		return vlanTaken(in, parent, l, refusal)
	case errors.Is(refusal, unix.EEXIST):
		there, err := h.LinkByName(l.Name)
		if err != nil {
			return refusal
		}
		return takenName(h, l.NS, there, l.Owner, refusal)
	case errors.Is(refusal, unix.EBUSY) && parent.Master != 0:
		master := "a bridge or bond"
		if links, err := in.Links(); err == nil {
			for _, m := range links {
				if m.Index == parent.Master {
					master = m.Name
				}
			}
		}
		return datapath.Errorf(datapath.Taken, "link %s is a port of %s (%w); use that as parent",
			parent.Name, master, refusal)
	case errors.Is(refusal, unix.EBUSY):
		return datapath.Errorf(datapath.Taken,
			"link %s has links of another kind on it (%w): macvlan and ipvlan can't share a parent; use another one, or one VLAN for each", parent.Name, refusal)
	case errors.Is(refusal, unix.EINVAL) && l.Kind == datapath.Macvlan &&
		l.Child.Mode == "passthru":
		return datapath.Errorf(datapath.Taken,
			"link %s is in use by other macvlan links, and passthru takes it alone (%w); detach those, or use another parent", parent.Name, refusal)
	case errors.Is(refusal, unix.EINVAL) && l.Kind == datapath.Macvlan:
		return datapath.Errorf(datapath.Taken,
			"link %s is in use by a macvlan link in mode passthru, which takes it alone (%w); detach that, or use another parent", parent.Name, refusal)
	}
	return refusal
}

// setChild writes everything that can change.
func (w *Writer) setChild(l datapath.Link) error {
	h, err := w.in(l.NS)
	if err != nil {
		return err
	}
	there, err := h.LinkByName(l.Name)
	if err != nil {
		return err
	}
	mac, mtu := l.MAC, l.MTU
	if mac == (datapath.MAC{}) {
		mac = there.MAC
	}
	if mtu == 0 {
		_, parent, err := w.parentOf(l)
		if err != nil {
			return err
		}
		mtu = parent.MTU
	}
	if err := h.change(l.Name, mac, mtu, nil); err != nil {
		return err
	}
	return w.prepareChild(h, l, false)
}

// prepareChild marks the link. One of a workload tells the segment when it comes up which MAC is
// behind its addresses now.
func (w *Writer) prepareChild(h *Conn, l datapath.Link, created bool) error {
	if err := h.Do(netlink.Request(unix.RTM_NEWLINK, 0, ifinfo(0, 0, 0)).
		Str(unix.IFLA_IFNAME, l.Name).Str(unix.IFLA_IFALIAS, mark+string(l.Owner))); err != nil {
		return err
	}
	if !l.InWorkload() {
		return nil
	}
	return h.writeSysctls(l.Name, created,
		sysctl.Setting("net/ipv4/conf/"+l.Name+"/arp_notify=1"),
		sysctl.Setting("net/ipv6/conf/"+l.Name+"/ndisc_notify=1"))
}

// upChild sets a link up, and returns when frames pass, unless its parent has no carrier.
func (w *Writer) upChild(h *Conn, l datapath.Link) error {
	in, parent, err := w.parentOf(l)
	if err != nil {
		return err
	}
	if !parent.Up {
		return datapath.Errorf(datapath.NoParent,
			"link %s, which %s stands on, is down; type `ip link set %s up`", parent.Name, l.Name,
			parent.Name)
	}
	there, err := h.LinkByName(l.Name)
	if err != nil {
		return err
	}
	if there.Up {
		return w.announceMAC(h, l, there.MAC)
	}
	if l.InWorkload() && parent.oper == operUp && l.Child.Parent.NS == (datapath.NS{}) &&
		l.Child.Mode != "l3" && l.Child.Mode != "l3s" {
		ips, err := h.ipsOf(l)
		if err != nil {
			return err
		}
		self := int32(0)
		if l.NS == (datapath.NS{}) {
			self = there.Index
		}
		// before anybody hears of the link
		if err := in.RefuseClaimed(parent, ips, self); err != nil {
			return err
		}
	}
	if !l.Handed.IsEmpty() {
		return nil
	}
	if err := h.setUp(l.Name); err != nil || parent.oper != operUp {
		return err
	}
	if l.Kind != datapath.IPvlan { // whose state the kernel never tells
		if err := h.waitReady(l.Name); err != nil {
			return err
		}
	}
	return h.waitAddresses(l.Name)
}

// announceMAC tells the segment which MAC is behind the addresses of a link that somebody else has
// set up.
func (w *Writer) announceMAC(h *Conn, l datapath.Link, mac datapath.MAC) error {
	ips, err := h.ipsOf(l)
	for _, ip := range ips {
		if err == nil {
			err = w.announce(datapath.Neighbor{NS: l.NS, Link: l.Name, IP: ip, MAC: mac})
		}
	}
	return err
}

// delOurs deletes a link unless others have made it.
func (h *Conn) delOurs(name string) error {
	delete(h.index, name)
	l, err := h.LinkByName(name)
	if err != nil || !l.Ours() {
		return Gone(err)
	}
	return h.DelLink(l)
}

// vlanTaken says which link a VLAN is already, of which a parent has one.
func vlanTaken(in *Conn, parent Link, l datapath.Link, refusal error) error {
	links, err := in.Links()
	for _, there := range links {
		if err == nil && there.Kind == string(datapath.VLAN) && there.Peer == parent.Index &&
			there.Child.VLAN == l.Child.VLAN {
			return datapath.Errorf(datapath.Taken,
				"VLAN %d of %s is link %s already (%w); use that as parent", l.Child.VLAN,
				parent.Name, there.Name, refusal)
		}
	}
	return refusal
}
