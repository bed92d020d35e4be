package nft

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
)

// IsConnected reports whether a workload's namespace has a connected UDP socket.
type IsConnected func(ns datapath.NS, local, peer netip.AddrPort) bool

// SetPublishedPorts is like SetTable, and then deletes the conntrack entries that no longer match the
// published ports. Listing flows takes milliseconds, so that is skipped if ports were only added.
func (c *Conn) SetPublishedPorts(want datapath.PublishedPorts, isConnected IsConnected) error {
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
		if err := c.deleteStale(published, cmp.Or(prev, &datapath.PublishedPorts{}), isConnected); err != nil {
			return err
		}
	}
	c.flowsMatch = &published
	return nil
}

// deleteStale deletes the flows that a change of the published ports has made stale, and the displaced ones
// together with those that hold their ports. A datagram between two deletions can displace a flow again.
func (c *Conn) deleteStale(published datapath.PublishedPorts, prev *datapath.PublishedPorts, isConnected IsConnected) error {
	const maxPasses = 6
	type call struct{ peer, port netip.AddrPort }

	severed := c.severedIn(published.NS)
	defer severed.handOver()

	var displaced map[call]bool // as of the previous pass
	for range maxPasses {
		found, hasFreedPorts := map[call]bool{}, false
		err := conntrack.Delete(c.Conn, published.NS, func(f conntrack.Flow) bool {
			if f.Frontend.Proto != "udp" {
				return (isStale(f, published) || isNoLongerForwarded(f, published.Ingress, prev.Ingress)) && !severed.takes(f)
			}

			ends := call{peer: f.Source, port: f.Dest()}
			if isDisplaced(f, published) && !isDisplaced(f, *prev) {
				ends = call{peer: f.Dest(), port: wantedSource(f)}
				found[ends] = !displaced[ends]
			}
			mustGo := displaced[ends] || isStale(f, published) || lacksSNAT(f, published, isConnected)
			hasFreedPorts = hasFreedPorts || mustGo
			return mustGo
		})
		if err != nil || len(found) == 0 && !hasFreedPorts {
			return err
		}
		displaced = found
	}
	return nil
}

// isNoLongerForwarded reports whether a TCP client has reached a local backend through another node's port that
// has been removed. That node may have no way left to tell the backend.
func isNoLongerForwarded(f conntrack.Flow, now, before datapath.IngressNodes) bool {
	zone := f.Zone()
	return f.Frontend.Proto == "tcp" && zone != 0 && before.Forwards(zone, f.Backend) && !now.Forwards(zone, f.Backend)
}

// lacksSNAT reports whether a UDP flow began before its local backend's default route moved, so that the
// replies leave through another network. A connected socket stays on its route (decision 101), and would
// not accept another source. A flow that has a SNAT works on either route.
func lacksSNAT(f conntrack.Flow, published datapath.PublishedPorts, isConnected IsConnected) bool {
	if f.ReplyDest.Addr() != f.Source.Addr() || datapath.AnyContains(published.BackendPrefixes, f.Source.Addr()) {
		return false
	}
	return slices.ContainsFunc(published.Workloads.Sources, func(s datapath.SNAT) bool {
		return s.Backend == f.Backend.Addr() && !isConnected(s.NS, f.Backend, f.ReplyDest)
	})
}

// isDisplaced reports whether the only backend of a UDP port has sent from that port, but NAT has chosen
// another. That happens if the peer's flow to an earlier backend, or to none, still held the port.
func isDisplaced(f conntrack.Flow, published datapath.PublishedPorts) bool {
	if f.IsDNAT() || f.ReplyDest == wantedSource(f) || published.IsReserved("udp", wantedSource(f)) {
		return false
	}
	backends := published.BackendsFor("udp", wantedSource(f))
	return len(backends) == 1 && !backends[0].Draining && backends[0].At.Addr() == f.Source.Addr()
}

// wantedSource returns the source that SNAT gives an outbound flow if its port is free.
func wantedSource(f conntrack.Flow) netip.AddrPort {
	return netip.AddrPortFrom(f.ReplyDest.Addr(), f.Source.Port())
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
