package datapath

import (
	"net/netip"
	"slices"
	"strings"
)

// WithUnknown returns a VIP like v that keeps the installed backends, and the flows, at the unknown
// addresses. v may be nil.
func (v *VIP) WithUnknown(u Unknown) *VIP {
	if v == nil || len(u) == 0 {
		return v
	}

	next := NewVIP(v.Service, v.Addrs, v.Ports)
	next.Unknown = u
	if next.NoTCP != nil {
		next.NoTCP.Unknown = u
	}
	return next
}

// KeepUnknown returns the VIPs to install: want, plus the installed backends whose fate is unknown.
// Both lists are sorted by service. An installed VIP that needs no change keeps its pointer.
func KeepUnknown(want, installed []*VIP) []*VIP {
	if !slices.ContainsFunc(want, func(v *VIP) bool { return len(v.Unknown) > 0 }) {
		return want
	}

	all := slices.Clone(want)
	for i, v := range want {
		at, found := slices.BinarySearchFunc(installed, v.Service, func(v *VIP, service string) int {
			return strings.Compare(v.Service, service)
		})
		if !found || len(v.Unknown) == 0 {
			continue
		}
		all[i] = v.keepUnknown(installed[at])
		if all[i].Equal(installed[at]) {
			all[i] = installed[at]
		}
	}
	return all
}

func (v *VIP) keepUnknown(installed *VIP) *VIP {
	ports := slices.Clone(v.Ports)
	for i, p := range v.Ports {
		old, _ := installed.PortFor(Frontend{v.Addrs[0], p.Proto, p.Port})
		kept := slices.DeleteFunc(slices.Clone(old.Backends), func(b netip.AddrPort) bool {
			node := v.Unknown.holderOf(b.Addr())
			return node == nil || p.KeepsFlow(b) || !node.serves(len(p.Backends) > 0)
		})
		ports[i].Backends = append(kept, p.Backends...)
		slices.SortFunc(ports[i].Backends, netip.AddrPort.Compare)
	}
	return NewVIP(v.Service, v.Addrs, ports).WithUnknown(v.Unknown)
}

// keepsUnknownFlow reports whether a flow from one of the VIP's ports may continue because its backend is
// unknown.
func (v *VIP) keepsUnknownFlow(p VIPPort, backend netip.AddrPort) bool {
	node := v.Unknown.holderOf(backend.Addr())
	isKnown := func(b netip.AddrPort) bool { return v.Unknown.holderOf(b.Addr()) == nil }
	return node != nil && node.keepsFlows(p.Proto, node.Failing && slices.ContainsFunc(p.Backends, isKnown))
}
