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

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// gone says whether a node answers nowhere: then there is one thing to say of it.
func (p Peer) gone() bool { return p.Control != "" && p.Gossip != "" && p.Packets != "" }

const startIt = "systemctl start heddle   # on "

// revive is what brings back a node that does not answer. Where others reach it, or its host
// answers, heddle may well run there, behind rules that drop what this node sends.
func (p Peer) revive() string {
	switch refused := strings.HasSuffix(p.Control, "refused"); {
	case refused && p.State != "alive":
		return startIt + p.Name
	case refused || p.State == "alive" || len(p.Passed) > 0:
		return fmt.Sprintf("heddle doctor   # on %s, which names what drops it there, or says that heddle does not run", p.Name)
	}
	return ""
}

func peers(c Cluster) (out findings) {
	var there []string
	// A node that reaches any other learns new addresses through gossip.
	isolated := !slices.ContainsFunc(c.Peers, func(p Peer) bool { return !p.gone() })
	for _, p := range c.Peers {
		if !p.gone() {
			there = append(there, p.Name)
			continue
		}
		if len(p.DroppingRoutes) > 0 { // that is said of the route
			continue
		}
		mend := p.revive()
		found := fmt.Sprintf("%s answers at none of its ports (%s, %s): %s", p.Name,
			p.Record.Control, p.Record.Gossip, p.Control)
		if mend == "" {
			found += "; its host does not answer either: look at it, and at the way there"
			if c.Leader != "" { // else nothing can be removed
				mend = fmt.Sprintf("heddle node rm %s   # if it is gone for good", p.Name)
			}
		}
		if isolated {
			found += fmt.Sprintf(". If all hosts have new addresses, name some of them with `heddle node update %s --nodes ADDRESS,...`", c.Self)
		}
		out.add("peers", overlay.Problem, mend, "%s", found)
	}
	if len(c.Peers) == 0 {
		return finding("peers", overlay.Good, "", "there are no other nodes")
	}
	if len(out) == 0 && len(there) == 0 {
		return nil
	}
	return out.orGood("peers", "%s answer", overlay.Several(there))
}

// port judges one of the peers' ports, at all that answer somewhere. err is why it does not answer.
func port(c Cluster, own uint16, proto, use string, err func(Peer) string) (out findings) {
	name := fmt.Sprintf("port %d/%s", own, proto)
	var there []string
	for _, p := range c.Peers {
		switch e := err(p); {
		case p.gone():
		case e == "":
			there = append(there, p.Name)
		default:
			out.add(name, overlay.Problem, open(p), "%s does not answer to %s: %s", p.Name, use, e)
		}
	}
	if len(out) == 0 && len(there) == 0 {
		return nil
	}
	return out.orGood(name, "%s: %s", use, overlay.Several(there))
}

// open is what finds out what keeps packets out at a peer: which chain does, only that host can
// tell.
func open(p Peer) string {
	return fmt.Sprintf("heddle doctor   # on %s, which names what drops it there", p.Name)
}

func controlPort(c Cluster) findings {
	return port(c, c.Ports.Control, "tcp", "the control port", func(p Peer) string {
		return p.Control
	})
}

func gossipPort(c Cluster) findings {
	return port(c, c.Ports.Gossip, "tcp", "gossip's streams", func(p Peer) string {
		return p.Gossip
	})
}

func gossipPackets(c Cluster) findings {
	return port(c, c.Ports.Gossip, "udp", "gossip's packets", func(p Peer) string {
		return p.Packets
	})
}

// Peer is another node, as it answers.
type Peer struct {
	Name   string
	Record overlay.NodeRecord
	// as membership sees it: others may reach it; "alive", "suspect", "dead" or "unknown"
	State          string
	DroppingRoutes []DroppingRoute // routes of this host that drop what is for it
	Control        string
	Gossip         string        // by TCP
	Packets        string        // to gossip, by UDP
	Ahead          time.Duration // its clock's, of ours; known where Control is ""
	Full           int           // bytes of the largest packet that should reach it
	Passed         []int         // sizes of packets that did, sorted
	SizesErr       string
	Way            Way
	Frames         *Frames // in a plain network; nil where none could be tried
	Encrypted      *Frames // in an encrypted one
}

const (
	// of a large cluster: those that this node's workloads need, then managers
	askedPeers = 64
	askWidth   = 16              // at the same time
	askTime    = 2 * time.Second // for each thing that a peer is asked
)

// peers are the nodes to ask: those that workloads here share a network with, managers, the others.
func (m *Membership) peers(eps []overlay.Endpoint) []overlay.NodeID {
	f, rank := m.Facts, map[overlay.NodeID]int{}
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
	all = all[:min(len(all), askedPeers)]
	slices.SortFunc(all, func(a, b overlay.NodeID) int {
		return strings.Compare(f.Nodes[a].Name, f.Nodes[b].Name)
	})
	return all
}

// readPeer asks one node all at once.
func (m *Membership) readPeer(
	ctx context.Context, x kernelReader, id overlay.NodeID, link Link, eps []overlay.Endpoint,
) Peer {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	g, row := m.Gossip, m.Facts.Nodes[id]
	p := Peer{Name: row.Name}
	var known bool
	if p.Record, known = g.Record(id); !known {
		p.Record = overlay.NodeRecord{Control: row.Control, Gossip: row.Gossip}
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		greeting, err := rpc.Greet(ctx, m.Credentials, id, p.Record.Control)
		p.Control, p.Ahead = reason(err), greeting.Ahead
	})
	wg.Go(func() {
		var d net.Dialer
		c, err := d.DialContext(ctx, "tcp", p.Record.Gossip.String())
		if p.Gossip = reason(err); err == nil {
			c.Close()
		}
	})
	wg.Go(func() { p.Packets = reason(g.Echo(ctx, id)) })
	if at := p.Record.DataPath(); at.IsValid() && link.Err == "" {
		p.Way = x.way(row.Name, at, link.Name)
		p.Full = min(link.MTU, cmp.Or(p.Record.MTU, link.MTU))
		wg.Go(func() {
			var err error
			if p.Passed, err = x.kernel.Sizes(ctx, at, sizes(p.Full)); err != nil {
				p.SizesErr = err.Error()
			}
		})
	}
	wg.Go(func() { p.Frames = m.tryFrames(ctx, x, row, eps, false) })
	wg.Go(func() { p.Encrypted = m.tryFrames(ctx, x, row, eps, true) })
	wg.Wait()
	return p
}
