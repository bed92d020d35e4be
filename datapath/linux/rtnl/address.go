package rtnl

import (
	"errors"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

const (
	ifaProto    = 11 // IFA_PROTO: who added the address; Linux 5.18, ignored before
	protoHeddle = 0x68

	// A static bridge entry. The VXLAN device accepts it too, and ages neither.
	nudStatic = unix.NUD_NOARP | unix.NUD_REACHABLE
)

// What rtnetlink's messages say, of dumps and notifications alike. None of the functions here
// looks at more than the message: links are told by index.

// Addr is an address of a link.
type Addr struct {
	Index  int32
	Prefix netip.Prefix
	proto  uint8  // who has added it; 0 where the kernel does not tell
	Scope  uint8  // unix.RT_SCOPE_*
	Flags  uint32 // unix.IFA_F_*
}

func (a Addr) Ours() bool { return a.proto == protoHeddle }

func ParseAddr(b []byte) (a Addr, ok bool) {
	if len(b) < unix.SizeofIfAddrmsg {
		return a, false
	}
	a.Index, a.Scope, a.Flags = int32(netlink.U32(b[4:])), b[3], uint32(b[2])
	var ip netip.Addr
	for t, v := range netlink.Attributes(b[unix.SizeofIfAddrmsg:]) {
		switch {
		case t == unix.IFA_LOCAL, t == unix.IFA_ADDRESS && !ip.IsValid():
			ip, _ = netip.AddrFromSlice(v)
		case t == unix.IFA_FLAGS:
			a.Flags = netlink.U32(v)
		case t == ifaProto:
			a.proto = netlink.On(v)
		}
	}
	a.Prefix = netip.PrefixFrom(ip, int(b[1]))
	return a, a.Prefix.IsValid()
}

// Addresses are those of all links of the namespace.
func (h *Conn) Addresses() (all []Addr, err error) {
	err = h.Dump(netlink.Request(unix.RTM_GETADDR, 0, ifaddr(unix.AF_UNSPEC, 0, 0)),
		func() { all = all[:0] }, func(b []byte) {
			if a, ok := ParseAddr(b); ok {
				all = append(all, a)
			}
		})
	if err != nil {
		return nil, fmt.Errorf("list addresses of %s: %w", h.File.Name(), err)
	}
	return all, nil
}

// newAddress is the request that adds an address to a link.
func newAddress(link int32, p netip.Prefix) *netlink.Message {
	ip := p.Addr().AsSlice()
	head := ifaddr(Family(p.Addr()), p.Bits(), link)
	return netlink.Request(unix.RTM_NEWADDR, unix.NLM_F_CREATE|unix.NLM_F_REPLACE, head).
		Bytes(unix.IFA_LOCAL, ip).Bytes(unix.IFA_ADDRESS, ip).
		U32(unix.IFA_FLAGS, unix.IFA_F_NODAD|unix.IFA_F_PERMANENT)
}

func (w *Writer) setAddress(a datapath.Address) error {
	h, i, err := w.linkIn(a.NS, a.Link)
	if err != nil {
		return err
	}
	m := newAddress(i, a.Prefix).U8(ifaProto, protoHeddle)
	if err = h.Do(m); err == nil {
		err = h.connect(i, a.Prefix)
	}
	if a.Prefix.Addr().Is6() {
		// IPv6 was switched off meanwhile
		if errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM) {
			if h.HasDisabledIPv6(a.Link) {
				return nil
			}
			if werr := h.writeSysctls(a.Link, false); werr != nil {
				return werr
			}
			err = h.Do(m)
		}
		if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EAFNOSUPPORT) {
			return datapath.Errorf(datapath.Unsupported,
				"this kernel has no IPv6, so %s cannot be set (%w); boot without ipv6.disable=1, or use a network without IPv6", a.Prefix, err)
		}
		if err == nil {
			return h.waitAddresses(a.Link)
		}
	}
	return err
}

// connect makes the route to an address's subnet as the kernel does with the address, where
// somebody has deleted it. A link that is down gets it when it is up.
func (h *Conn) connect(link int32, p netip.Prefix) error {
	if p.IsSingleIP() {
		return nil
	}
	head := []byte{
		Family(p.Addr()), uint8(p.Bits()), 0, 0, unix.RT_TABLE_MAIN, unix.RTPROT_KERNEL,
		unix.RT_SCOPE_LINK, unix.RTN_UNICAST, 0, 0, 0, 0,
	}
	flags := uint16(unix.NLM_F_CREATE | unix.NLM_F_APPEND)
	m := netlink.Request(unix.RTM_NEWROUTE, flags, head).
		Bytes(unix.RTA_DST, p.Masked().Addr().AsSlice()).U32(unix.RTA_OIF, uint32(link))
	if p.Addr().Is4() {
		m.Bytes(unix.RTA_PREFSRC, p.Addr().AsSlice())
	} else {
		m.U32(unix.RTA_PRIORITY, 256) // IP6_RT_PRIO_ADDRCONF
	}
	if err := h.Do(m); !errors.Is(err, unix.EEXIST) && !errors.Is(err, unix.ENETDOWN) {
		return err
	}
	return nil
}

// waitAddresses returns when the IPv6 addresses of a link that is up are answered for.
// Even without duplicate address detection the kernel joins the address's group and makes
// its local route in a worker, after the address itself is there.
func (h *Conn) waitAddresses(name string) error {
	l, err := h.LinkByName(name)
	if err != nil || !l.Up {
		return err
	}
	all, err := h.Addresses()
	for _, a := range all {
		ip := a.Prefix.Addr()
		if a.Index != l.Index || !ip.Is6() || ip.IsLinkLocalUnicast() ||
			a.Flags&unix.IFA_F_NODAD == 0 {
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
	h, i, err := w.linkIn(a.NS, a.Link)
	if err != nil {
		return Gone(err)
	}
	ip := a.Prefix.Addr().AsSlice()
	return h.keepingSecondaries(a.Link, func() error {
		return Gone(h.Do(netlink.Request(unix.RTM_DELADDR, 0,
			ifaddr(Family(a.Prefix.Addr()), a.Prefix.Bits(), i)).
			Bytes(unix.IFA_LOCAL, ip).Bytes(unix.IFA_ADDRESS, ip)))
	})
}
