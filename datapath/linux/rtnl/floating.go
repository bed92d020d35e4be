package rtnl

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// A floating IP is assigned to the loopback interface. It is deprecated and has host scope, so that
// it is never selected as a source address. It is marked with a metric, which every supported
// kernel reports but the netlink library cannot read or write.
const (
	loopbackIndex  = 1
	floatingMetric = 0x6864
)

// Floating returns the floating IPs in the namespace with their remaining lifetimes.
func (h *Conn) Floating() (map[netip.Addr]time.Duration, error) {
	all := map[netip.Addr]time.Duration{}
	request := rawnl.Request(unix.RTM_GETADDR, 0, nl.NewIfAddrmsg(unix.AF_UNSPEC).Serialize())
	err := h.Dump(request, func() { clear(all) }, func(b []byte) {
		a, ok := ParseAddr(b)
		if !ok || a.Index != loopbackIndex {
			return
		}

		attrs := b[unix.SizeofIfAddrmsg:]
		times := rawnl.Attribute(attrs, unix.IFA_CACHEINFO)
		metric := rawnl.U32(rawnl.Attribute(attrs, unix.IFA_RT_PRIORITY))
		if len(times) >= unix.SizeofIfaCacheinfo && metric == floatingMetric {
			all[a.Prefix.Addr()] = time.Duration(nl.DeserializeIfaCacheInfo(times).Valid) * time.Second
		}
	})
	if err != nil {
		return nil, fmt.Errorf("failed to list floating IPs: %w", err)
	}
	return all, nil
}

// SetFloating adds or renews a floating IP. The kernel removes it when its lifetime expires.
func (h *Conn) SetFloating(a netip.Addr, life time.Duration) error {
	head := nl.NewIfAddrmsg(int(Family(a)))
	head.Index = loopbackIndex
	head.Prefixlen = uint8(a.BitLen())
	head.Scope = unix.RT_SCOPE_HOST
	var times nl.IfaCacheInfo
	times.Valid = uint32(life / time.Second)

	request := rawnl.Request(unix.RTM_NEWADDR, unix.NLM_F_CREATE|unix.NLM_F_REPLACE, head.Serialize()).
		Bytes(unix.IFA_LOCAL, a.AsSlice()).
		Bytes(unix.IFA_CACHEINFO, times.Serialize()).
		U32(unix.IFA_FLAGS, unix.IFA_F_NODAD|unix.IFA_F_NOPREFIXROUTE).
		U32(unix.IFA_RT_PRIORITY, floatingMetric)
	if err := h.Do(request); err != nil {
		return fmt.Errorf("failed to add %s to the loopback interface: %w", a, err)
	}
	return h.waitAddresses("lo")
}

// DelFloating removes a floating IP.
func (h *Conn) DelFloating(a netip.Addr) error {
	return h.removeAddress(loopbackIndex, netip.PrefixFrom(a, a.BitLen()))
}
