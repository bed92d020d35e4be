package rtnl

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

const (
	shaperKind   = "tbf"
	shaperHandle = 0x6864_0000 // distinguishes heddle's qdisc from one that an operator added
)

// Qdisc is the root qdisc of a link.
type Qdisc struct {
	Index   int32
	Shaper  datapath.Shaper // zero unless the qdisc is heddle's; Burst is unknown
	Dropped uint64          // packets
	Backlog uint64          // bytes
}

// ParseRootQdisc decodes a qdisc from a dump or a notification, and reports whether it is a root
// qdisc.
func ParseRootQdisc(b []byte) (q Qdisc, ok bool) {
	if len(b) < nl.SizeofTcMsg {
		return q, false
	}
	head, attrs := nl.DeserializeTcMsg(b), b[nl.SizeofTcMsg:]
	if head.Parent != netlink.HANDLE_ROOT {
		return q, false
	}
	q.Index = head.Ifindex

	options := rawnl.Attribute(attrs, nl.TCA_OPTIONS)
	params := rawnl.Attribute(options, nl.TCA_TBF_PARMS)
	isOurs := head.Handle == shaperHandle && rawnl.Text(rawnl.Attribute(attrs, nl.TCA_KIND)) == shaperKind
	if !isOurs || len(params) < nl.SizeofTcTbfQopt {
		return q, true
	}

	tbf := nl.DeserializeTcTbfQopt(params)
	q.Shaper = datapath.Shaper{Rate: uint64(tbf.Rate.Rate), Limit: tbf.Limit}
	if rate := rawnl.Attribute(options, nl.TCA_TBF_RATE64); len(rate) == 8 {
		q.Shaper.Rate = binary.NativeEndian.Uint64(rate)
	}

	const backlogOffset, dropsOffset = 4, 8 // in struct gnet_stats_queue
	stats := rawnl.Attribute(attrs, nl.TCA_STATS2)
	if queue := rawnl.Attribute(stats, nl.TCA_STATS_QUEUE); len(queue) > dropsOffset {
		q.Dropped = uint64(rawnl.U32(queue[dropsOffset:]))
		q.Backlog = uint64(rawnl.U32(queue[backlogOffset:]))
	}
	return q, true
}

// MayHaveShaper reports whether the link's root qdisc is of the kind that heddle uses.
func (l *Link) MayHaveShaper() bool { return l.qdisc == shaperKind }

// Shapers returns heddle's qdiscs in the namespace, by link index.
func (h *Conn) Shapers() (map[int32]Qdisc, error) {
	all := map[int32]Qdisc{}
	request := rawnl.Request(unix.RTM_GETQDISC, 0, new(nl.TcMsg).Serialize())
	err := h.Dump(request, func() { clear(all) }, func(b []byte) {
		if q, ok := ParseRootQdisc(b); ok && q.Shaper.Rate != 0 {
			all[q.Index] = q
		}
	})
	if err != nil {
		return nil, fmt.Errorf("failed to list qdiscs in %s: %w", h.File.Name(), err)
	}
	return all, nil
}

// setShaper adds, changes or removes heddle's qdisc on a link. A change keeps the queued packets.
//
// The netlink library is not used because it passes the burst as a time, which the kernel rounds
// and caps.
func (h *Conn) setShaper(name string, s datapath.Shaper) error {
	l, err := h.LinkByName(name)
	if err != nil || s.Rate == 0 && !l.MayHaveShaper() {
		return err
	}

	head := (&nl.TcMsg{Ifindex: l.Index, Handle: shaperHandle, Parent: netlink.HANDLE_ROOT}).Serialize()
	if s.Rate == 0 {
		err := h.Do(rawnl.Request(unix.RTM_DELQDISC, 0, head))
		if errors.Is(err, unix.EINVAL) { // the qdisc has another handle, so it is not heddle's
			return nil
		}
		return IgnoreNotFound(err)
	}

	params := nl.TcTbfQopt{Limit: s.Limit}
	params.Rate.Rate = uint32(min(s.Rate, math.MaxUint32))
	params.Rate.Linklayer = nl.LINKLAYER_ETHERNET
	m := rawnl.Request(unix.RTM_NEWQDISC, unix.NLM_F_CREATE|unix.NLM_F_REPLACE, head).Str(nl.TCA_KIND, shaperKind)
	m.Nest(nl.TCA_OPTIONS, func() {
		m.Bytes(nl.TCA_TBF_PARMS, params.Serialize()).U32(nl.TCA_TBF_BURST, s.Burst).
			Bytes(nl.TCA_TBF_RATE64, nl.Uint64Attr(s.Rate))
	})
	if err = h.Do(m); errors.Is(err, unix.ENOENT) {
		return datapath.Errorf(datapath.Unsupported, "the kernel cannot limit bandwidth: %w; load the module sch_tbf", err)
	}
	return err
}

// shapeNewLink gives a new link its shaper. An ifb device is set up at once, because a running
// workload's frames are forwarded to it before the other links come up.
func (h *Conn) shapeNewLink(l datapath.Link) error {
	if l.Shaper.Rate == 0 {
		return nil
	}
	if err := h.setShaper(l.Name, l.Shaper); err != nil {
		return errors.Join(err, h.delLinkNamed(l.Name))
	}
	if l.Kind == datapath.IFB {
		return h.setUp(l.Name)
	}
	return nil
}
