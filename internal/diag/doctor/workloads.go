//go:build linux

package doctor

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// Workloads is what is read of this node's workloads and of the networks that they are in.
type Workloads struct {
	Tried              int // workloads whose network sent them something
	Unresponsive       []UnresponsiveWorkload
	DroppingRoutes     []DroppingRoute
	DuplicateAddresses []DuplicateAddress
	Forged             []Forged
	Clashes            []Clash
	Overlaps           []Overlap
	Networks           []Network
	Services           []Service
}

// UnresponsiveWorkload is a workload of this node that answers to nothing that its own host sends
// to it.
type UnresponsiveWorkload struct {
	Name     string
	Enter    string          // what begins a command line in its namespace, with a blank at its end
	Firewall []RefusingChain // its own
	Subnets  []netip.Prefix  // of its network
}

// RefusingChain is a chain that refuses some of what passes it, as nft(8) names it.
type RefusingChain struct {
	Chain string
	Out   bool // on the way out
}

// unresponsive names workloads that refuse all: to others they look like a network that does not
// carry.
func unresponsive(w Workloads) (out findings) {
	const name = "workloads"
	for _, s := range w.Unresponsive {
		if len(s.Firewall) == 0 {
			out.add(name, overlay.Warning, s.Enter+"iptables-legacy-save",
				"%s answers to nothing, not even to its own host, and no rules of nf_tables explain it; look for older ones there", s.Name)
			continue
		}
		var chains, mend []string
		for _, r := range s.Firewall {
			chains = append(chains, "`"+r.Chain+"`")
			for _, p := range s.Subnets {
				if familyFits(r.Chain, p) {
					mend = append(mend, s.Enter+"nft insert rule "+r.Chain+" "+side(p, r.Out)+
						" accept")
				}
			}
		}
		out.add(name, overlay.Problem, strings.Join(mend, " && "),
			"%s answers to nothing, not even to its own host: it has a firewall of its own, in %s",
			s.Name, overlay.Several(chains))
	}
	return out.orGood(name, "all that were tried answer to their own host (%d)", w.Tried)
}

// familyFits says whether packets of a subnet can pass a chain.
func familyFits(chain string, p netip.Prefix) bool {
	return !strings.HasPrefix(chain, "ip ") && !strings.HasPrefix(chain, "ip6 ") ||
		strings.HasPrefix(chain, "ip6 ") == p.Addr().Is6()
}

// side is the condition that the other end is in a subnet.
func side(p netip.Prefix, out bool) string {
	family, end := "ip", "saddr"
	if p.Addr().Is6() {
		family = "ip6"
	}
	if out {
		end = "daddr"
	}
	return fmt.Sprintf("%s %s %s", family, end, p)
}

const (
	tryTime  = time.Second // for a workload to answer its own host: it does within a millisecond
	tryWidth = 32          // at the same time

	mostTried = 16 // backends of a service
)

// workloadReader is what this node knows of its workloads, and of the networks that they are in.
type workloadReader struct {
	kernelReader
	endpoints []overlay.Endpoint
	zones     map[overlay.NetworkID]*zone.Zone
	nodes     map[overlay.NodeID]overlay.Node
	self      overlay.NodeID
	next      func(v4 bool) netip.Prefix // a subnet that is free
}

// readWorkloads reads a node's workloads; facts are the cluster's, if any.
func (n Node) readWorkloads(ctx context.Context, x kernelReader, f overlay.Facts) *Workloads {
	l := workloadReader{kernelReader: x, zones: n.Zones, nodes: f.Nodes, next: n.FreeSubnet}
	if n.Agent != nil {
		l.self = n.Agent.Self
		l.endpoints, _ = n.Agent.Endpoints(ctx)
	}
	w := &Workloads{DroppingRoutes: l.droppingRoutes(), Networks: l.networks()}
	w.DuplicateAddresses, w.Clashes = l.duplicateAddresses()
	w.Forged, w.Overlaps = l.forged(), l.overlaps()
	w.Tried, w.Unresponsive = l.unresponsive(ctx)
	w.Services = l.services(ctx, w.Unresponsive)
	return w
}

// enter begins a command line in the namespace at a path; that of the host needs none.
func enter(namespace string) string {
	if name, named := strings.CutPrefix(namespace, string(netns.Run)+"/"); named {
		return "ip netns exec " + name + " "
	}
	if namespace == "" {
		return ""
	}
	return "nsenter --net=" + namespace + " "
}

// enter is enter for a workload of this node, or "".
func (l workloadReader) enter(id overlay.EndpointID) string {
	for _, e := range l.endpoints {
		if e.ID == id {
			return enter(e.Namespace)
		}
	}
	return ""
}

func (l workloadReader) name(id overlay.NodeID) string {
	if n, known := l.nodes[id]; known {
		return n.Name
	}
	return "this host"
}

// unresponsive sends to each workload from its network's namespace here, and looks into those that
// do not answer.
func (l workloadReader) unresponsive(ctx context.Context) (tried int, out []UnresponsiveWorkload) {
	ctx, cancel := context.WithTimeout(ctx, tryTime)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	slots := make(chan struct{}, tryWidth)
	for _, e := range l.endpoints {
		z := l.zones[e.NetworkID]
		if e.State != overlay.EndpointReady || e.Namespace == "" || e.VM || z == nil ||
			z.IsOnHostSegment() || len(z.Subnets) == 0 {
			continue
		}
		wg.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			from, to := z.Subnets[0].Gateway, e.IPv4.Addr()
			if from.Is6() {
				to = e.IPv6.Addr()
			}
			got, err := l.kernel.TryFrames(ctx, datapath.Namespace{Name: z.NamespaceName()}.NS(),
				from, to)
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			if tried++; !got.Echo && !got.TCP && !got.UDP {
				out = append(out, l.describeUnresponsive(e, z))
			}
		})
	}
	wg.Wait()
	slices.SortFunc(out, func(a, b UnresponsiveWorkload) int {
		return strings.Compare(a.Name, b.Name)
	})
	return tried, out
}

// describeUnresponsive is a workload that does not answer, with its own chains that may be why.
func (l workloadReader) describeUnresponsive(
	e overlay.Endpoint, z *zone.Zone,
) UnresponsiveWorkload {
	s := UnresponsiveWorkload{Name: e.Name, Enter: enter(e.Namespace)}
	for _, n := range z.Subnets {
		s.Subnets = append(s.Subnets, n.Prefix)
	}
	chains, _ := l.kernel.Refusers(datapath.NS{Path: e.Namespace})
	for _, c := range chains {
		s.Firewall = append(s.Firewall, RefusingChain(c))
	}
	return s
}
