//go:build linux

package doctor

import (
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/terms"
)

// highLoss is the probe loss from which a path gets a warning.
const highLoss = 0.25

// paths describes each path other than the direct one to a peer's advertise address. A relayed path
// is normal behind NAT, so it is not a problem.
func paths(c Cluster) (out findings) {
	for _, peer := range c.Paths {
		if peer.Path.Kind == "" || c.hasFallbackTo(peer.Name) { // peers reports the latter
			continue
		}

		found := fmt.Sprintf("%s: %s", peer.Name, terms.PathOf(peer.Path))
		if peer.Path.Loss < highLoss {
			out.add("paths", overlay.Good, "", "%s", found)
		} else {
			out.add("paths", overlay.Warning,
				"heddle doctor   # on "+peer.Name+", to see whether its other paths lose packets too", "%s", found)
		}
	}
	return out
}

// isIndirect reports whether some traffic cannot use the peer's address.
func (p Peer) isIndirect() bool { return p.Path.Kind == overlay.PathRelayed || p.Path.EncryptedOnly }

// isDiverted reports whether only WireGuard has left the peer's address. The check of its port reports that.
func (p Peer) isDiverted() bool { return p.Path.Reason == pair.ReasonDiverted }

// usesFallback reports whether the peer responds on an indirect path, although the two nodes should
// have a direct one.
func (p Peer) usesFallback() bool {
	switch {
	case p.ControlErr != "" || !p.isIndirect():
		return false
	case p.allPortsBlocked() || p.Path.Reason == pair.ReasonFamily:
		return true
	case p.EitherNATed:
		return false
	}
	return p.Path.Kind == overlay.PathRelayed && !p.isDiverted() || len(p.brokenNetworks()) > 0
}

// brokenNetworks returns the names of the shared networks that the path does not carry.
func (p Peer) brokenNetworks() (names []string) {
	for _, n := range p.Networks {
		if p.Path.EncryptedOnly && !n.Encrypted {
			names = append(names, n.Name)
		}
	}
	return names
}

// allPortsBlocked reports whether no port responds at the address of a peer with an indirect path.
// The pair then gets one finding instead of one per port.
func (p Peer) allPortsBlocked() bool {
	udpFails := p.GossipUDPErr != "" || p.EitherNATed // across NAT, that probe takes the indirect path
	return p.DirectErr != "" && p.GossipTCPErr != "" && udpFails
}

func (c Cluster) hasFallbackTo(name string) bool {
	return slices.ContainsFunc(c.Peers, func(p Peer) bool { return p.Name == name && p.usesFallback() })
}

// fallback returns the finding for a peer that usesFallback.
func (c Cluster) fallback(p Peer) findings {
	found := DescribeFallback(c.Self, p.Name, p.Path)
	bothManagers := slices.Contains(c.Managers, c.Self) && slices.Contains(c.Managers, p.Name)
	if bothManagers && p.DirectErr != "" {
		found += "; both are managers, and Raft does not use relays"
	}

	broken, fix := p.brokenNetworks(), FallbackFix(p.Name, p.Path)
	if len(broken) == 0 {
		out := finding("peers", overlay.Warning, fix, "%s", found)
		out.lastIs(problem.PathImpaired, problem.Node(p.Name))
		return out
	}
	return finding("peers", overlay.Problem, fix, "%s; %s", found, DescribeUnencrypted(broken...))
}

// DescribeFallback describes a pair of nodes that has an indirect path.
func DescribeFallback(self, peer string, path overlay.PeerPath) string {
	if path.Kind == overlay.PathDirect {
		return fmt.Sprintf("the path between %s and %s does not carry VXLAN: %s", self, peer, terms.PathOf(path))
	}
	return fmt.Sprintf("no direct path between %s and %s: %s", self, peer, terms.PathOf(path))
}

// DescribeUnencrypted names the unencrypted networks that an indirect path breaks, and the remedy.
func DescribeUnencrypted(networks ...string) string {
	return fmt.Sprintf("unencrypted networks (%s) do not work between them: repair the path, or move the workloads to a network created with --encrypted",
		overlay.Several(networks))
}

// FallbackFix returns the fix for an indirect path to a peer.
func FallbackFix(peer string, path overlay.PeerPath) string {
	if path.Reason == pair.ReasonFamily {
		return fmt.Sprintf("ip addr add ADDRESS dev INTERFACE   # here or on %s, so that both have IPv4 or both have IPv6", peer)
	}
	return fmt.Sprintf("heddle doctor   # on %s, to find a rule that blocks the direct path; if there is none, check the routes and firewalls in between", peer)
}
