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
	err := h.Dump(rawnl.Request(unix.RTM_GETADDR, 0, nl.NewIfAddrmsg(unix.AF_UNSPEC).Serialize()),
		func() { clear(all) }, func(b []byte) {
			a, ok := ParseAddr(b)
			if !ok || a.Index != loopbackIndex {
				return
			}
			b = b[unix.SizeofIfAddrmsg:]
			times := rawnl.Attribute(b, unix.IFA_CACHEINFO)
			if len(times) >= unix.SizeofIfaCacheinfo &&
				rawnl.U32(rawnl.Attribute(b, unix.IFA_RT_PRIORITY)) == floatingMetric {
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
	head.Index, head.Prefixlen, head.Scope = loopbackIndex, uint8(a.BitLen()), unix.RT_SCOPE_HOST
	var times nl.IfaCacheInfo
	times.Valid = uint32(life / time.Second)
	err := h.Do(rawnl.Request(unix.RTM_NEWADDR, unix.NLM_F_CREATE|unix.NLM_F_REPLACE, head.Serialize()).
		Bytes(unix.IFA_LOCAL, a.AsSlice()).Bytes(unix.IFA_CACHEINFO, times.Serialize()).
		U32(unix.IFA_FLAGS, unix.IFA_F_NODAD|unix.IFA_F_NOPREFIXROUTE).
		U32(unix.IFA_RT_PRIORITY, floatingMetric))
	if err != nil {
		return fmt.Errorf("failed to add %s to the loopback interface: %w", a, err)
	}
	return h.waitAddresses("lo")
}

// DelFloating removes a floating IP.
func (h *Conn) DelFloating(a netip.Addr) error {
	return h.removeAddress(loopbackIndex, netip.PrefixFrom(a, a.BitLen()))
}
