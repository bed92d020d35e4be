package rtnl

import (
	"encoding/binary"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Of linux/pkt_cls.h and tc_act/tc_mirred.h.
const (
	firstU32                  = 0x80000800 // the handle 800::800
	u32Selector, u32Actions   = 5, 7
	u32Terminal               = 1
	actionKind, actionOptions = 1, 2
	actionStolen              = 4
	mirredParms               = 2
	mirredEgressRedirect      = 1
	mirredLinkAt              = 24 // bytes into struct tc_mirred
)

// words are a structure of 32-bit fields.
func words(all ...uint32) (b []byte) {
	for _, w := range all {
		b = binary.NativeEndian.AppendUint32(b, w)
	}
	return b
}

// redirect sends all that comes in by one link out by another, as these would:
//
//	tc qdisc add dev FROM clsact
//	tc filter replace dev FROM ingress pref 1 handle 800::800 u32 match u32 0 0 \
//		action mirred egress redirect dev TO
func redirect(h *Conn, from, to int32) error {
	err := h.Do(newClsact(from))
	if err == nil || errors.Is(err, unix.EEXIST) {
		err = h.Do(redirectFilter(from, to))
	}
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EOPNOTSUPP) {
		return datapath.Errorf(datapath.Unsupported, "this kernel can't connect a tap: %w; load the modules sch_ingress, cls_u32 and act_mirred", err)
	}
	return err
}

func redirectFilter(from, to int32) *netlink.Message {
	const first = 1
	m := netlink.Request(unix.RTM_NEWTFILTER, unix.NLM_F_CREATE|unix.NLM_F_REPLACE,
		ingressFilter(from, firstU32, first))
	return m.Str(tcaKind, "u32").Nest(tcaOptions, func() {
		m.Bytes(u32Selector, []byte{u32Terminal, 15: 0}) // without keys it matches all
		m.Nest(u32Actions, func() {
			m.Nest(first, func() {
				m.Str(actionKind, "mirred").Nest(actionOptions, func() {
					m.Bytes(mirredParms,
						words(0, 0, actionStolen, 0, 0, mirredEgressRedirect, uint32(to)))
				})
			})
		})
	})
}

// redirectOf is the link that redirect has led another to, or 0.
func redirectOf(h *Conn, from int32) (to int32, err error) {
	head := tcmsg(from, 0, ingressParent, 0)
	err = h.Dump(netlink.Request(unix.RTM_GETTFILTER, 0, head), func() { to = 0 }, func(b []byte) {
		b = b[min(len(head), len(b)):]
		for _, t := range []uint16{tcaOptions, u32Actions, 1, actionOptions, mirredParms} {
			b = netlink.Attribute(b, t)
		}
		if len(b) > mirredLinkAt {
			to = int32(netlink.U32(b[mirredLinkAt:]))
		}
	})
	return to, err
}
