package kernel

import "github.com/heddle-net/heddle/datapath"

// tolerateDisabledIPv6 reports the desired IPv6 addresses and routes of a link as present while its
// workload has IPv6 disabled there. They are neither drift nor an error, and the first read after
// the workload enables IPv6 restores them.
func (r *reader) tolerateDisabledIPv6(want *datapath.Config) {
	for _, addr := range want.Addresses {
		_, exists := r.state.Addresses[addr.Key()]
		if !exists && addr.Prefix.Addr().Is6() && r.hasDisabledIPv6(addr.At()) {
			r.state.Addresses[addr.Key()] = addr
		}
	}

	for _, route := range want.Routes {
		_, exists := r.state.Routes[route.Key()]
		if exists || route.WithLink {
			continue
		}
		if route.Prefix.Addr().Is6() && r.hasDisabledIPv6(route.At()) {
			r.state.Routes[route.Key()] = route
		}
	}
}

func (r *reader) hasDisabledIPv6(link datapath.LinkKey) bool {
	n, err := r.k.openNamespace(link.NS)
	return err == nil && n.HasDisabledIPv6(link.Name)
}
