package rtnl

import "github.com/vishvananda/netlink"

// EgressFilter returns the ID of the eBPF program in heddle's egress filter on a link, or 0.
func (h *Conn) EgressFilter(link int32) (program uint32, err error) {
	filters, err := list(h, func(n *netlink.Handle) ([]netlink.Filter, error) {
		return n.FilterList(device(link), netlink.HANDLE_MIN_EGRESS)
	})
	for _, f := range filters {
		if bpf, ok := f.(*netlink.BpfFilter); ok && bpf.Priority == filterPriority && bpf.Handle == filterHandle {
			program = uint32(bpf.Id)
		}
	}
	return program, err
}

func egressFilter(link int32, program int) *netlink.BpfFilter {
	f := bpfFilter(link, program)
	f.Parent = netlink.HANDLE_MIN_EGRESS
	return f
}

// SetEgressFilter is like SetIngressFilter, for egress.
func (h *Conn) SetEgressFilter(link int32, program int) error {
	return h.do(func(n *netlink.Handle) error { return n.FilterReplace(egressFilter(link, program)) })
}

// DelEgressFilter removes heddle's egress filter.
func (h *Conn) DelEgressFilter(link int32) error {
	return IgnoreNotFound(h.do(func(n *netlink.Handle) error { return n.FilterDel(egressFilter(link, -1)) }))
}
