//go:build linux

package doctor

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Kernel is the state of heddle's kernel objects and of the host settings that affect them.
type Kernel struct {
	Objects           int // number of objects in the desired state
	Err               string
	Differences       []datapath.Difference
	Errors            map[datapath.Owner]string // what the reconciler failed to apply
	LostNotifications uint64                    // how often the notification buffer overflowed
	// Filtered lists "NAMESPACE SETTING" for each bridge-nf setting that is enabled.
	Filtered  []string
	Overlays  int // number of network namespaces with a bridge
	Neighbors []Neighbors
	Flows     []Flows
	Removals  *Removals // nil if there is no ongoing conflict
	// Parents maps each parent interface to "up", "down", "no carrier", or "" if it is missing.
	Parents map[string]string
	// FirewallProblems lists third-party firewall rules that block heddle, each with a fix.
	FirewallProblems []ruleset.Problem
	FirewallErr      string
	EchoProblems     []ruleset.Problem // likewise, for rules that block ICMP echo requests
	HiddenPrograms   []PortConflict
	// KeptByPrograms lists service ports that a process on this host keeps for itself.
	KeptByPrograms []PortConflict
	EgressIPs      []EgressIP
	// PublishedTwice lists ingress ports that a local workload also publishes.
	PublishedTwice []PortConflict
	// MissingAddresses lists published ports, as ADDRESS:PORT/PROTOCOL, whose address is not on any
	// of the host's interfaces.
	MissingAddresses []string
	// NATFallbackReason is why virtual IPs use per-packet NAT instead of socket-level load
	// balancing, or "".
	NATFallbackReason string
}

// Neighbors is the usage of one address family's neighbor table, which all namespaces share.
type Neighbors struct {
	Six       bool
	Limit     int
	InUse     int // excludes heddle's permanent entries, which do not count towards Limit
	Potential int // added if every local workload contacted every address in its networks
	Full      uint64
}

// kernelReader inspects the kernel with knowledge of the node's desired state.
type kernelReader struct {
	kernel *kernel.Kernel
	want   *datapath.Config
}

func (x kernelReader) readKernel(ports []datapath.Port) (k Kernel) {
	for _, ns := range x.overlays() {
		k.Overlays++
		on, err := x.kernel.Settings(ns, "net/bridge/bridge-nf-call-iptables",
			"net/bridge/bridge-nf-call-ip6tables", "net/bridge/bridge-nf-call-arptables")
		if err != nil {
			continue // a missing namespace is reported as drift
		}
		for _, setting := range slices.Sorted(maps.Keys(on)) {
			if on[setting] != "0" {
				k.Filtered = append(k.Filtered, ns.String()+" "+setting)
			}
		}
	}
	k.Parents, k.Neighbors, k.Flows = x.parents(), x.neighbors(), x.flows()
	var egress datapath.Egress
	if x.want.Egress != egress {
		egress = plan.Egress()
	}
	var err error
	if k.FirewallProblems, err = x.kernel.FirewallProblems(egress, ports...); err != nil {
		k.FirewallErr = err.Error()
	}
	for _, p := range ports[:min(1, len(ports))] {
		p.Port, p.Proto = 0, "icmp"
		if p.At.Is6() {
			p.Proto = "ipv6-icmp"
		}
		// A failure to read the rules was recorded above.
		k.EchoProblems, _ = x.kernel.FirewallProblems(datapath.Egress{}, p)
	}
	if l, err := x.kernel.Listening(); err == nil {
		k.LostNotifications = l.Lost
	}
	return k
}

