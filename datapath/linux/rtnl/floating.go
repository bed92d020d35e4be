package rtnl

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// A floating address is one of the loopback link. It is deprecated and of the host's scope, so that
// nothing takes it as its source, and is told from others' by a metric, which all kernels show.
const (
	loopbackIndex  = 1
	floatingMetric = 0x6864
)

// Floating are the floating addresses of the namespace, with the time that each has left.
func (h *Conn) Floating() (map[netip.Addr]time.Duration, error) {
	all := map[netip.Addr]time.Duration{}
	err := h.Dump(netlink.Request(unix.RTM_GETADDR, 0, ifaddr(unix.AF_UNSPEC, 0, 0)),
		func() { clear(all) }, func(b []byte) {
			a, ok := ParseAddr(b)
			if !ok || a.Index != loopbackIndex {
				return
			}
			b = b[unix.SizeofIfAddrmsg:]
			times := netlink.Attribute(b, unix.IFA_CACHEINFO)
			if len(times) >= unix.SizeofIfaCacheinfo &&
				netlink.U32(netlink.Attribute(b, unix.IFA_RT_PRIORITY)) == floatingMetric {
				all[a.Prefix.Addr()] = time.Duration(netlink.U32(times[4:])) * time.Second
			}
		})
	if err != nil {
		return nil, fmt.Errorf("list floating addresses: %w", err)
	}
	return all, nil
}

// SetFloating makes an address the namespace's own, for a time after which the kernel removes it.
func (h *Conn) SetFloating(a netip.Addr, life time.Duration) error {
	head, times := ifaddr(Family(a), a.BitLen(), loopbackIndex), [unix.SizeofIfaCacheinfo]byte{}
	head[3] = unix.RT_SCOPE_HOST
	binary.NativeEndian.PutUint32(times[4:], uint32(life/time.Second))
	err := h.Do(netlink.Request(unix.RTM_NEWADDR, unix.NLM_F_CREATE|unix.NLM_F_REPLACE, head).
		Bytes(unix.IFA_LOCAL, a.AsSlice()).Bytes(unix.IFA_CACHEINFO, times[:]).
		U32(unix.IFA_FLAGS, unix.IFA_F_NODAD|unix.IFA_F_NOPREFIXROUTE).
		U32(unix.IFA_RT_PRIORITY, floatingMetric))
	if err != nil {
		return fmt.Errorf("add %s to the loopback link: %w", a, err)
	}
	return h.waitAddresses("lo")
}

// DelFloating removes what SetFloating has made.
func (h *Conn) DelFloating(a netip.Addr) error {
	return Gone(h.Do(netlink.Request(unix.RTM_DELADDR, 0,
		ifaddr(Family(a), a.BitLen(), loopbackIndex)).Bytes(unix.IFA_LOCAL, a.AsSlice())))
}

// LinkAt is the link with an index.
func (h *Conn) LinkAt(index int32) (l Link, err error) {
	head := make([]byte, unix.SizeofIfInfomsg)
	binary.NativeEndian.PutUint32(head[4:], uint32(index))
	err = h.Get(netlink.Request(unix.RTM_GETLINK, 0, head), func(b []byte) { l = ParseLink(b) })
	return l, err
}
