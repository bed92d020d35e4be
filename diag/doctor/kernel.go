//go:build linux

package doctor

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/diag/capacity"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Kernel is the state of heddle's kernel objects and of the host settings that affect them.
type Kernel struct {
	capacity.Usage
	NamespaceUsers map[string]string // as in Node

	Objects           int    // number of objects in the desired state
	Err               string // why Differences is unknown, or ""
	Differences       []datapath.Difference
	Errors            map[datapath.Owner]string // what the reconciler failed to apply
	LostNotifications uint64                    // how often the notification buffer overflowed
	BridgeFilters     []BridgeFilter
	Overlays          int       // number of network namespaces with a bridge
	Removals          *Removals // nil if there is no ongoing conflict
	// Parents maps each parent interface to "up", "down", "no carrier", or "" if it is missing.
	Parents map[string]string
	// FirewallProblems lists third-party firewall rules that block heddle, each with a fix.
	FirewallProblems []ruleset.Problem
	FirewallErr      string
	FramePorts       []string          // as in "4789/udp"; the list of problems has the rules that block them
	EchoProblems     []ruleset.Problem // likewise, for rules that block ICMP echo requests
	Exposures        []ruleset.Exposure
	Others           OtherSoftware
	// ShadowedProcesses lists processes on this host that listen on a workload's published port.
	ShadowedProcesses []PortConflict
	// TakenByProcesses lists service ports that a process on this host keeps for itself.
	TakenByProcesses []PortConflict
	EgressIPs        []EgressIP
	SourcePorts      []SourcePorts
	// PublishedTwice lists ingress ports that a local workload also publishes.
	PublishedTwice []PortConflict
	// MissingAddresses lists published ports, as ADDRESS:PORT/PROTOCOL, whose address is not on any
	// of the host's interfaces.
	MissingAddresses []string
	IPv4OnlyPorts    []string // as in Node
	ListenersErr     error    // why the host's listening ports are unknown
	// NATFallbackReason is why virtual IPs use per-packet NAT instead of socket-level load
	// balancing, or "".
	NATFallbackReason string
	InTooManyNetworks []datapath.NS // the namespaces that use per-packet NAT for that reason
}

// BridgeFilter is a bridge-nf setting that is enabled in a network's namespace.
type BridgeFilter struct {
	Namespace string
	Setting   string // its path under /proc/sys
}

// kernelReader inspects the kernel with knowledge of the node's desired state.
type kernelReader struct {
	kernel  *kernel.Kernel
	desired *datapath.Config
	sources ruleset.Sources
	node    overlay.NodeID // empty while it has no networks
}

// readKernel collects what does not come from the reconciler. Other nodes must reach the ports.
func (kr kernelReader) readKernel(state overlay.ClusterState, ports []datapath.Port) *Kernel {
	k := &Kernel{
		Overlays:      len(kr.overlays()),
		BridgeFilters: kr.bridgeFilters(),
		Parents:       kr.parents(),
	}
	kr.readFirewall(ports, k)
	if listening, err := kr.kernel.Listening(); err == nil {
		k.LostNotifications = listening.Lost
	}

	k.ShadowedProcesses, k.TakenByProcesses, k.ListenersErr = kr.processesOnPorts(state)
	k.PublishedTwice = kr.publishedTwice(state)
	k.MissingAddresses = kr.missingAddresses()
	k.EgressIPs = kr.egressIPs(state)
	k.SourcePorts = kr.sourcePorts()
	k.Others = kr.otherSoftware()
	return k
}

func (kr kernelReader) bridgeFilters() (enabled []BridgeFilter) {
	for _, ns := range kr.overlays() {
		values, err := kr.kernel.Settings(ns, "net/bridge/bridge-nf-call-iptables",
			"net/bridge/bridge-nf-call-ip6tables", "net/bridge/bridge-nf-call-arptables")
		if err != nil {
			continue // a missing namespace is reported as drift
		}
		for _, setting := range slices.Sorted(maps.Keys(values)) {
			if values[setting] != "0" {
				enabled = append(enabled, BridgeFilter{Namespace: ns.String(), Setting: setting})
			}
		}
	}
	return enabled
}

// readDrift records the reconciler's pending changes and errors in k.
func (n Node) readDrift(ctx context.Context, kr kernelReader, k *Kernel) {
	var err error
	if k.Differences, err = n.Reconciler.Plan(ctx); err != nil {
		k.Err = err.Error()
	}
	k.Errors = map[datapath.Owner]string{}
	for owner, err := range n.Reconciler.Status().Errors {
		k.Errors[owner] = err.Error()
	}

	if err := n.Balancer.FallbackReason(); err != nil {
		k.NATFallbackReason = oneLine(err.Error())
	}
	k.InTooManyNetworks = n.Balancer.InTooManyNetworks()

	desired := kr.desired
	for _, f := range datapath.TablesOf[datapath.Allowlist](desired) {
		k.Objects += len(f.Allowed)
	}
	fdb, neighbors := desired.CountEntries()
	k.Objects += len(desired.Namespaces) + len(desired.Links) + len(desired.Addresses) + neighbors +
		fdb + len(desired.Routes) + len(desired.WGPeers)
}

// overlays returns the namespaces that hold a network's bridge.
func (kr kernelReader) overlays() (namespaces []datapath.NS) {
	for _, l := range kr.desired.Links {
		if l.Kind == datapath.Bridge && l.NS != (datapath.NS{}) {
			namespaces = append(namespaces, l.NS)
		}
	}
	return namespaces
}

// hostLinks returns the names of heddle's interfaces in the host's namespace.
func (kr kernelReader) hostLinks() (names []string) {
	for _, l := range kr.desired.Links {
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

	reported := map[string]bool{} // one cause can affect many owners
	for _, owner := range slices.Sorted(maps.Keys(k.Errors)) {
		if cause := k.Errors[owner]; !reported[cause] {
			reported[cause] = true
			out.add(name, overlay.Problem, "", "heddle cannot apply its configuration: %s", oneLine(cause))
		}
	}
	out = out.listedAs(problem.KernelState)

	drift := 0
	for _, d := range k.Differences {
		if _, failed := k.Errors[d.Owner]; !failed {
			drift++
		}
	}
	if drift > 0 {
		out.add(name, overlay.Warning, "",
			"%d objects differ from the desired state; heddle repairs them as soon as the kernel reports the change, or within 30 s",
			drift)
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
	const name = "bridge-nf"
	for _, f := range k.BridgeFilters {
		setting := strings.ReplaceAll(f.Setting, "/", ".")
		out.add(name, overlay.Warning, shell.Command("ip netns exec %s sysctl -w %s=0", f.Namespace, setting),
			"%s is enabled in %s: bridged packets go through the firewall, which slows or drops them; heddle disables it within a second",
			setting, f.Namespace)
	}
	return out.orGood(name, "disabled in all network namespaces (%d)", k.Overlays)
}

func loadBalancing(k Kernel) findings {
	const name = "service addresses"
	if k.NATFallbackReason != "" {
		found, fix := splitFix(k.NATFallbackReason)
		return finding(name, overlay.Warning, fix,
			"using per-packet NAT, which is slower: %s", found)
	}

	var out findings
	for _, ns := range k.InTooManyNetworks {
		out.add(name, overlay.Warning, "",
			"%s uses per-packet NAT, which is slower, because it is in more than %d networks with services (one with client affinity counts twice); other workloads are not affected",
			k.describe(ns), datapath.MaxSocketNetworks)
	}
	return out.orGood(name, "using socket-level load balancing")
}
