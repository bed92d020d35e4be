package rtnl

import (
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// UpLink sets a link and its veth peer up, and waits until they pass traffic.
func (w *Writer) UpLink(l datapath.Link) error {
	h, err := w.connTo(l.NS)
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

	// The bridge gains carrier with its first port, but drops locally generated packets until the
	// kernel has processed that event.
	if l.Kind == datapath.VXLAN && l.Master != "" {
		if err := h.waitReady(l.Master); err != nil {
			return err
		}
	}
	if l.Kind != datapath.Veth {
		return h.waitAddresses(l.Name)
	}

	if l.Peer.HandedOver {
		return nil
	}
	peerConn, err := w.connTo(l.Peer.NS)
	if err != nil {
		return err
	}
	if err := peerConn.setUp(l.Peer.Name); err != nil {
		return err
	}

	if err := peerConn.waitReady(l.Peer.Name); err != nil {
		return err
	}
	if err := h.waitReady(l.Name); err != nil {
		return err
	}
	return peerConn.waitAddresses(l.Peer.Name)
}

// waitReady waits until a link passes traffic. Setting it up is not enough, because a kernel worker
// reports the carrier to the qdisc layer, the bridge and IPv6. Since Linux 6.8, querying the link
// runs that work immediately.
func (h *Conn) waitReady(name string) error {
	return poll("carrier of "+name, func() (bool, error) {
		l, err := h.LinkByName(name)
		return l.oper == netlink.OperUp, err
	})
}

// setUp sets a link up. When it returns, the link has its IPv6 addresses and their subnet routes.
//
// The kernel creates the routes of an IPv6 address when its link comes up, with allocations that
// cannot wait for memory (GFP_ATOMIC in fixup_permanent_addr). If one fails, the request still
// succeeds, but the subnet route or the address is missing, and a route through a gateway in that
// subnet is refused with EHOSTUNREACH. Explicit requests wait for memory and report errors.
func (h *Conn) setUp(name string) error {
	before, err := h.staticIPv6(name) // also refreshes the cached index
	if err != nil {
		return err
	}
	if err := h.do(func(n *netlink.Handle) error { return n.LinkSetUp(device(h.index[name])) }); err != nil {
		return err
	}
	return h.ensureIPv6(before)
}

// SetDown takes a link down.
func (h *Conn) SetDown(l Link) error {
	return h.do(func(n *netlink.Handle) error { return n.LinkSetDown(device(l.Index)) })
}

// staticIPv6 returns the IPv6 addresses that replaceAddress has added to a link that is still down.
func (h *Conn) staticIPv6(name string) ([]Addr, error) {
	l, err := h.LinkByName(name)
	if err != nil || l.Up {
		return nil, err
	}
	all, err := h.Addresses()
	return slices.DeleteFunc(all, func(a Addr) bool {
		return a.Index != l.Index || !a.Prefix.Addr().Is6() ||
			a.Flags&(unix.IFA_F_NODAD|unix.IFA_F_NOPREFIXROUTE) != unix.IFA_F_NODAD
	}), err
}

// ensureIPv6 adds the addresses and subnet routes that are missing from a link that is up.
func (h *Conn) ensureIPv6(want []Addr) error {
	if len(want) == 0 {
		return nil
	}
	have, err := h.Addresses()
	if err != nil {
		return err
	}

	for _, a := range want {
		same := func(o Addr) bool { return o.Index == a.Index && o.Prefix == a.Prefix }
		if !slices.ContainsFunc(have, same) {
			err = h.replaceAddress(a.Index, a.Prefix, a.proto)
		}
		if err == nil {
			err = h.ensureSubnetRoute(a.Index, a.Prefix)
		}
		if err != nil {
			return fmt.Errorf("failed to restore address %s: %w", a.Prefix, err)
		}
	}
	return nil
}