// readDrift records the reconciler's pending changes and errors in k.
func (n Node) readDrift(ctx context.Context, x kernelReader, k *Kernel) {
	var err error
	if k.Differences, err = n.Reconciler.Plan(ctx); err != nil {
		k.Err = err.Error()
	}
	k.Errors = map[datapath.Owner]string{}
	for owner, err := range n.Reconciler.Status().Errors {
		k.Errors[owner] = err.Error()
	}
	if err := n.Balancer.FallbackReason(); err != nil {
		k.NATFallbackReason = strings.ReplaceAll(err.Error(), "\n", "; ")
	}
	w := x.want
	for _, f := range datapath.TablesOf[datapath.Filter](w) {
		k.Objects += len(f.Allowed)
	}
	k.Objects += len(w.Namespaces) + len(w.Links) + len(w.Addresses) + len(w.Neighbors) +
		len(w.FDB) + len(w.Routes) + len(w.WGPeers)
}

// overlays returns the namespaces that hold a network's bridge.
func (x kernelReader) overlays() (out []datapath.NS) {
	for _, l := range x.want.Links {
		if l.Kind == datapath.Bridge && l.NS != (datapath.NS{}) {
			out = append(out, l.NS)
		}
	}
	return out
}

// parents returns the state of each parent interface, whether it is used directly or through a
// VLAN.
func (x kernelReader) parents() map[string]string {
	states, err := x.kernel.LinkStates()
	if err != nil {
		return nil
	}
	out := map[string]string{}
	for _, l := range x.want.Links {
		if at := l.Child.Parent; at.Name != "" && at.NS == (datapath.NS{}) {
			out[at.Name] = states[at.Name]
		}
	}
	for _, l := range x.want.Links {
		if l.Kind == datapath.VLAN {
			delete(out, l.Name)
		}
	}
	return out
}

// neighbors returns the usage of the neighbor tables. The worst case assumes that each workload
// adds an entry for every address in its networks.
func (x kernelReader) neighbors() (out []Neighbors) {
	ports := map[datapath.NS]int{}
	for _, l := range x.want.Links {
		if l.Kind == datapath.Veth && l.Master != "" {
			ports[l.NS]++
		}
	}
	var own, potential [2]int
	for _, n := range x.want.Neighbors {
		i := 0
		if n.IP.Is6() {
			i = 1
		}
		own[i]++
		potential[i] += ports[n.NS]
	}
	tables, err := x.kernel.NeighborTables()
	if err != nil {
		return nil
	}
	for _, t := range tables {
		i := 0
		if t.Six {
			i = 1
		}
		out = append(out, Neighbors{
			Six: t.Six, Limit: t.Limit, InUse: max(0, t.Entries-own[i]), Potential: potential[i],
		})
	}
	return out
}

// hostLinks returns the names of heddle's interfaces in the host's namespace.
func (x kernelReader) hostLinks() (names []string) {
	for _, l := range x.want.Links {
		if l.Kind == datapath.Veth && l.Peer.NS.Path == "" {
			names = append(names, l.Peer.Name)
		}
	}
	slices.Sort(names)
	return names
}

func kernelState(k Kernel) (out findings) {
	const name = "kernel state"
	if k.Err != "" {
		return finding(name, overlay.Problem, "", "%s", k.Err)
	}
	failed, seen := map[datapath.Owner]bool{}, map[string]bool{}
	for _, owner := range slices.Sorted(maps.Keys(k.Errors)) {
		failed[owner] = true
		if seen[k.Errors[owner]] { // one cause can affect many owners
			continue
		}
		seen[k.Errors[owner]] = true
		out.add(name, overlay.Problem, "", "heddle cannot apply its configuration: %s",
			strings.ReplaceAll(k.Errors[owner], "\n", "; "))
	}
	drift := 0
	for _, d := range k.Differences {
		if !failed[d.Owner] {
			drift++
		}
	}
	if drift > 0 {
		out.add(name, overlay.Warning, "", "%d objects differ from the desired state; heddle repairs them as soon as the kernel reports the change, or within 30 s", drift)
	}
	return out.orGood(name, "all %d objects match the desired state", k.Objects)
}

func lostNotifications(k Kernel) findings {
	if k.LostNotifications == 0 {
		return nil
	}
	return finding("notifications", overlay.Good, "",
		"the buffer overflowed %d times; heddle reread the kernel state each time",
		k.LostNotifications)
}

