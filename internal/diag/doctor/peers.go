//go:build linux

package doctor

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// unreachable reports whether the peer is unreachable on all ports. Such a peer gets one finding
// instead of one per port.
func (p Peer) unreachable() bool { return p.Control != "" && p.Gossip != "" && p.Packets != "" }

const startDaemon = "systemctl start heddle   # on "

// revive returns the fix for an unreachable peer, or "". If other nodes reach the peer or its host
// replies to ping, heddle may be running there behind a firewall that blocks this node.
func (p Peer) revive() string {
	switch refused := strings.HasSuffix(p.Control, "refused"); {
	case refused && p.State != "alive":
		return startDaemon + p.Name
	case refused || p.State == "alive" || len(p.PassedSizes) > 0:
		return fmt.Sprintf("heddle doctor   # on %s, to see whether its firewall blocks this node or heddle is stopped", p.Name)
	}
	return ""
}

func peers(c Cluster) (out findings) {
	var reachable []string
	// A node that reaches any other learns new addresses through gossip.
	isolated := !slices.ContainsFunc(c.Peers, func(p Peer) bool { return !p.unreachable() })
	for _, p := range c.Peers {
		if !p.unreachable() {
			reachable = append(reachable, p.Name)
			continue
		}
		if len(p.DroppingRoutes) > 0 { // peerRoutes reports the cause
			continue
		}
		if p.Record.NATed() {
			out = append(out, natedPeerDown(p)...)
			continue
		}
		fix := p.revive()
		found := fmt.Sprintf("%s is unreachable on all ports (%s, %s): %s", p.Name,
			p.Record.Control, p.Record.Gossip, p.Control)
		// Gossip would have declared the peer dead if no node could reach it.
		if !isolated && (p.State == "alive" || p.State == "suspect") && !strings.HasSuffix(p.Control, "refused") {
			found += fmt.Sprintf("; other nodes do not report it down, so check the routes and firewalls between %s and %s", c.Self, p.Name)
			fix = doctorOnPeer(p)
		}
		if fix == "" {
			found += "; its host does not reply to ping either: check the host and the network path to it"
			if c.Leader != "" { // removing a node needs a leader
				fix = fmt.Sprintf("heddle node rm %s   # if it is permanently gone", p.Name)
			}
		}
		if isolated {
			found += fmt.Sprintf(". If all hosts have new addresses, provide some of them with `heddle node update %s --nodes ADDRESS,...`", c.Self)
		}
		out.add("peers", overlay.Problem, fix, "%s", found)
	}
	if len(c.Peers) == 0 {
		return finding("peers", overlay.Good, "", "there are no other nodes")
	}
	if len(out) == 0 && len(reachable) == 0 {
		return nil
	}
	return out.orGood("peers", "reachable: %s", overlay.Several(reachable))
}

// port checks one port on every peer that is not completely unreachable. err returns why the port
// is unreachable, or "".
func port(c Cluster, own uint16, proto, use string, err func(Peer) string) (out findings) {
	name := fmt.Sprintf("port %d/%s", own, proto)
	var reachable []string
	for _, p := range c.Peers {
		switch e := err(p); {
		case p.unreachable():
		case e == "":
			reachable = append(reachable, p.Name)
		default:
			out.add(name, overlay.Problem, doctorOnPeer(p), "cannot reach %s (%s): %s", p.Name, use, e)
		}
	}
	if len(out) == 0 && len(reachable) == 0 {
		return nil
	}
	return out.orGood(name, "%s: reachable on %s", use, overlay.Several(reachable))
}

// doctorOnPeer returns the fix for traffic that a peer drops. Only that host can identify the
// firewall chain.
func doctorOnPeer(p Peer) string {
	return fmt.Sprintf("heddle doctor   # on %s, to find the rule that blocks it", p.Name)
}

func controlPort(c Cluster) findings {
	return port(c, c.Ports.Control, "tcp", "control port", func(p Peer) string {
		return p.Control
	})
}

func gossipPort(c Cluster) findings {
	return port(c, c.Ports.Gossip, "tcp", "gossip over TCP", func(p Peer) string {
		return p.Gossip
	})
}

func gossipPackets(c Cluster) findings {
	return port(c, c.Ports.Gossip, "udp", "gossip over UDP", func(p Peer) string {
		return p.Packets
	})
}

