//go:build linux

package doctor

import (
	"cmp"
	"fmt"

	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// unreachable reports whether the peer is unreachable on all ports. Such a peer gets one finding
// instead of one per port.
func (p Peer) unreachable() bool {
	return p.ControlErr != "" && p.GossipTCPErr != "" && p.GossipUDPErr != ""
}

// controlPortErr returns why the peer's control port is unreachable, or "". An indirect path does not
// count unless the peer is NATed.
func (p Peer) controlPortErr() string { return cmp.Or(p.DirectErr, p.ControlErr) }

// isStopped reports whether the peer's host is up, but its daemon is not.
func (p Peer) isStopped() bool { return p.Refuses && p.State != "alive" }

// unreachableFix returns the fix for an unreachable peer, or "". If other nodes reach the peer or its
// host replies to ping, heddle may be running there behind a firewall that blocks this node.
func (p Peer) unreachableFix() string {
	switch {
	case p.isStopped():
		return "systemctl start heddle   # on " + p.Name
	case p.State == "alive" || len(p.PassedSizes) > 0:
		return fmt.Sprintf("heddle doctor   # on %s, to see whether its firewall blocks this node or heddle is stopped",
			p.Name)
	}
	return ""
}

func peers(c Cluster) (out findings) {
	const name = "peers"
	if len(c.Peers) == 0 {
		return finding(name, overlay.Good, "", "there are no other nodes")
	}

	var reachable []string
	for _, p := range c.Peers {
		if !p.unreachable() {
			reachable = append(reachable, p.Name)
		}
	}
	isolated := len(reachable) == 0

	for _, p := range c.Peers {
		switch {
		case len(p.DroppingRoutes) > 0: // peerRoutes reports them
		case p.usesFallback():
			out = append(out, c.fallback(p)...)
		case p.unreachable() && p.Record.NATed():
			out = append(out, natedPeerDown(p)...)
		case p.unreachable():
			out = append(out, c.peerDown(p, isolated)...)
			out.lastIs(problem.NodeUnreachable, problem.Node(p.Name))
		}
	}

	if isolated {
		return out
	}
	return out.orGood(name, "reachable: %s", overlay.Several(reachable))
}

// peerDown returns the finding for a peer that is unreachable on all ports. isolated says that all
// peers are.
func (c Cluster) peerDown(p Peer, isolated bool) findings {
	fix := p.unreachableFix()
	found := fmt.Sprintf("%s is unreachable on all ports (%s, %s): %s",
		p.Name, p.Record.Control, p.Record.Gossip, p.ControlErr)

	// Gossip would have declared the peer dead if no node could reach it.
	othersReachIt := !isolated && (p.State == "alive" || p.State == "suspect")
	if othersReachIt && !p.Refuses {
		found += fmt.Sprintf("; other nodes do not report it down, so check the routes and firewalls between %s and %s",
			c.Self, p.Name)
		fix = doctorOnPeer(p)
	}

	if fix == "" {
		found += "; its host does not reply to ping either: check the host and the network path to it"
		if c.Leader != "" { // removing a node needs a leader
			fix = shell.Command("heddle node rm %s   # if it is permanently gone", p.Name)
		}
	}

	// A node that reaches any other learns new addresses through gossip.
	if isolated {
		found += fmt.Sprintf(
			". If all hosts have new addresses, provide some of them with `heddle node update %s --nodes ADDRESS,...`",
			c.Self)
	}
	return finding("peers", overlay.Problem, fix, "%s", found)
}

// peerPort checks one port on every peer on which some port responds. errOf returns why the port is
// unreachable, or "".
func peerPort(c Cluster, number uint16, proto, use string, errOf func(Peer) string) (out findings) {
	name := fmt.Sprintf("port %d/%s", number, proto)
	var reachable []string
	for _, p := range c.Peers {
		if p.unreachable() || (p.usesFallback() && p.allPortsBlocked()) {
			continue
		}
		if cause := errOf(p); cause != "" {
			out.add(name, overlay.Problem, doctorOnPeer(p), "cannot reach %s (%s): %s", p.Name, use, cause)
		} else {
			reachable = append(reachable, p.Name)
		}
	}

	if len(reachable) == 0 {
		return out
	}
	return out.orGood(name, "%s: reachable on %s", use, overlay.Several(reachable))
}

// doctorOnPeer returns the fix for traffic that a peer drops. Only that host can identify the
// firewall chain.
func doctorOnPeer(p Peer) string {
	return fmt.Sprintf("heddle doctor   # on %s, to find the rule that blocks it; if it finds none, a firewall between the hosts does", p.Name)
}

func controlPort(c Cluster) findings {
	return peerPort(c, c.Ports.Control, "tcp", "control port", Peer.controlPortErr)
}

func gossipTCP(c Cluster) findings {
	return peerPort(c, c.Ports.Gossip, "tcp", "gossip over TCP", func(p Peer) string { return p.GossipTCPErr })
}

func gossipUDP(c Cluster) findings {
	return peerPort(c, c.Ports.Gossip, "udp", "gossip over UDP", func(p Peer) string { return p.GossipUDPErr })
}
