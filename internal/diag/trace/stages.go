//go:build linux

package trace

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/internal/diag/doctor"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// EndState is the data collected at one end of a path.
type EndState struct {
	Node, Peer string // the names of this node and of the node at the other end
	Network    string
	Internal   bool           // the network has no egress
	Subnets    []netip.Prefix // the network's subnets
	Local      Workload
	Remote     Workload          // its State and Enter are unknown here
	Port       overlay.ProtoPort // the port that should be listening here, or zero
	Listens    bool

	Route         hostinfo.RouteResult   // the workload's route to the other end
	Firewall      []doctor.RefusingChain // the workload's own firewall
	SpoofedFrames uint64                 // frames that its source guard dropped during the trace
	FastPath      *fastpath.Path         // nil if the network is not an overlay
	Limits        Limits
	Differs       Differences
	DiffErr       string // why Differs is unknown, or ""

	// VTEP is the other node's data-path address. It is invalid if both ends are on this node or
	// the address is unknown. The next fields describe the path to it.
	VTEP             netip.Addr
	VNI              uint32
	Encrypted        bool
	UnderlayNS       datapath.NS          // the namespace that sends the VXLAN packets
	HostRoute        hostinfo.RouteResult // the route from that namespace
	MTU              int                  // of the network's largest packet on the underlay, in bytes
	Passed           []int                // the packet sizes that got a reply
	FirewallProblems []ruleset.Problem    // third-party firewall rules that block the traffic
	FirewallErr      error                // why FirewallProblems is unknown

	// Segment is the parent interface, if the network is on the host's segment. Such a network has
	// no bridge or tunnel.
	Segment, SegmentState string

	Outside  bool      // the other end is outside the network, and HostRoute is the host's route to it
	EgressIP *EgressIP // nil unless one applies to the path

	Service    netip.AddrPort // the virtual IP and port that also reach the other end, or zero
	ServiceErr error          // the result of connecting to Service

	Answer string                  // the result of this end's probe
	Seen   hostinfo.CaptureResults // indexed by capture point, then by probe: ours, theirs
}

// Workload is one end of a path.
type Workload struct {
	Name  string
	Addr  netip.Addr
	MAC   datapath.MAC
	Link  string // its interface
	State string // Link's state: "up", "down", "no carrier", or "" if it is missing
	Enter string // the command prefix that enters its namespace
	VM    bool   // it is a virtual machine, and Link is its tap
}

// Differences describes how each kernel object on the path differs from the desired state. A field
// is "" if the object is correct.
type Differences struct{ Bridge, Port, Neighbor, Entry, Flood, Device, Allow, Uplink, Tap string }

// captured returns what a capture point saw of a probe: 0 is this end's, and 1 is the other end's.
func (r EndState) captured(point, probe int) (s hostinfo.CaptureResult) {
	if point < len(r.Seen) && r.Seen[point] != nil {
		s = r.Seen[point][probe]
	}
	return s
}

// passage returns whether a probe reached a capture point, or "" if nothing was captured there.
func (r EndState) passage(point, probe int) tracing.Passage {
	switch {
	case point >= len(r.Seen) || r.Seen[point] == nil:
		return ""
	case r.Local.VM && point == atWorkload && probe == 0: // it is injected after the tap
		return ""
	case r.Seen[point][probe].Probe:
		return tracing.Arrived
	}
	return tracing.Missed
}

// answered is like passage, for the reply to this end's probe.
func (r EndState) answered(point int) tracing.Passage {
	switch {
	case point >= len(r.Seen) || r.Seen[point] == nil:
		return ""
	case r.Seen[point][0].Answer:
		return tracing.Arrived
	}
	return tracing.Missed
}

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
		s.Found, s.Verdict = r.DiffErr, ""
	case differs != "":
		s.Found, s.Verdict = differs, overlay.Problem
		s.Mend = "heddle doctor   # on " + r.Node + ", to find what keeps changing it"
	}
	return s
}

// isLoopback reports whether the path stays inside the workload, which is then its own service's
// backend. Neither the network nor its policy sees such packets.
func (r EndState) isLoopback() bool { return r.Local.Addr == r.Remote.Addr && !r.Local.VM }

