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
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Workloads is the data about local workloads and their networks.
type Workloads struct {
	Probed             int // number of workloads that were probed
	Unresponsive       []UnresponsiveWorkload
	DroppingRoutes     []DroppingRoute
	WithoutExit        []string // the networks with egress, if the host has no default route
	DuplicateAddresses []DuplicateAddress
	Spoofing           []Spoofing
	Unguarded          []Unguarded
	Multicast          []MulticastUse
	Limited            []LimitedWorkload
	PrimaryConflicts   []PrimaryConflict
	Overlaps           []Overlap
	LostResolvConfs    []LostResolvConf
	SplitClients       []SplitClient
	Networks           []Network
	Services           []Service
	Drained            []string                 // names of the workloads that are out of service
	Down               map[problem.Subject]bool // the services that have lost their backends
	Silenced           map[problem.Subject]bool // the services whose lack of backends the operator has silenced
}

// UnresponsiveWorkload is a local workload that does not reply to any probe from its own host.
type UnresponsiveWorkload struct {
	Name     string
	Enter    string          // the command prefix that enters its namespace, ending in a space
	Firewall []RefusingChain // the workload's own firewall
	Subnets  []netip.Prefix  // its network's subnets
	Network  string
	Limit    *tracing.FullLimit // one that was full during the probe, or nil
}

// RefusingChain is an nftables chain that drops or rejects some packets, named as in nft(8).
type RefusingChain struct {
	Chain string
	Out   bool // the chain filters outgoing packets
}

// unresponsive reports workloads that are drained or drop all traffic. From other nodes, this looks like
// a broken network.
func unresponsive(w Workloads) (out findings) {
	const name = "workloads"
	for _, workload := range w.Drained {
		out.add(name, overlay.Warning, "heddle endpoint activate "+shell.Quote(workload),
			"%s is drained, so it is out of load balancing and of the DNS names that it shares", workload)
	}
	out = out.listedAs(problem.WorkloadDrained)

	for _, u := range w.Unresponsive {
		if u.Limit != nil {
			out.add(name, overlay.Warning, RaiseLimitCommand(u.Name, u.Network, u.Limit.IsOut)+"   # a higher rate, or unlimited",
				"%s does not respond, even to its own host: %s", u.Name, DescribeFullLimit(*u.Limit, "it"))
			continue
		}
		if len(u.Firewall) == 0 {
			out.add(name, overlay.Warning, FirewallFix(u),
				"%s does not respond, even to its own host, and no nftables rule explains it; check its legacy iptables rules",
				u.Name)
			continue
		}

		var chains []string
		for _, c := range u.Firewall {
			chains = append(chains, "`"+c.Chain+"`")
		}
		out.add(name, overlay.Problem, FirewallFix(u),
			"%s does not respond, even to its own host: it has its own firewall rules in %s",
			u.Name, overlay.Several(chains))
	}
	return out.orGood(name, "all tested workloads respond to their own host (%d)", w.Probed)
}

// FirewallFix returns the command that opens a workload's own firewall to its network or, if it has
// no such nftables chains, the one that shows its legacy rules.
func FirewallFix(w UnresponsiveWorkload) string {
	if len(w.Firewall) == 0 {
		return w.Enter + "iptables-legacy-save"
	}

	var commands []string
	for _, c := range w.Firewall {
		chain := shell.Words(strings.SplitN(c.Chain, " ", 3)...) // its family, table and name
		for _, subnet := range w.Subnets {
			if seesFamily(c.Chain, subnet) {
				commands = append(commands,
					fmt.Sprintf("%snft insert rule %s %s accept", w.Enter, chain, matchPeer(subnet, c.Out)))
			}
		}
	}
	return strings.Join(commands, " && ")
}

func isListed(workloads []UnresponsiveWorkload, name string) bool {
	return slices.ContainsFunc(workloads, func(w UnresponsiveWorkload) bool { return w.Name == name })
}

// seesFamily reports whether a chain sees packets of the subnet's address family.
func seesFamily(chain string, subnet netip.Prefix) bool {
	switch {
	case strings.HasPrefix(chain, "ip "):
		return !subnet.Addr().Is6()
	case strings.HasPrefix(chain, "ip6 "):
		return subnet.Addr().Is6()
	}
	return true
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
	endpoints  []overlay.Endpoint
	zones      map[overlay.NetworkID]*zone.Zone
	nodes      map[overlay.NodeID]overlay.Node
	self       overlay.NodeID
	freeSubnet func(v4 bool) netip.Prefix // returns a free subnet
	inspect    func(overlay.NodeID) rpc.Inspector
}

