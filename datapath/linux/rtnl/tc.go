package rtnl

import (
	"errors"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

const (
	// heddle's eBPF filter has the lowest priority, so other filters see each frame first.
	filterPriority, filterHandle = 0xffff, 1

	redirectPriority, redirectHandle = 1, 0x80000800 // 800::800
)

func (h *Conn) addClsact(link int32) error {
	return h.do(func(n *netlink.Handle) error {
		return n.QdiscAdd(&netlink.Clsact{QdiscAttrs: netlink.QdiscAttrs{
			LinkIndex: int(link), Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT,
		}})
	})
}

// AddClsact adds a clsact qdisc to a new bridge port, or to both ends of a new uplink. The link must
// still be down, because it drops frames while a qdisc is added. Errors are ignored: on a kernel
// without clsact, adding a filter fails later.
func (w *Writer) AddClsact(l datapath.Link) {
	add := func(at datapath.LinkKey) {
		if h, i, err := w.linkIn(at.NS, at.Name); err == nil {
			_ = h.addClsact(i)
		}
	}

	switch {
	case l.Master != "":
		add(l.Key())
	case l.Kind == datapath.Veth && l.Peer.NS == datapath.NS{}, l.Name == datapath.TunnelUplink:
		add(l.Key())
		add(l.Peer.Key())
	}
}

// ingressFilter returns the attributes of an ingress filter for all protocols.
func ingressFilter(link int32, handle uint32, priority uint16) netlink.FilterAttrs {
	return netlink.FilterAttrs{
		LinkIndex: int(link), Parent: netlink.HANDLE_MIN_INGRESS,
		Handle: handle, Priority: priority, Protocol: unix.ETH_P_ALL,
	}
}

func (h *Conn) listIngress(link int32) ([]netlink.Filter, error) {
	return list(h, func(n *netlink.Handle) ([]netlink.Filter, error) {
		return n.FilterList(device(link), netlink.HANDLE_MIN_INGRESS)
	})
}

// IngressFilters returns the ID of the eBPF program in heddle's ingress filter on a link, or 0, and
// the kinds of the other ingress filters.
func (h *Conn) IngressFilters(link int32) (program uint32, others []string, err error) {
	filters, err := h.listIngress(link)
	for _, f := range filters {
		bpf, ok := f.(*netlink.BpfFilter)
		switch {
		case !ok || bpf.Priority != filterPriority:
			others = append(others, f.Type())
		case bpf.Handle == filterHandle:
			program = uint32(bpf.Id)
		}
	}
	return program, others, err
}

func bpfFilter(link int32, program int) *netlink.BpfFilter {
	return &netlink.BpfFilter{
		FilterAttrs: ingressFilter(link, filterHandle, filterPriority),
		Fd:          program, Name: "heddle", DirectAction: true,
	}
}

// SetIngressFilter adds heddle's filter, or atomically replaces its program, which is given as a
// file descriptor. It fails if the link has no clsact qdisc.
func (h *Conn) SetIngressFilter(link int32, program int) error {
	return h.do(func(n *netlink.Handle) error { return n.FilterReplace(bpfFilter(link, program)) })
}

// DelIngressFilter removes heddle's filter.
func (h *Conn) DelIngressFilter(link int32) error {
	return IgnoreNotFound(h.do(func(n *netlink.Handle) error { return n.FilterDel(bpfFilter(link, -1)) }))
}

// redirect sends everything that one link receives out through another. It is equivalent to:
//
//	tc qdisc add dev FROM clsact
//	tc filter replace dev FROM ingress pref 1 handle 800::800 u32 match u32 0 0 \
//		action mirred egress redirect dev TO
func (h *Conn) redirect(from, to int32) error {
	err := h.addClsact(from)
	if err == nil || errors.Is(err, unix.EEXIST) {
		err = h.do(func(n *netlink.Handle) error {
			return n.FilterReplace(&netlink.U32{
				FilterAttrs: ingressFilter(from, redirectHandle, redirectPriority),
				Sel:         &nl.TcU32Sel{Flags: nl.TC_U32_TERMINAL}, // no keys: matches everything
				Actions:     []netlink.Action{netlink.NewMirredAction(int(to))},
			})
		})
	}
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EOPNOTSUPP) {
		return datapath.Errorf(datapath.Unsupported,
			"the kernel cannot redirect a tap's traffic: %w; load the modules sch_ingress, cls_u32 and act_mirred", err)
	}
	return err
}

// redirectOf returns the index of the link that a link redirects to, or 0.
func (h *Conn) redirectOf(from int32) (to int32, err error) {
	filters, err := h.listIngress(from)
	for _, f := range filters {
		if u32, ok := f.(*netlink.U32); ok && len(u32.Actions) > 0 {
			if mirred, ok := u32.Actions[0].(*netlink.MirredAction); ok {
				to = int32(mirred.Ifindex)
			}
		}
	}
	return to, err
}
