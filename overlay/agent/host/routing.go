//go:build linux

package host

import (
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/overlay/agent/observer"
	"github.com/heddle-net/heddle/overlay/observed"
)

func (w Workloads) WatchRouting(ns datapath.NS, changed func()) observer.Namespace {
	return routingWatch{w.Kernel.WatchRouting(ns, changed)}
}

func (w Workloads) ForeignRoutes(ns datapath.NS) ([]datapath.Route, error) {
	return w.Kernel.ForeignRoutes(ns)
}

// routingWatch implements observer.Namespace.
type routingWatch struct{ *kernel.RoutingWatch }

func (w routingWatch) Keep(hop observed.Hop) error { return w.RoutingWatch.Keep(kernel.Hop(hop)) }

func (w routingWatch) Read() (observed.Kernel, error) {
	r, err := w.RoutingWatch.Read()
	if err != nil {
		return observed.Kernel{}, err
	}

	k := observed.Kernel{Known: true, Defaults: observedHops(r.Defaults), Replies: map[netip.Addr][]observed.Hop{}}
	for _, i := range r.Interfaces {
		k.Interfaces = append(k.Interfaces, observed.Interface(i))
	}
	for ip, hops := range r.Replies {
		k.Replies[ip] = observedHops(hops)
	}
	return k, nil
}

func observedHops(hops []kernel.Hop) (all []observed.Hop) {
	for _, hop := range hops {
		all = append(all, observed.Hop(hop))
	}
	return all
}