// readWorkloads collects the data about local workloads. state is empty if the node is not in a
// cluster.
func (n Node) readWorkloads(ctx context.Context, kr kernelReader, state overlay.ClusterState) (_ *Workloads, err error) {
	wr := workloadReader{
		kernelReader: kr,
		zones:        n.Zones,
		nodes:        state.Nodes,
		freeSubnet:   n.FreeSubnet,
		inspect:      n.Inspect,
	}
	if n.Agent != nil {
		wr.self = n.Agent.Self
		if wr.endpoints, err = n.Agent.Endpoints(ctx); err != nil {
			return nil, err
		}
	}

	w := &Workloads{
		DroppingRoutes:  wr.droppingRoutes(),
		Networks:        wr.networks(),
		Overlaps:        wr.overlaps(),
		LostResolvConfs: wr.lostResolvConfs(ctx),
		Multicast:       wr.multicastUse(),
		Limited:         wr.limited(),
		SplitClients:    wr.splitClients(),
	}
	w.Drained = wr.drained()
	var dataPath netip.Addr
	if n.Cluster != nil {
		dataPath = n.Cluster.DataPath
	}
	w.WithoutExit = wr.withoutExit(dataPath)
	w.Spoofing, w.Unguarded = wr.sourceGuards()
	w.DuplicateAddresses, w.PrimaryConflicts = wr.duplicateAddresses()

	w.Probed, w.Unresponsive = wr.unresponsive(ctx)
	w.Services = wr.services(ctx, w.Unresponsive)
	return w, nil
}

func (wr workloadReader) drained() (names []string) {
	for _, e := range wr.endpoints {
		if e.Health == overlay.HealthOutOfService {
			names = append(names, e.Name)
		}
	}
	return slices.Compact(names)
}

// Enter returns the command prefix that enters the network namespace at a path, or "" for the host.
func Enter(namespace string) string {
	if name, named := strings.CutPrefix(namespace, string(netns.Run)+"/"); named {
		return "ip netns exec " + shell.Quote(name) + " "
	}
	if namespace == "" {
		return ""
	}
	return "nsenter --net=" + shell.Quote(namespace) + " "
}

// enter returns the command prefix for a local endpoint's namespace, or "" if it is not local.
func (wr workloadReader) enter(id overlay.EndpointID) string {
	for _, e := range wr.endpoints {
		if e.ID == id {
			return Enter(e.Namespace)
		}
	}
	return ""
}

func (wr workloadReader) nodeName(id overlay.NodeID) string {
	if n, ok := wr.nodes[id]; ok {
		return n.Name
	}
	return "this host"
}

// unresponsive probes each local workload from its network's namespace, and inspects those that do
// not reply.
func (wr workloadReader) unresponsive(ctx context.Context) (probed int, silent []UnresponsiveWorkload) {
	ctx, cancel := withProbeTimeout(ctx, workloadsTimeout)
	defer cancel()

	var mu sync.Mutex // guards the results
	var wg sync.WaitGroup
	slots := make(chan struct{}, probeConcurrency)
	for _, e := range wr.endpoints {
		z := wr.zones[e.NetworkID]
		if !canSendProbes(e) || z == nil || z.IsOnHostSegment() {
			continue
		}
		wg.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			before := ReadShapers(wr.kernel, e)
			replies, ok := wr.probeFromGateway(ctx, e, z)
			if !ok {
				return
			}

			mu.Lock()
			defer mu.Unlock()
			probed++
			if !replies {
				silent = append(silent, wr.describeUnresponsive(e, z, before))
			}
		})
	}
	wg.Wait()

	slices.SortFunc(silent, func(a, b UnresponsiveWorkload) int { return strings.Compare(a.Name, b.Name) })
	return probed, silent
}

// probeFromGateway reports whether a local workload replies to its gateway. ok is false if the probe
// could not be sent or was cut short, which proves nothing.
func (wr workloadReader) probeFromGateway(ctx context.Context, e overlay.Endpoint, z *zone.Zone) (replies, ok bool) {
	to := cmp.Or(e.IPv4, e.IPv6).Addr()
	subnet, ok := z.SubnetOf(to)
	if !ok {
		return false, false
	}

	probeCtx, cancel := withProbeTimeout(ctx, probeTimeout)
	defer cancel()
	ns := datapath.Namespace{Name: z.NamespaceName()}.NS()
	result, err := wr.kernel.CheckOffload(probeCtx, ns, subnet.Gateway, to)
	return result.Echo || result.TCP || result.UDP, err == nil && ctx.Err() == nil
}

// describeUnresponsive describes a workload that does not reply, including the limit or the firewall chains
// that may be the cause. before is a reading from before the probe.
func (wr workloadReader) describeUnresponsive(e overlay.Endpoint, z *zone.Zone, before Shapers) UnresponsiveWorkload {
	w := UnresponsiveWorkload{Name: e.Name, Enter: Enter(e.Namespace), Subnets: prefixesOf(z.Subnets), Network: z.Name}
	w.Limit = ReadShapers(wr.kernel, e).Since(before).Full()
	chains, _ := wr.kernel.DroppingChains(datapath.NS{Path: e.Namespace})
	for _, c := range chains {
		w.Firewall = append(w.Firewall, RefusingChain(c))
	}
	return w
}
