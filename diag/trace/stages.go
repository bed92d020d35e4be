//go:build linux

package trace

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/diag/doctor"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// stage returns a good stage, which the caller may then mark as faulty.
func (r EndState) stage(name, wanted string) tracing.Stage {
	return tracing.Stage{
		Name: name, Node: r.Node, Wanted: wanted, Found: asWanted, Verdict: overlay.Good,
	}
}

const asWanted = "as wanted"

// object returns the stage for a kernel object that heddle manages and repairs automatically.
func (r EndState) object(name, wanted, differs string) tracing.Stage {
	s := r.stage(name, wanted)
	switch {
	case r.DiffErr != "":
		return inconclusive(s, r.DiffErr)
	case differs != "":
		return faulty(s, differs, "heddle doctor   # on "+r.Node+", to find what keeps changing it")
	}
	return s
}

// isLoopback reports whether the path stays inside the workload, which is then its own service's
// backend. Neither the network nor its policy sees such packets.
func (r EndState) isLoopback() bool { return r.Local.Addr == r.Remote.Addr && !r.Local.VM }

// out returns the stages that the workload's outgoing packets pass on this node, in order.
func (r EndState) out() []tracing.Stage {
	var all []tracing.Stage
	add := func(stages ...tracing.Stage) { all = append(all, stages...) }

	if r.Service.IsValid() {
		add(r.virtualIP())
	}
	if r.isLoopback() {
		return append(all, r.firewall(true))
	}
	add(r.sending()...)
	if r.Segment != "" {
		if r.Unguarded != "" {
			add(r.sourceGuard())
		}
		return append(all, r.link(r.passage(atWorkload, ownProbe)), r.segment(r.passage(atHost, ownProbe)))
	}

	// From the workload to the bridge.
	if !r.Outside {
		add(r.object("neighbour", fmt.Sprintf("%s is at %s", r.Remote.Addr, r.Remote.MAC), r.Differs.Neighbor))
	}
	add(r.link(r.passage(atWorkload, ownProbe)), r.sourceGuard())
	add(r.bandwidth(r.Limits.Bandwidth.Out)...)
	if in := r.Limits.Bandwidth.In; in.IsFull() && r.passage(atWorkload, ownProbe) == tracing.Missed {
		add(r.bandwidth(in)...) // the workload may be waiting for an ARP or NDP reply
	}
	add(r.fastPath()...)
	add(r.bridge())
	add(r.multicast()...)

	// From the bridge out of the host, unless the other end is on this node.
	switch {
	case r.Outside && !r.EgressIP.leavesHere():
		add(r.egressIP(r.passage(atDevice, ownProbe))...)
	case r.Outside:
		add(r.egressIP("")...)
		add(r.uplink(r.passage(atDevice, ownProbe)), r.forwarding(), r.hostRoute(r.passage(atHost, ownProbe)))
	case r.Peer != r.Node:
		add(r.object("forwarding entry", fmt.Sprintf("%s via %s", r.Remote.MAC, r.VTEP), r.Differs.Entry))
		add(r.tunnel(ownProbe), r.withDataPath(r.underlay()))
	}
	return all
}

// in returns the stages that the workload's incoming packets pass on this node, in order.
func (r EndState) in() []tracing.Stage {
	if r.isLoopback() {
		return r.receiving()
	}

	var all []tracing.Stage
	add := func(stages ...tracing.Stage) { all = append(all, stages...) }
	switch {
	case r.Segment != "":
		add(r.segment(r.incoming(atHost)))
	case r.Outside && !r.EgressIP.leavesHere():
		add(r.bridge())
	case r.Outside:
		add(r.hostRoute(r.incoming(atHost)), r.uplink(r.incoming(atDevice)), r.bridge())
	default:
		if r.Peer != r.Node {
			add(r.arrival(), r.hostFirewall())
			add(r.object("allow-set", fmt.Sprintf("%s accepts packets from %s", r.Network, r.VTEP), r.Differs.Allow))
			add(r.tunnel(otherProbe))
		}
		add(r.bridge())
	}

	add(r.bandwidth(r.Limits.Bandwidth.In)...)
	add(r.link(r.incoming(atWorkload)))
	add(r.receiving()...)
	return all
}

// bridge checks the network's bridge and the workload's port. It ignores the port while the
// workload's interface is down, because that takes the port down too.
func (r EndState) bridge() tracing.Stage {
	port := r.Differs.Port
	if r.Local.State != "up" {
		port = ""
	}
	return r.object("bridge", "br0 with a port for "+r.Local.Name, cmp.Or(r.Differs.Bridge, port))
}

