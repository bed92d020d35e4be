package rtnl

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// protoHeddle marks the addresses, routes and rules that heddle owns.
const protoHeddle = 0x68

// Addr is an IP address assigned to a link.
type Addr struct {
	Index  int32
	Prefix netip.Prefix
	proto  uint8  // IFA_PROTO, or 0 if the kernel does not report it
	Scope  uint8  // unix.RT_SCOPE_*
	Flags  uint32 // unix.IFA_F_*
}

// Ours reports whether heddle added the address. It is always false before Linux 5.18.
func (a Addr) Ours() bool { return a.proto == protoHeddle }

// ParseAddr decodes an address from a notification or a raw dump.
func ParseAddr(b []byte) (a Addr, ok bool) {
	if len(b) < unix.SizeofIfAddrmsg {
		return a, false
	}
	head := nl.DeserializeIfAddrmsg(b)
	a.Index, a.Scope, a.Flags = int32(head.Index), head.Scope, uint32(head.Flags)

	var ip netip.Addr
	for t, v := range rawnl.Attributes(b[unix.SizeofIfAddrmsg:]) {
		switch {
		case t == unix.IFA_LOCAL, t == unix.IFA_ADDRESS && !ip.IsValid():
			ip, _ = netip.AddrFromSlice(v)
		case t == unix.IFA_FLAGS:
			a.Flags = rawnl.U32(v)
		case t == netlink.IFA_PROTO:
			a.proto = rawnl.U8(v)
		}
	}
	a.Prefix = netip.PrefixFrom(ip, int(head.Prefixlen))
	return a, a.Prefix.IsValid()
}

// Addresses returns the addresses of all links in the namespace.
func (h *Conn) Addresses() (all []Addr, err error) {
	addrs, err := list(h, func(n *netlink.Handle) ([]netlink.Addr, error) {
		return n.AddrList(nil, netlink.FAMILY_ALL)
	})
	if err != nil {
		return nil, fmt.Errorf("failed to list addresses in %s: %w", h.File.Name(), err)
	}

	for _, a := range addrs {
		if a.IPNet == nil {
			continue
		}
		bits, _ := cmp.Or(a.Peer, a.IPNet).Mask.Size() // the library gives the prefix length to the peer
		if ip, ok := netip.AddrFromSlice(a.IP); ok {
			all = append(all, Addr{
				Index:  int32(a.LinkIndex),
				Prefix: netip.PrefixFrom(ip, bits),
				proto:  uint8(a.Protocol),
				Scope:  uint8(a.Scope),
				Flags:  uint32(a.Flags),
			})
		}
	}
	return all, nil
}

// replaceAddress adds an address to a link, without duplicate address detection.
func (h *Conn) replaceAddress(link int32, p netip.Prefix, proto uint8) error {
	return h.do(func(n *netlink.Handle) error {
		return n.AddrReplace(device(link), &netlink.Addr{
			IPNet:     ipNet(p),
			Flags:     unix.IFA_F_NODAD | unix.IFA_F_PERMANENT,
			Protocol:  int(proto),
			Broadcast: broadcastOf(p),
		})
	})
}

// broadcastOf returns the broadcast address of a subnet, or 0.0.0.0 if it has none. The kernel ignores
// it when it replaces an address.
func broadcastOf(p netip.Prefix) net.IP {
	if !p.Addr().Is4() || p.Bits() > 30 {
		return net.IPv4zero
	}

	ip := p.Addr().AsSlice()
	for i, mask := range net.CIDRMask(p.Bits(), 32) {
		ip[i] |= ^mask
	}
	return ip
}

// removeAddress removes an address from a link, if both exist.
func (h *Conn) removeAddress(link int32, p netip.Prefix) error {
	return IgnoreNotFound(h.do(func(n *netlink.Handle) error {
		return n.AddrDel(device(link), &netlink.Addr{IPNet: ipNet(p), Broadcast: net.IPv4zero})
	}))
}

func (w *Writer) setAddress(a datapath.Address) error {
	h, index, err := w.linkIn(a.NS, a.Link)
	if err != nil {
		return err
	}
	if err = h.replaceAddress(index, a.Prefix, protoHeddle); err == nil {
		err = h.ensureSubnetRoute(index, a.Prefix)
	}
	if !a.Prefix.Addr().Is6() {
		return err
	}

	// IPv6 has been disabled on the link since it was created.
	if errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM) {
		if h.HasDisabledIPv6(a.Link) {
			return nil
		}
		if err := h.writeSysctls(a.Link, false); err != nil {
			return err
		}
		err = h.replaceAddress(index, a.Prefix, protoHeddle)
	}

	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EAFNOSUPPORT) {
		return datapath.Errorf(datapath.Unsupported,
			"cannot add address %s: the kernel has no IPv6 support (%w); boot without ipv6.disable=1, or detach this node's workloads from networks that are encrypted or have an IPv6 subnet", a.Prefix, err)
	}
	if err != nil {
		return err
	}
	return h.waitAddresses(a.Link)
}

// ensureSubnetRoute restores the route that the kernel adds for the subnet of an address, in case
// it has been deleted. A link that is down gets the route when it comes up.
func (h *Conn) ensureSubnetRoute(link int32, p netip.Prefix) error {
	if p.IsSingleIP() {
		return nil
	}

	r := &netlink.Route{
		LinkIndex: int(link), Dst: ipNet(p.Masked()),
		Protocol: unix.RTPROT_KERNEL, Scope: netlink.SCOPE_LINK,
	}
	if p.Addr().Is4() {
		r.Src = p.Addr().AsSlice()
	} else {
		r.Priority = 256 // IP6_RT_PRIO_ADDRCONF
	}

	err := h.do(func(n *netlink.Handle) error { return n.RouteAppend(r) })
	if errors.Is(err, unix.EEXIST) || errors.Is(err, unix.ENETDOWN) {
		return nil
	}
	return err
}

// waitAddresses waits until the IPv6 addresses of a link are usable, if the link is up. Even
// without duplicate address detection, the kernel joins an address's multicast group and adds its
// local route asynchronously.
func (h *Conn) waitAddresses(name string) error {
	l, err := h.LinkByName(name)
	if err != nil || !l.Up {
		return err
	}

	all, err := h.Addresses()
	for _, a := range all {
		ip := a.Prefix.Addr()
		isStaticIPv6 := ip.Is6() && !ip.IsLinkLocalUnicast() && a.Flags&unix.IFA_F_NODAD != 0
		if a.Index != l.Index || !isStaticIPv6 {
			continue
		}
		err := poll("local route of "+ip.String(), func() (bool, error) {
			r, _ := h.RouteTo(ip) // an unreachable address is not local
			return r.Kind == unix.RTN_LOCAL, nil
		})
		if err != nil {
			return err
		}
	}
	return err
}

func (w *Writer) delAddress(a datapath.Address) error {
	h, index, err := w.linkIn(a.NS, a.Link)
	if err != nil {
		return IgnoreNotFound(err)
	}
	return h.keepingSecondaries(a.Link, func() error { return h.removeAddress(index, a.Prefix) })
}
