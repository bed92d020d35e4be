package nft

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
)

// SetPublishedPorts is like SetTable, and then deletes the conntrack entries that no longer match the
// published ports. Listing flows takes milliseconds, so that is skipped if ports were only added.
func (c *Conn) SetPublishedPorts(want datapath.PublishedPorts) error {
	published, err := c.activateKept(want)
	if err != nil {
		return err
	}

	prev := c.flowsMatch
	c.flowsMatch = nil
	changed, err := c.SetTable(published)
	if err != nil {
		return err
	}
	c.written[want.Kind()] = want

	// Flows can be stale although no rule has changed, as when a draining backend is removed.
	neverHadPorts := prev == nil && datapath.IsEmpty(published)
	if !changed && neverHadPorts {
		return nil
	}
	if prev == nil || !published.OnlyAdds(*prev) {
		stale := func(f conntrack.Flow) bool { return isStale(f, published) }
		if err := conntrack.Delete(c.Conn, published.NS, stale); err != nil {
			return err
		}
	}
	c.flowsMatch = &published
	return nil
}

// isStale reports whether a flow's conntrack entry must be deleted: either its backend is no longer
// the target of a port forward, or it is a UDP flow from before the port was published. The next
// packet starts a new flow. For TCP, that gets the client a reset instead of a timeout.
func isStale(flow conntrack.Flow, published datapath.PublishedPorts) bool {
	isBackendAddr := func(a netip.Addr) bool {
		return slices.ContainsFunc(published.BackendPrefixes, func(p netip.Prefix) bool { return p.Contains(a) })
	}
	to := netip.AddrPortFrom(flow.Frontend.Addr, flow.Frontend.Port)
	backends := published.BackendsFor(flow.Frontend.Proto, to)

	switch {
	case isBackendAddr(flow.Backend.Addr()) && !isBackendAddr(to.Addr()): // translated
		return !slices.ContainsFunc(backends, func(b datapath.Backend) bool {
			return b.At == flow.Backend
		})
	case flow.Backend == to && flow.ReplyDest == flow.Source: // not translated
		return flow.Frontend.Proto == "udp" && !published.IsReserved(flow.Frontend.Proto, to) &&
			slices.ContainsFunc(backends, func(b datapath.Backend) bool {
				return !b.Draining && b.At.Addr().Is4() == to.Addr().Is4()
			})
	}
	return false
}
