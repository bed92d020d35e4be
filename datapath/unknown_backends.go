package datapath

import (
	"net/netip"
	"slices"
	"strings"
)

// AddrRange is an inclusive range of addresses of one family.
type AddrRange struct{ First, Last netip.Addr }

// Unknown lists the addresses of nodes whose endpoints have not been fetched yet. That a backend
// with such an address is not listed is no evidence of its removal (decision 67).
type Unknown []AddrRange

// Has reports whether a is unknown.
func (u Unknown) Has(a netip.Addr) bool {
	return slices.ContainsFunc(u, func(r AddrRange) bool {
		return r.First.Compare(a) <= 0 && a.Compare(r.Last) <= 0
	})
}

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
			return !v.Unknown.Has(b.Addr()) || p.KeepsFlow(b)
		})
		ports[i].Backends = append(kept, p.Backends...)
		slices.SortFunc(ports[i].Backends, netip.AddrPort.Compare)
	}
	return NewVIP(v.Service, v.Addrs, ports).WithUnknown(v.Unknown)
}