// out returns the stages that the workload's outgoing packets pass on this node, in order.
func (r EndState) out() []tracing.Stage {
	var all []tracing.Stage
	if r.Service.IsValid() {
		all = append(all, r.serviceAddress())
	}
	if r.isLoopback() {
		return append(all, r.firewall(true))
	}
	all = append(all, r.sending()...)
	if r.Segment != "" {
		return append(all, r.link(r.passage(atWorkload, 0)), r.segment(r.passage(atHost, 0)))
	}
	if !r.Outside {
		all = append(all, r.object("neighbour",
			fmt.Sprintf("%s is at %s", r.Remote.Addr, r.Remote.MAC), r.Differs.Neighbor))
	}
	all = append(all, r.link(r.passage(atWorkload, 0)), r.guard())
	all = append(all, r.bandwidth(r.Limits.Bandwidth.Out, r.Limits.DroppedOut)...)
	all = append(append(all, r.fastPath()...), r.bridge())
	all = append(all, r.multicast()...)
	switch {
	case r.Outside && !r.EgressIP.leavesHere():
		return append(all, r.egressIP(r.passage(atDevice, 0))...)
	case r.Outside:
		return append(append(all, r.egressIP("")...), r.uplink(r.passage(atDevice, 0)), r.forwarding(),
			r.hostRoute(r.passage(atHost, 0)))
	case r.Peer == r.Node:
		return all
	}
	return append(all, r.object("forwarding entry",
		fmt.Sprintf("%s via %s", r.Remote.MAC, r.VTEP), r.Differs.Entry),
		r.tunnel(0), r.underlay())
}

// in returns the stages that the workload's incoming packets pass on this node, in order.
func (r EndState) in() (all []tracing.Stage) {
	if r.isLoopback() {
		return r.receiving()
	}
	if r.Segment != "" {
		seen := r.passage
		if r.Outside {
			seen = func(point, _ int) tracing.Passage { return r.answered(point) }
		}
		return append([]tracing.Stage{r.segment(seen(atHost, 1)), r.link(seen(atWorkload, 1))}, r.receiving()...)
	}
	if r.Outside && !r.EgressIP.leavesHere() {
		return append([]tracing.Stage{r.bridge(), r.link(r.answered(atWorkload))}, r.receiving()...)
	}
	if r.Outside {
		return append([]tracing.Stage{
			r.hostRoute(r.answered(atHost)), r.uplink(r.answered(atDevice)), r.bridge(),
			r.link(r.answered(atWorkload)),
		}, r.receiving()...)
	}
	if r.Peer != r.Node {
		all = []tracing.Stage{
			r.arrival(), r.hostFirewall(), r.object("allow-set",
				fmt.Sprintf("%s accepts packets from %s", r.Network, r.VTEP), r.Differs.Allow),
			r.tunnel(1),
		}
	}
	all = append(append(all, r.bridge()), r.bandwidth(r.Limits.Bandwidth.In, r.Limits.DroppedIn)...)
	return append(append(all, r.link(r.passage(atWorkload, 1))), r.receiving()...)
}