// firewall checks the workload's own firewall. Outgoing packets pass only the output chains;
// incoming ones depend on all chains, because the reply has to leave. A chain that drops some
// packets is a fault only if the probe is lost here.
func (r EndState) firewall(outgoing bool) tracing.Stage {
	s := r.stage(ownFirewall, r.Local.Name+" allows this traffic")
	s.Found = "no blocking rules"

	chains := slices.DeleteFunc(slices.Clone(r.Firewall), func(c doctor.RefusingChain) bool {
		return outgoing && !c.Out
	})
	if len(chains) == 0 {
		return s
	}

	var names []string
	for _, c := range chains {
		names = append(names, "`"+c.Chain+"`")
	}
	s.Found = overlay.Several(names) + " blocks some packets"
	s.Mend = doctor.FirewallFix(doctor.UnresponsiveWorkload{
		Name: r.Local.Name, Enter: r.Local.Enter, Firewall: chains, Subnets: r.Subnets,
	})
	return s
}

// droppedByRoute returns the stage with the route or routing rule that drops its packets. enter is the
// command prefix that enters the namespace.
func droppedByRoute(s tracing.Stage, route hostinfo.RouteResult, enter string) tracing.Stage {
	if route.SinkRoute == "" {
		return faulty(s, fmt.Sprintf("dropped by a routing rule of type %s", route.Sink),
			enter+"ip rule show   # or ip -6 rule show; delete the rule of that type")
	}
	return faulty(s, fmt.Sprintf("dropped by the route `%s`", route.SinkRoute), enter+"ip route del "+route.SinkRoute)
}

const routeStage = "route"

// route checks the workload's route to the other end.
func (r EndState) route() tracing.Stage {
	s := r.stage(routeStage, fmt.Sprintf("%s via %s", r.Remote.Addr, r.Local.Link))
	fix := r.Local.Enter + shell.Command("ip route replace %s dev %s", r.Remote.Addr, r.Local.Link)

	switch {
	case r.Local.State != "up": // the route disappears with the interface
		return inconclusive(s, "no route while the interface is down")
	case r.Route.Link != r.Local.Link && r.leavesInternalNetwork(): // no route would help
		return r.withoutEgress(s)
	case r.Route.Sink != "":
		return droppedByRoute(s, r.Route, r.Local.Enter)
	case r.Route.Link == "":
		return faulty(s, "no route", fix)
	case r.Route.Link != r.Local.Link:
		return faulty(s, "via "+r.Route.Link+", which is the wrong interface", fix)
	}
	return s
}

// link checks the workload's interface. probe is what was captured on it.
func (r EndState) link(probe tracing.Passage) tracing.Stage {
	if r.Local.VM {
		return r.tap(probe)
	}
	s := r.stage("interface", fmt.Sprintf("%s with %s is up", r.Local.Link, r.Local.Addr))
	s.Probe = probe

	switch r.Local.State {
	case "up":
		return s
	case "":
		return faulty(s, "missing",
			shell.Command("heddle detach %s && heddle attach %[1]s --network %s", r.Local.Name, r.Network))
	}
	return faulty(s, r.Local.State, r.Local.Enter+shell.Command("ip link set %s up", r.Local.Link))
}

// segment checks the network's parent interface.
func (r EndState) segment(probe tracing.Passage) tracing.Stage {
	s := r.stage("segment", r.Segment+" is up")
	s.Probe = probe
	if r.SegmentState != "up" {
		return faulty(s, cmp.Or(r.SegmentState, "missing"), shell.Command("ip link set %s up", r.Segment))
	}
	return s
}

// sourceGuard checks the anti-spoofing filter on the workload's port. Dropped frames are a fault only if
// the probe is lost here.
func (r EndState) sourceGuard() tracing.Stage {
	s := r.stage("source guard", fmt.Sprintf("%s is assigned to %s", r.Local.Addr, r.Local.Name))
	s.Probe = r.passage(atPort, ownProbe)
	if r.Unguarded != "" { // not a fault of the path, because it drops nothing
		s.Verdict = overlay.Warning
		s.Found = "not found: " + r.Unguarded
	}
	if r.SpoofedFrames > 0 {
		s.Found = fmt.Sprintf("dropped %d frames with spoofed addresses", r.SpoofedFrames)
		s.Mend = "heddle doctor   # on " + r.Node + ", to list the addresses"
	}
	return s
}

