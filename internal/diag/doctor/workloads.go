//go:build linux

package doctor

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// Workloads is the data about local workloads and their networks.
type Workloads struct {
	Probed             int // number of workloads that were probed
	Unresponsive       []UnresponsiveWorkload
	DroppingRoutes     []DroppingRoute
	DuplicateAddresses []DuplicateAddress
	Spoofing           []Spoofing
	Multicast          []MulticastUse
	Limited            []LimitedWorkload
	Clashes            []PrimaryConflict
	Overlaps           []Overlap
	LostResolvConfs    []LostResolvConf
	Networks           []Network
	Services           []Service
}

// UnresponsiveWorkload is a local workload that does not reply to any probe from its own host.
type UnresponsiveWorkload struct {
	Name     string
	Enter    string          // the command prefix that enters its namespace, ending in a space
	Firewall []RefusingChain // the workload's own firewall
	Subnets  []netip.Prefix  // its network's subnets
}

// RefusingChain is an nftables chain that drops or rejects some packets, named as in nft(8).
type RefusingChain struct {
	Chain string
	Out   bool // the chain filters outgoing packets
}

// unresponsive reports workloads that drop all traffic. From other nodes, this looks like a broken
// network.
func unresponsive(w Workloads) (out findings) {
	const name = "workloads"
	for _, s := range w.Unresponsive {
		if len(s.Firewall) == 0 {
			out.add(name, overlay.Warning, s.Enter+"iptables-legacy-save",
				"%s does not respond, even to its own host, and no nftables rule explains it; check its legacy iptables rules", s.Name)
			continue
		}
		var chains, fix []string
		for _, r := range s.Firewall {
			chains = append(chains, "`"+r.Chain+"`")
			for _, p := range s.Subnets {
				if seesFamily(r.Chain, p) {
					fix = append(fix, s.Enter+"nft insert rule "+r.Chain+" "+matchPeer(p, r.Out)+
						" accept")
				}
			}
		}
		out.add(name, overlay.Problem, strings.Join(fix, " && "),
			"%s does not respond, even to its own host: it has its own firewall rules in %s",
			s.Name, overlay.Several(chains))
	}
	return out.orGood(name, "all tested workloads respond to their own host (%d)", w.Probed)
}

// seesFamily reports whether a chain sees packets of the subnet's address family.
func seesFamily(chain string, p netip.Prefix) bool {
	return !strings.HasPrefix(chain, "ip ") && !strings.HasPrefix(chain, "ip6 ") ||
		strings.HasPrefix(chain, "ip6 ") == p.Addr().Is6()
}

// matchPeer returns the nftables expression that matches packets whose remote address is in p.
func matchPeer(p netip.Prefix, out bool) string {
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
	probeTimeout     = time.Second     // a local workload normally replies within a millisecond
	workloadsTimeout = 3 * time.Second // for the probes of all local workloads
	probeConcurrency = 32              // concurrent probes

	maxProbedBackends = 16 // per service
)

// workloadReader collects the data about local workloads and their networks.
type workloadReader struct {
	kernelReader
	endpoints []overlay.Endpoint
	zones     map[overlay.NetworkID]*zone.Zone
	nodes     map[overlay.NodeID]overlay.Node
	self      overlay.NodeID
	next      func(v4 bool) netip.Prefix // returns a free subnet
	inspect   func(overlay.NodeID) rpc.Inspector
}

// readWorkloads collects the data about local workloads. f is empty if the node is not in a
// cluster.
func (n Node) readWorkloads(ctx context.Context, x kernelReader, f overlay.ClusterState) *Workloads {
	l := workloadReader{kernelReader: x, zones: n.Zones, nodes: f.Nodes, next: n.FreeSubnet, inspect: n.Inspect}
	if n.Agent != nil {
		l.self = n.Agent.Self
		l.endpoints, _ = n.Agent.Endpoints(ctx)
	}
	w := &Workloads{DroppingRoutes: l.droppingRoutes(), Networks: l.networks()}
	w.DuplicateAddresses, w.Clashes = l.duplicateAddresses()
	w.Spoofing, w.Overlaps = l.forged(), l.overlaps()
	w.LostResolvConfs = l.lostResolvConfs(ctx)
	w.Multicast, w.Limited = l.multicastUse(), l.limited()
	w.Probed, w.Unresponsive = l.unresponsive(ctx)
	w.Services = l.services(ctx, w.Unresponsive)
	return w
}

// enter returns the command prefix that enters the network namespace at a path, or "" for the host.
func enter(namespace string) string {
	if name, named := strings.CutPrefix(namespace, string(netns.Run)+"/"); named {
		return "ip netns exec " + name + " "
	}
	if namespace == "" {
		return ""
	}
	return "nsenter --net=" + namespace + " "
}

// enter returns the command prefix for a local endpoint's namespace, or "" if it is not local.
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

// unresponsive probes each local workload from its network's namespace, and inspects those that do
// not reply.
func (l workloadReader) unresponsive(ctx context.Context) (probed int, out []UnresponsiveWorkload) {
	ctx, cancel := context.WithTimeout(ctx, workloadsTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	slots := make(chan struct{}, probeConcurrency)
	for _, e := range l.endpoints {
		z := l.zones[e.NetworkID]
		if !canSendProbes(e) || z == nil || z.IsOnHostSegment() {
			continue
		}
		wg.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			to := cmp.Or(e.IPv4, e.IPv6).Addr()
			subnet, inside := z.SubnetOf(to)
			if !inside {
				return
			}
			own, cancel := context.WithTimeout(ctx, probeTimeout)
			defer cancel()
			got, err := l.kernel.CheckOffload(own, datapath.Namespace{Name: z.NamespaceName()}.NS(),
				subnet.Gateway, to)
			if err != nil || ctx.Err() != nil { // a probe that was cut short proves nothing
				return
			}
			mu.Lock()
			defer mu.Unlock()
			if probed++; !got.Echo && !got.TCP && !got.UDP {
				out = append(out, l.describeUnresponsive(e, z))
			}
		})
	}
	wg.Wait()
	slices.SortFunc(out, func(a, b UnresponsiveWorkload) int {
		return strings.Compare(a.Name, b.Name)
	})
	return probed, out
}

// describeUnresponsive describes a workload that does not reply, including the firewall chains that
// may be the cause.
func (l workloadReader) describeUnresponsive(
	e overlay.Endpoint, z *zone.Zone,
) UnresponsiveWorkload {
	s := UnresponsiveWorkload{Name: e.Name, Enter: enter(e.Namespace)}
	for _, n := range z.Subnets {
		s.Subnets = append(s.Subnets, n.Prefix)
	}
	chains, _ := l.kernel.DroppingChains(datapath.NS{Path: e.Namespace})
	for _, c := range chains {
		s.Firewall = append(s.Firewall, RefusingChain(c))
	}
	return s
}
