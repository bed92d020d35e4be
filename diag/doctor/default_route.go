//go:build linux

package doctor

import (
	"errors"
	"net/netip"
	"slices"
	"syscall"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/overlay"
)

// The addresses of a root name server stand for the Internet, which a BGP speaker reaches without a default
// route. They are only looked up in the routing table.
var (
	Internet4 = netip.MustParseAddr("198.41.0.4")
	internet6 = netip.MustParseAddr("2001:503:ba3e::2:30")
)

// LacksRoute reports whether the kernel says that a namespace has no route to an address.
func LacksRoute(k *kernel.Kernel, ns datapath.NS, to netip.Addr) bool {
	_, err := hostinfo.Tracer{Host: k.Host}.LookupRoute(ns, to)
	return errors.Is(err, syscall.ENETUNREACH)
}

// DefaultRouteCommand returns the command that adds a default route in the family of an address.
func DefaultRouteCommand(to netip.Addr) string {
	if to.Is6() {
		return "ip -6 route add default via GATEWAY"
	}
	return "ip route add default via GATEWAY"
}

// withoutExit returns the networks whose local workloads depend on a default route that the host lacks.
// One for IPv6 is enough, unless the node has an IPv4 data path.
func (wr workloadReader) withoutExit(dataPath netip.Addr) (networks []string) {
	for _, e := range wr.endpoints {
		z := wr.zones[e.NetworkID]
		usesUplink := z != nil && !z.Internal && (z.Driver == overlay.DriverOverlay || z.Driver == overlay.DriverBridge)
		if usesUplink && !e.Host && e.State == overlay.EndpointReady {
			networks = append(networks, z.Name)
		}
	}

	lacks := func(to netip.Addr) bool { return LacksRoute(wr.kernel, datapath.NS{}, to) }
	if len(networks) == 0 || !lacks(Internet4) || !dataPath.Is4() && !hostinfo.LacksIPv6() && !lacks(internet6) {
		return nil
	}
	slices.Sort(networks)
	return slices.Compact(networks)
}

// defaultRoute reports a host without a way out. That is only a note, because its site may be isolated. Connections
// that fail because of it are in the list of problems.
func defaultRoute(w Workloads) findings {
	if len(w.WithoutExit) == 0 {
		return nil
	}
	return finding("default route", overlay.Good, "",
		notePrefix+"this host has no default route, so the workloads of network %s reach only the outside addresses to which it has other routes",
		overlay.Several(w.WithoutExit))
}