// Peer is the result of probing another node. Its error strings are "" on success.
type Peer struct {
	Name   string
	Record overlay.NodeRecord
	// State is the peer's state in gossip: "alive", "suspect", "dead" or "unknown". Other nodes may
	// reach a peer that this one cannot.
	State          string
	DroppingRoutes []DroppingRoute // local routes that drop traffic to the peer
	Control        string
	Gossip         string        // error from the gossip port over TCP
	Packets        string        // error from the gossip port over UDP
	Ahead          time.Duration // how far its clock is ahead; valid if Control is ""
	Full           int           // the expected path MTU
	PassedSizes    []int         // the packet sizes that got a reply, sorted
	MTUProbeErr    string
	PathMTU        int             // as measured by the daemon; 0 unless it is smaller than Full
	Networks       []SharedNetwork // the overlays in which both nodes participate
	Way            ReturnPath
	Frames         *Frames // in an unencrypted network; nil if not probed
	Encrypted      *Frames // likewise, in an encrypted network
}

const (
	// maxPeers limits how many nodes of a large cluster are probed.
	maxPeers        = 64
	peerConcurrency = 16              // peers probed concurrently
	peerTimeout     = 2 * time.Second // for each probe of a peer
)

// peers returns the nodes to probe, sorted by name. If there are too many, it prefers those that
// share a network with local workloads, then managers.
func (m *Membership) peers(eps []overlay.Endpoint) []overlay.NodeID {
	f, rank := m.ClusterState, map[overlay.NodeID]int{}
	for _, e := range eps {
		for id := range f.Leases[e.NetworkID] {
			rank[id] = -2
		}
	}
	for _, n := range f.Managers() {
		rank[n.ID]--
	}
	all := slices.SortedFunc(maps.Keys(f.Nodes), func(a, b overlay.NodeID) int {
		return cmp.Or(rank[a]-rank[b], strings.Compare(f.Nodes[a].Name, f.Nodes[b].Name))
	})
	self := m.Credentials.Identity().Node
	all = slices.DeleteFunc(all, func(id overlay.NodeID) bool {
		return id == self || f.Removed(id)
	})
	all = all[:min(len(all), maxPeers)]
	slices.SortFunc(all, func(a, b overlay.NodeID) int {
		return strings.Compare(f.Nodes[a].Name, f.Nodes[b].Name)
	})
	return all
}

// readPeer runs all probes of one node concurrently.
func (m *Membership) readPeer(
	ctx context.Context, x kernelReader, id overlay.NodeID, link Link, eps []overlay.Endpoint,
) Peer {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	g, row := m.Gossip, m.ClusterState.Nodes[id]
	p := Peer{Name: row.Name}
	var known bool
	if p.Record, known = g.Record(id); !known {
		p.Record = overlay.NodeRecord{Control: row.Control, Gossip: row.Gossip}
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		greeting, err := m.DialNATed.Greet(ctx, m.Credentials, id, p.Record.Control)
		p.Control, p.Ahead = reason(err), greeting.Ahead
	})
	wg.Go(func() {
		if row.NATed() { // the same relay sessions carry both kinds of stream
			return
		}
		var d net.Dialer
		c, err := d.DialContext(ctx, "tcp", p.Record.Gossip.String())
		if p.Gossip = reason(err); err == nil {
			c.Close()
		}
	})
	wg.Go(func() { p.Packets = reason(g.Echo(ctx, id)) })
	if at := p.Record.DataPath(); at.IsValid() && link.Err == "" {
		p.Way = x.returnPath(row.Name, at, link.Name)
		p.Full = min(link.MTU, cmp.Or(p.Record.InterfaceMTU(), link.MTU))
		p.PathMTU, p.Networks = g.PathMTUs()[id], m.sharedNetworks(id, at)
		wg.Go(func() {
			var err error
			if p.PassedSizes, err = x.kernel.ProbeMTU(ctx, at, sizes(p.Full)); err != nil {
				p.MTUProbeErr = err.Error()
			}
		})
	}
	wg.Go(func() { p.Frames = m.probeDataPath(ctx, x, row, eps, false) })
	wg.Go(func() { p.Encrypted = m.probeDataPath(ctx, x, row, eps, true) })
	wg.Wait()
	if row.NATed() {
		p.Gossip = p.Control
	}
	return p
}
