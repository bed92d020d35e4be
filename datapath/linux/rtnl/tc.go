package rtnl

import (
	"encoding/binary"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Of traffic control (linux/pkt_sched.h, linux/pkt_cls.h).
const (
	sizeofTcMsg   = 20
	clsactHandle  = 0xffff0000
	clsactParent  = 0xfffffff1 // TC_H_CLSACT
	ingressParent = 0xfffffff2 // TC_H_MIN_INGRESS below it

	tcaKind, tcaOptions                         = 1, 2
	tcaBPFFD, tcaBPFName, tcaBPFFlags, tcaBPFID = 6, 7, 8, 11
	directAction                                = 1 // TCA_BPF_FLAG_ACT_DIRECT
)

// heddle's filter is the last of a link: those of others see each frame before it.
const filterPriority, filterHandle = 0xffff, 1

// tcmsg is struct tcmsg.
func tcmsg(link int32, handle, parent, info uint32) []byte {
	return words(0, uint32(link), handle, parent, info)
}

func newClsact(link int32) *netlink.Message {
	return netlink.Request(unix.RTM_NEWQDISC, unix.NLM_F_CREATE|unix.NLM_F_EXCL,
		tcmsg(link, clsactHandle, clsactParent, 0)).Str(tcaKind, "clsact")
}

// ingressFilter is the header of a filter for all protocols.
func ingressFilter(link int32, handle, priority uint32) []byte {
	all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})
	return tcmsg(link, handle, ingressParent, priority<<16|uint32(all))
}

func ownFilter(link int32) []byte { return ingressFilter(link, filterHandle, filterPriority) }

// IngressFilters are the ID of the eBPF program in heddle's filter at a link's ingress, or 0, and
// the kinds of others' filters there.
func (h *Conn) IngressFilters(link int32) (program uint32, others []string, err error) {
	err = h.Dump(netlink.Request(unix.RTM_GETTFILTER, 0, tcmsg(link, 0, ingressParent, 0)),
		func() { program, others = 0, nil },
		func(b []byte) {
			if len(b) < sizeofTcMsg {
				return
			}
			handle, priority := netlink.U32(b[8:]), netlink.U32(b[16:])>>16
			kind := netlink.Text(netlink.Attribute(b[sizeofTcMsg:], tcaKind))
			switch {
			case priority != filterPriority || kind != "bpf":
				others = append(others, kind)
			case handle == filterHandle:
				options := netlink.Attribute(b[sizeofTcMsg:], tcaOptions)
				program = netlink.U32(netlink.Attribute(options, tcaBPFID))
			}
		})
	return program, others, err
}

// AddClsact makes room for filters at a new port of a bridge, and at both ends of a new uplink. The
// link must still be down: it loses frames while it gets a qdisc. A kernel that lacks this one
// refuses the filter later.
func (w *Writer) AddClsact(l datapath.Link) {
	add := func(at datapath.LinkKey) {
		if h, i, err := w.linkIn(at.NS, at.Name); err == nil {
			_ = h.Do(newClsact(i))
		}
	}
	switch {
	case l.Master != "":
		add(l.Key())
	case l.Kind == datapath.Veth && l.Peer.NS == datapath.NS{}:
		add(l.Key())
		add(l.Peer.Key())
	}
}

// SetIngressFilter makes heddle's filter, or replaces its program in one step. program is a file
// descriptor. It fails where the link has no clsact.
func (h *Conn) SetIngressFilter(link int32, program int) error {
	m := netlink.Request(unix.RTM_NEWTFILTER, unix.NLM_F_CREATE|unix.NLM_F_REPLACE,
		ownFilter(link)).Str(tcaKind, "bpf")
	m.Nest(tcaOptions, func() {
		m.U32(tcaBPFFD, uint32(program)).Str(tcaBPFName, "heddle").U32(tcaBPFFlags, directAction)
	})
	return h.Do(m)
}

// DelIngressFilter removes heddle's filter.
func (h *Conn) DelIngressFilter(link int32) error {
	return Gone(h.Do(netlink.Request(unix.RTM_DELTFILTER, 0, ownFilter(link)).Str(tcaKind, "bpf")))
}
