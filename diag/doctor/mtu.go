//go:build linux

package doctor

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// minLinkMTU is the smallest supported MTU of a data-path interface.
const minLinkMTU = 1280

// SharedNetwork is an overlay network in which this node and a peer participate.
type SharedNetwork struct {
	Name        string
	MinMTU      int  // the smallest underlay MTU that avoids fragmentation
	HasFixedMTU bool // its MTU was set explicitly
	Encrypted   bool
}

// sharedNetworks returns the overlays that this node shares with a peer, sorted by name.
func (m *Membership) sharedNetworks(peer overlay.NodeID, peerAddr netip.Addr) (shared []SharedNetwork) {
	self := m.self().ID
	for id, leases := range m.ClusterState.Leases {
		_, here := leases[self]
		_, there := leases[peer]
		n := m.ClusterState.Networks.At(id)
		if !here || !there || n.Driver != overlay.DriverOverlay {
			continue
		}

		shared = append(shared, SharedNetwork{
			Name:        n.Name,
			MinMTU:      plan.MinUnderlayMTU(n.NetworkSpec, peerAddr),
			HasFixedMTU: n.MTU() != 0,
			Encrypted:   n.Encrypted,
		})
	}

	slices.SortFunc(shared, func(a, b SharedNetwork) int { return strings.Compare(a.Name, b.Name) })
	return shared
}

func pathMTUs(c Cluster) (out findings) {
	const name = "path MTU"
	var fullSize []string
	for _, p := range c.Peers {
		addrUnused := p.Path.EncryptedOnly && p.Path.Addr.Addr() != p.Record.DataPath()
		if p.unreachable() || p.LinkMTU == 0 || addrUnused {
			continue
		}

		switch {
		case slices.Contains(p.PassedSizes, p.LinkMTU):
			fullSize = append(fullSize, p.Name)
			out = append(out, c.smallLinks(name, p)...)
		case p.PathMTU > 0:
			out = append(out, c.smallPath(name, p)...)
		case p.MTUProbeErr != "":
			out.add(name, overlay.Warning, "", "to %s: %s", p.Name, p.MTUProbeErr)
		case len(p.PassedSizes) == 0:
			out.add(name, overlay.Warning, doctorOnPeer(p),
				"%s (%s) does not reply to ping, so the path MTU is unknown", p.Name, p.Record.DataPath())
		default:
			largest := slices.Max(p.PassedSizes)
			out.add(name, overlay.Problem, c.lowerMTU(p, largest),
				"packets of %d bytes reach %s and return, but packets of %d bytes, which both interfaces allow, do not: large packets are dropped",
				largest, p.Name, p.LinkMTU)
		}
	}

	if len(fullSize) == 0 {
		return out
	}
	return out.orGood(name, "full-size packets reach %s", overlay.Several(fullSize))
}

// lowerMTU returns the fix that makes both hosts fragment what does not fit the path between them.
func (c Cluster) lowerMTU(p Peer, mtu int) string {
	return shell.Command("ip link set %s mtu %d   # here, and on %s for its interface; or raise the MTU of the network in between",
		c.Link.Name, mtu, p.Name)
}

// smallPath describes a path whose MTU the daemon has found to be smaller than the interfaces'.
func (c Cluster) smallPath(name string, p Peer) (out findings) {
	for _, n := range p.Networks {
		if n.MinMTU <= p.PathMTU {
			continue
		}
		if n.HasFixedMTU {
			out.add(name, overlay.Problem, c.lowerMTU(p, p.PathMTU),
				"the path MTU to %s is %d, but the mtu option of network %s needs %d: large packets are dropped or fragmented",
				p.Name, p.PathMTU, n.Name, n.MinMTU)
		} else {
			out.add(name, overlay.Warning, "",
				"the path MTU to %s is %d, but network %s needs %d: TCP uses smaller segments, and the largest packets of other protocols may be dropped",
				p.Name, p.PathMTU, n.Name, n.MinMTU)
		}
	}
	return out.orGood(name, "the path MTU to %s is %d, and overlay networks adapt to it", p.Name, p.PathMTU)
}

// smallLinks reports the networks whose largest packets exceed the MTU of either node's interface.
// Linux fragments them, except for VXLAN over IPv6.
func (c Cluster) smallLinks(name string, p Peer) (out findings) {
	for _, n := range p.Networks {
		if n.MinMTU <= p.LinkMTU {
			continue
		}
		if n.Encrypted || !c.Link.Addr.Is6() {
			out.add(name, overlay.Good, "",
				"the MTU to %s is %d, and network %s needs %d: its largest packets are fragmented",
				p.Name, p.LinkMTU, n.Name, n.MinMTU)
		} else {
			out.add(name, overlay.Warning, "",
				"the MTU to %s is %d, but network %s needs %d, and VXLAN over IPv6 cannot be fragmented: large UDP packets may be dropped; an encrypted network does not have this limit",
				p.Name, p.LinkMTU, n.Name, n.MinMTU)
		}
	}
	return out
}

func linkMTUs(c Cluster) (out findings) {
	const name = "link MTU"
	const tooSmall = "the MTU is %d on %s, but networks need %d: their largest packets are fragmented or dropped"
	if c.Link.MTU == 0 {
		return nil
	}

	if c.Link.MTU < minLinkMTU {
		out.add(name, overlay.Problem, shell.Command("ip link set %s mtu 1500", c.Link.Name),
			tooSmall, c.Link.MTU, c.Link.Name, minLinkMTU)
	}

	for _, p := range c.Peers {
		peerMTU := p.Record.InterfaceMTU()
		if peerMTU == 0 || peerMTU == c.Link.MTU {
			continue
		}
		if peerMTU < minLinkMTU {
			out.add(name, overlay.Problem, "ip link set INTERFACE mtu 1500   # on "+p.Name,
				tooSmall, peerMTU, p.Name, minLinkMTU)
		} else {
			out.add(name, overlay.Good, "", "%d here and %d on %s: networks that span both nodes use the smaller MTU",
				c.Link.MTU, peerMTU, p.Name)
		}
	}
	return out.orGood(name, "%d here and on all other nodes", c.Link.MTU)
}