// fastPath returns an informational stage that shows which later stages eBPF bypasses.
func (r EndState) fastPath() []tracing.Stage {
	if r.FastPath == nil || r.Outside {
		return nil
	}
	s := r.stage("fast path", "")
	s.Found = r.FastPath.String()
	return []tracing.Stage{s}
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
func (r EndState) firewall(out bool) tracing.Stage {
	s := r.stage(ownFirewall, r.Local.Name+" allows this traffic")
	s.Found = "no blocking rules"
	chains := slices.DeleteFunc(slices.Clone(r.Firewall), func(c doctor.RefusingChain) bool {
		return out && !c.Out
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

// dropped returns the stage with the route or routing rule that drops its packets. enter is the
// command prefix that enters the namespace.
func dropped(s tracing.Stage, w hostinfo.RouteResult, enter string) tracing.Stage {
	s.Verdict = overlay.Problem
	if w.SinkRoute == "" {
		s.Found = fmt.Sprintf("dropped by a routing rule of type %s", w.Sink)
		s.Mend = enter + "ip rule show   # or ip -6 rule show; delete the rule of that type"
		return s
	}
	s.Found = fmt.Sprintf("dropped by the route `%s`", w.SinkRoute)
	s.Mend = enter + "ip route del " + w.SinkRoute
	return s
}

func (r EndState) route() tracing.Stage {
	s := r.stage("route", fmt.Sprintf("%s via %s", r.Remote.Addr, r.Local.Link))
	fix := fmt.Sprintf("%sip route replace %s dev %s", r.Local.Enter, r.Remote.Addr, r.Local.Link)
	switch {
	case r.Local.State != "up": // the route disappears with the interface
		s.Found, s.Verdict = "no route while the interface is down", ""
	case r.Route.Sink != "":
		s = dropped(s, r.Route, r.Local.Enter)
	case r.Route.Link == "":
		s.Found, s.Verdict = "no route", overlay.Problem
		s.Mend = fix
	case r.Route.Link != r.Local.Link:
		s.Found, s.Verdict = "via "+r.Route.Link+", which is the wrong interface", overlay.Problem
		s.Mend = fix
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
	if r.Local.State == "up" {
		return s
	}
	s.Found, s.Verdict = r.Local.State, overlay.Problem
	s.Mend = fmt.Sprintf("%sip link set %s up", r.Local.Enter, r.Local.Link)
	if r.Local.State == "" {
		s.Found = "missing"
		s.Mend = fmt.Sprintf("heddle detach %s && heddle attach %[1]s --network %s", r.Local.Name,
			r.Network)
	}
	return s
}

// segment checks the network's parent interface.
func (r EndState) segment(probe tracing.Passage) tracing.Stage {
	s := r.stage("segment", r.Segment+" is up")
	if s.Probe = probe; r.SegmentState != "up" {
		s.Found, s.Verdict = cmp.Or(r.SegmentState, "missing"), overlay.Problem
		s.Mend = fmt.Sprintf("ip link set %s up", r.Segment)
	}
	return s
}

func (r EndState) guard() tracing.Stage {
	s := r.stage("source guard", fmt.Sprintf("%s is assigned to %s", r.Local.Addr, r.Local.Name))
	s.Probe = r.passage(atPort, 0)
	if r.SpoofedFrames > 0 {
		s.Found = fmt.Sprintf("dropped %d frames with spoofed addresses",
			r.SpoofedFrames)
		s.Mend = "heddle doctor   # on " + r.Node + ", to list the addresses"
	}
	return s
}

// tunnel checks the VXLAN device in the network's namespace.
func (r EndState) tunnel(probe int) tracing.Stage {
	s := r.object("tunnel", fmt.Sprintf("vxlan0, VNI %d", r.VNI), r.Differs.Device)
	s.Probe = r.passage(atDevice, probe)
	if s.Probe == tracing.Missed && r.FastPath != nil && r.FastPath.Stage == fastpath.SecondStage {
		s.Probe = "" // the fast path may bypass the device
	}
	return s
}

// underlay checks the route and the path MTU from this host to the other.
func (r EndState) underlay() tracing.Stage {
	s := r.stage(underlayStage, fmt.Sprintf("to %s", r.VTEP))
	s.Probe = r.passage(atHost, 0)
	switch {
	case !r.VTEP.IsValid():
		s.Found, s.Verdict = "the data-path address of "+r.Peer+" is unknown", overlay.Problem
		s.Mend = "heddle doctor   # on " + r.Peer
	case r.HostRoute.Sink != "":
		s = dropped(s, r.HostRoute, "")
	case r.HostRoute.Link == "":
		s.Found, s.Verdict = "no route", overlay.Problem
	case r.Encrypted:
		s.Found = "via WireGuard, " + r.HostRoute.Link
	case len(r.Passed) == 0:
		s.Found = fmt.Sprintf("via %s; %s does not reply to ping, so the path MTU is unknown", r.HostRoute.Link, r.Peer)
	default:
		largest := slices.Max(r.Passed)
		s.Found = fmt.Sprintf("via %s, packets of %d bytes pass", r.HostRoute.Link, largest)
		if largest < r.MTU {
			s.Found += fmt.Sprintf(", but the network needs %d: large packets are dropped", r.MTU)
			s.Verdict = overlay.Problem
			s.Mend = fmt.Sprintf("ip link set %s mtu %d", r.HostRoute.Link, largest)
		}
	}
	return s
}

// arrival returns the stage at which the other node's packets reach this host.
func (r EndState) arrival() tracing.Stage {
	s := r.stage(underlayStage, "from "+r.Peer)
	s.Found, s.Probe = "via "+r.HostRoute.Link, r.passage(atHost, 1)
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

func (r EndState) listener() tracing.Stage {
	s := r.stage(listener, fmt.Sprintf("a process listens on %s", r.Port))
	if s.Found = "listening"; !r.Listens {
		s.Found, s.Verdict = fmt.Sprintf("nothing listens on port %s of %s", r.Port, r.Local.Addr),
			overlay.Problem
		s.Mend = r.Local.Enter + "ss -ltunp   # shows its listening ports"
	}
	return s
}

// missingRecordStage returns the stage for an endpoint of which this node has no record.
func missingRecordStage(r EndState, other overlay.EndpointID) tracing.Stage {
	return tracing.Stage{
		Name: "record", Node: r.Node, Wanted: "the other end is known", Verdict: overlay.Problem,
		Found: fmt.Sprintf("%s has no record of endpoint %s in network %s", r.Node, other.Short(),
			r.Network),
		Mend: "heddle doctor   # on " + r.Node + ", to test the gossip ports",
	}
}

// containsWords reports whether line contains words, delimited by spaces or brackets.
func containsWords(line, words string) bool {
	return strings.Contains(" "+strings.NewReplacer("[", " ", "]", " ").Replace(line)+" ",
		" "+words+" ")
}
