package kernel

import "github.com/heddle-net/heddle/datapath"

// tolerateDisabledIPv6 reports the desired IPv6 addresses and routes of a link as present while its
// workload has IPv6 disabled there. They are neither drift nor an error, and the first read after
// the workload enables IPv6 restores them.
func (r *reader) tolerateDisabledIPv6(want *datapath.Config) {
	disabled := func(at datapath.LinkKey) bool {
		h, err := r.k.openNamespace(at.NS)
		return err == nil && h.HasDisabledIPv6(at.Name)
	}

	for _, a := range want.Addresses {
		if _, exists := r.state.Addresses[a.Key()]; !exists && a.Prefix.Addr().Is6() && disabled(a.At()) {
			r.state.Addresses[a.Key()] = a
		}
	}

	for _, route := range want.Routes {
		_, exists := r.state.Routes[route.Key()]
		if !exists && !route.WithLink && route.Prefix.Addr().Is6() && disabled(route.At()) {
			r.state.Routes[route.Key()] = route
		}
	}
}