func bridgeFilter(k Kernel) (out findings) {
	for _, f := range k.Filtered {
		ns, setting, _ := strings.Cut(f, " ")
		setting = strings.ReplaceAll(setting, "/", ".")
		out.add("bridge-nf", overlay.Warning,
			fmt.Sprintf("ip netns exec %s sysctl -w %s=0", ns, setting),
			"%s is enabled in %s: bridged packets go through the firewall, which slows or drops them; heddle disables it within a second", setting, ns)
	}
	return out.orGood("bridge-nf", "disabled in all network namespaces (%d)", k.Overlays)
}

func neighbors(k Kernel) (out findings) {
	for _, n := range k.Neighbors {
		name, family := "neighbours IPv4", "ipv4"
		if n.Six {
			name, family = "neighbours IPv6", "ipv6"
		}
		need := 2 * (n.InUse + n.Potential)
		limit := 1024
		for limit < need {
			limit *= 2
		}
		fix := fmt.Sprintf(
			"sysctl -w net.%s.neigh.default.gc_thresh3=%d net.%s.neigh.default.gc_thresh2=%d",
			family, limit, family, limit/2)
		switch {
		case n.InUse*10 >= n.Limit*9:
			out.add(name, overlay.Problem, fix, "%d of %d entries in use across all namespaces: workloads lose connectivity when the table is full", n.InUse, n.Limit)
		case n.InUse+n.Potential > n.Limit:
			out.add(name, overlay.Warning, fix, "%d entries in use, and up to %d more if local workloads contact all their peers: that exceeds the limit of %d, which all namespaces share", n.InUse, n.Potential, n.Limit)
		default:
			out.add(name, overlay.Good, "",
				"%d of %d entries in use; local workloads can add up to %d", n.InUse,
				n.Limit, n.Potential)
		}
	}
	return out
}

func firewall(k Kernel) (out findings) {
	const name = "firewall"
	if k.FirewallErr != "" {
		return finding(name, overlay.Warning, "", "cannot read the host's firewall rules: %s",
			k.FirewallErr)
	}
	for _, p := range k.FirewallProblems {
		found := p.Summary()
		if p.Remedy.Temporary {
			found += " (save the ruleset after the fix, or a reboot undoes it)"
		}
		out.add(name, overlay.Problem, p.Remedy.Command, "%s", found)
	}
	for _, p := range k.EchoProblems {
		out.add(name, overlay.Warning, p.Remedy.Command,
			"%s; other nodes need ICMP echo to measure the path MTU", p.Summary())
	}
	return out.orGood(name, "found no rule that blocks heddle")
}

func connections(k Kernel) findings {
	const name = "service addresses"
	if k.NATFallbackReason != "" {
		found, fix := cut(k.NATFallbackReason)
		return finding(name, overlay.Warning, fix,
			"using per-packet NAT, which is slower: %s", found)
	}
	return finding(name, overlay.Good, "", "using socket-level load balancing")
}

// parents checks the parent interfaces. Nothing else in heddle reports that one has stopped passing
// traffic.
func parents(k Kernel) (out findings) {
	if len(k.Parents) == 0 {
		return nil
	}
	const name = "segments"
	names := slices.Sorted(maps.Keys(k.Parents))
	for _, link := range names {
		switch k.Parents[link] {
		case "":
			if len(k.Errors) > 0 { // kernelState already reports it
				continue
			}
			out.add(name, overlay.Warning, "heddle network update NETWORK --parent LINK",
				"parent interface %s does not exist: if it was renamed, attached workloads keep working, but no new ones can be attached", link)
		case "down":
			out.add(name, overlay.Problem, "ip link set "+link+" up",
				"parent interface %s is down", link)
		case "no carrier":
			out.add(name, overlay.Problem, "", "parent interface %s has no carrier: check its cable and switch port", link)
		}
	}
	return out.orGood(name, "all parent interfaces are up: %s", strings.Join(names, ", "))
}