// tunnel checks the VXLAN device in the network's namespace.
func (r EndState) tunnel(probe int) tracing.Stage {
	s := r.object("tunnel", fmt.Sprintf("vxlan0, VNI %d", r.VNI), r.Differs.Device)
	s.Probe = r.passage(atDevice, probe)
	if s.Probe == tracing.Missed && r.FastPath != nil && r.FastPath.BypassesDevice() {
		s.Probe = "" // the fast path may bypass the device
	}
	return s
}

// underlay checks the route and the path MTU from this host to the other.
func (r EndState) underlay() tracing.Stage {
	s := r.stage(underlayStage, fmt.Sprintf("to %s", r.VTEP))
	s.Probe = r.passage(atHost, ownProbe)
	link := r.HostRoute.Link

	switch {
	case r.HostRoute.Sink != "":
		return droppedByRoute(s, r.HostRoute, "")
	case r.Path.EncryptedOnly && !r.Encrypted:
		found := doctor.DescribeFallback(r.Node, r.Peer, r.Path) + "; " + doctor.DescribeUnencrypted(r.Network)
		return faulty(s, found, doctor.FallbackFix(r.Peer, r.Path))
	case !r.VTEP.IsValid():
		return faulty(s, "the data-path address of "+r.Peer+" is unknown", "heddle doctor   # on "+r.Peer)
	case link == "":
		return faulty(s, "no route", "")
	case r.Encrypted:
		s.Found = "via WireGuard, " + link
		return s
	case len(r.Passed) == 0:
		s.Found = fmt.Sprintf("via %s; %s does not reply to ping, so the path MTU is unknown", link, r.Peer)
		return s
	}

	largest := slices.Max(r.Passed)
	s.Found = fmt.Sprintf("via %s, packets of %d bytes pass", link, largest)
	if largest < r.MTU {
		return faulty(s, fmt.Sprintf("%s, but the network needs %d: large packets are dropped", s.Found, r.MTU),
			shell.Command("ip link set %s mtu %d", link, largest))
	}
	return s
}

// withDataPath adds to a stage why the daemon avoids the other node. That is only a warning, because
// the trace's own probe locates the fault.
func (r EndState) withDataPath(s tracing.Stage) tracing.Stage {
	if r.DataPath.Impaired() && !isProblem(s) {
		s.Verdict = overlay.Warning
		s.Found += "; " + r.DataPath.Reason()
	}
	return s
}

// arrival returns the stage at which the other node's packets reach this host.
func (r EndState) arrival() tracing.Stage {
	s := r.stage(underlayStage, "from "+r.Peer)
	s.Found = "via " + r.HostRoute.Link
	s.Probe = r.passage(atHost, otherProbe)
	return s
}

// hostFirewall checks for third-party firewall rules that block incoming overlay traffic.
func (r EndState) hostFirewall() tracing.Stage {
	s := r.stage(hostFirewall, "VXLAN is allowed")
	if r.Encrypted {
		s.Wanted = "WireGuard is allowed"
	}
	s.Found = "found no rule that drops it"
	if len(r.FirewallProblems) > 0 {
		s.Found, s.Mend = r.FirewallProblems[0].Summary(), r.FirewallProblems[0].Remedy.Command
		s.Verdict = overlay.Problem
	}
	if r.FirewallErr != nil {
		s.Found = fmt.Sprintf("cannot read the host's firewall rules: %v", r.FirewallErr)
		s.Verdict = overlay.Problem
	}
	return s
}

// listener checks that a process in the workload listens on the port.
func (r EndState) listener() tracing.Stage {
	s := r.stage(listener, fmt.Sprintf("a process listens on %s", r.Port))
	if !r.Listens {
		return faulty(s, fmt.Sprintf("nothing listens on port %s of %s", r.Port, r.Local.Addr)+describeClosed(r.Closed), r.closedPortCommand())
	}
	s.Found = "listening"
	return s
}

// missingRecordStage returns the stage for an endpoint of which this node has no record.
func missingRecordStage(r EndState, other overlay.EndpointID) tracing.Stage {
	return faulty(r.stage("record", "the other end is known"),
		fmt.Sprintf("%s has no record of endpoint %s in network %s", r.Node, other.Short(), r.Network),
		"heddle doctor   # on "+r.Node+", to test the gossip ports")
}

// containsWords reports whether line contains words, delimited by spaces or brackets.
func containsWords(line, words string) bool {
	return strings.Contains(" "+strings.NewReplacer("[", " ", "]", " ").Replace(line)+" ",
		" "+words+" ")
}
