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
	"github.com/heddle-net/heddle/internal/diag/doctor"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Reading is what is read at one end of a way.
type Reading struct {
	Node, Peer string // names of the node that reads, and of that at the other end
	Network    string
	Internal   bool           // the network leads nowhere else
	Subnets    []netip.Prefix // of the network
	Here       Workload
	Other      Workload          // its State and Enter are not known here
	Port       overlay.ProtoPort // at which something should listen here; zero: nothing need
	Listens    bool

	Way      hostinfo.Way           // by which the workload sends to the other
	Firewall []doctor.RefusingChain // the workload's own
	Guarded  uint64                 // frames that its source guard has dropped meanwhile
	FastPath *fastpath.Path         // of the network; nil where that is no overlay
	Differs  Differences
	Unread   string // why it is not known what differs

	// VTEP is where frames for the other go; not valid where both are on this node, or it is not
	// known. What follows is about the way there.
	VTEP      netip.Addr
	VNI       uint32
	Encrypted bool
	Outer     datapath.NS  // where frames leave
	Out       hostinfo.Way // from there
	MTU       int          // of the host's link, in bytes
	Passed    []int        // sizes of packets that were answered
	Obstacles []string     // rules of others that drop frames from there

	// Segment is the host's link that the workload stands on, in a network on the host's segment;
	// then there is neither a bridge nor a tunnel.
	Segment, SegmentState string

	Outside bool // the other is an address outside of the network; then Out is the host's way there

	Service    netip.AddrPort // by which the other is reached, too; zero: none
	ServiceErr error          // of a connection by it

	Answer string             // to the probe from here
	Seen   hostinfo.Sightings // by place; of the probe from here, and of the other's
}

// Workload is one end.
type Workload struct {
	Name  string
	Addr  netip.Addr
	MAC   datapath.MAC
	Link  string // its interface
	State string // of that: "up", "down", "no carrier", or "" where it is not there
	Enter string // what begins a command line in its namespace
}

// Differences are what of the kernel's objects on the way is not as wanted; "" is as wanted.
type Differences struct{ Bridge, Port, Neighbor, Entry, Device, Allow, Uplink string }

// saw is what was seen at a place of this node's probe, 0, or the other's, 1.
func (r Reading) saw(place, probe int) (s hostinfo.Sighting) {
	if place < len(r.Seen) && r.Seen[place] != nil {
		s = r.Seen[place][probe]
	}
	return s
}

// passage is whether a probe has come to a place.
func (r Reading) passage(place, probe int) tracing.Passage {
	switch {
	case place >= len(r.Seen) || r.Seen[place] == nil:
		return ""
	case r.Seen[place][probe].Probe:
		return tracing.Arrived
	}
	return tracing.Missed
}

// answered is whether the answer to this node's probe has come to a place.
func (r Reading) answered(place int) tracing.Passage {
	switch {
	case place >= len(r.Seen) || r.Seen[place] == nil:
		return ""
	case r.Seen[place][0].Answer:
		return tracing.Arrived
	}
	return tracing.Missed
}

// stage is one that is as wanted, unless something is said of it afterwards.
func (r Reading) stage(name, wanted string) tracing.Stage {
	return tracing.Stage{
		Name: name, Node: r.Node, Wanted: wanted, Found: asWanted, Verdict: overlay.Good,
	}
}

const asWanted = "as wanted"

// object is a stage of one of heddle's own objects, which is repaired by itself.
func (r Reading) object(name, wanted, differs string) tracing.Stage {
	s := r.stage(name, wanted)
	switch {
	case r.Unread != "":
		s.Found, s.Verdict = r.Unread, ""
	case differs != "":
		s.Found, s.Verdict = differs, overlay.Problem
		s.Mend = "heddle doctor   # on " + r.Node + ", which says what changes it again"
	}
	return s
}

// out are the places that what the workload sends passes here, in their order.
func (r Reading) out() []tracing.Stage {
	var all []tracing.Stage
	if r.Service.IsValid() {
		all = append(all, r.serviceAddress())
	}
	all = append(all, r.firewall(true), r.route())
	if r.Segment != "" {
		return append(all, r.link(r.passage(atWorkload, 0)), r.segment(r.passage(atHost, 0)))
	}
	if !r.Outside {
		all = append(all, r.object("neighbour",
			fmt.Sprintf("%s is at %s", r.Other.Addr, r.Other.MAC), r.Differs.Neighbor))
	}
	all = append(all, r.link(r.passage(atWorkload, 0)), r.guard())
	all = append(append(all, r.fastPath()...), r.bridge())
	switch {
	case r.Outside:
		return append(all, r.uplink(r.passage(atDevice, 0)), r.forwarding(),
			r.hostRoute(r.passage(atHost, 0)))
	case r.Peer == r.Node:
		return all
	}
	return append(all, r.object("forwarding entry",
		fmt.Sprintf("%s is behind %s", r.Other.MAC, r.VTEP), r.Differs.Entry),
		r.tunnel(0), r.underlay())
}

// in are the places that what is for the workload passes here, in their order.
func (r Reading) in() (all []tracing.Stage) {
	if r.Segment != "" {
		seen := r.passage
		if r.Outside {
			seen = func(place, _ int) tracing.Passage { return r.answered(place) }
		}
		all = append(all, r.segment(seen(atHost, 1)), r.link(seen(atWorkload, 1)),
			r.firewall(false))
		if r.Port.Port != 0 {
			all = append(all, r.listener())
		}
		return all
	}
	if r.Outside {
		return []tracing.Stage{
			r.hostRoute(r.answered(atHost)), r.uplink(r.answered(atDevice)), r.bridge(),
			r.link(r.answered(atWorkload)), r.firewall(false),
		}
	}
	if r.Peer != r.Node {
		all = []tracing.Stage{
			r.arrival(), r.hostFirewall(), r.object("allow-set",
				fmt.Sprintf("frames of %s from %s are let in", r.Network, r.VTEP), r.Differs.Allow),
			r.tunnel(1),
		}
	}
	all = append(all, r.bridge(), r.link(r.passage(atWorkload, 1)), r.firewall(false))
	if r.Port.Port != 0 {
		all = append(all, r.listener())
	}
	return all
}

// fastPath says which of the places after it the frames pass by, where they can.
func (r Reading) fastPath() []tracing.Stage {
	if r.FastPath == nil || r.Outside {
		return nil
	}
	s := r.stage("fast path", "")
	s.Found = r.FastPath.String()
	return []tracing.Stage{s}
}

// bridge is the network's, with the workload's port, which is down with its interface.
func (r Reading) bridge() tracing.Stage {
	port := r.Differs.Port
	if r.Here.State != "up" {
		port = ""
	}
	return r.object("bridge", "br0 with a port of "+r.Here.Name, cmp.Or(r.Differs.Bridge, port))
}

// firewall is the workload's own: what it sends passes some chains, and what comes all of them,
// since the answer leaves again. That they refuse something is no fault; but where the way breaks
// off here, it is why.
func (r Reading) firewall(out bool) tracing.Stage {
	s := r.stage(ownFirewall, r.Here.Name+" refuses nothing of this")
	s.Found = "it has none"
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
	s.Found = overlay.Several(names) + " refuses some packets"
	s.Mend = doctor.MendFirewall(doctor.UnresponsiveWorkload{
		Name: r.Here.Name, Enter: r.Here.Enter, Firewall: chains, Subnets: r.Subnets,
	})
	return s
}

// dropped returns the stage with the route or routing rule that drops its packets. enter is the
// command prefix that enters the namespace.
func dropped(s tracing.Stage, w hostinfo.Way, enter string) tracing.Stage {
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

func (r Reading) route() tracing.Stage {
	s := r.stage("route", fmt.Sprintf("%s by %s", r.Other.Addr, r.Here.Link))
	mend := fmt.Sprintf("%sip route replace %s dev %s", r.Here.Enter, r.Other.Addr, r.Here.Link)
	switch {
	case r.Here.State != "up": // without its interface it has none
		s.Found, s.Verdict = "none while the interface is not up", ""
	case r.Way.Sink != "":
		s = dropped(s, r.Way, r.Here.Enter)
	case r.Way.Link == "":
		s.Found, s.Verdict = "there is none", overlay.Problem
		s.Mend = mend
	case r.Way.Link != r.Here.Link:
		s.Found, s.Verdict = "by "+r.Way.Link+", which leads elsewhere", overlay.Problem
		s.Mend = mend
	}
	return s
}

// link is the workload's interface. Its probe is looked for where it leaves, or comes in.
func (r Reading) link(probe tracing.Passage) tracing.Stage {
	s := r.stage("interface", fmt.Sprintf("%s with %s is up", r.Here.Link, r.Here.Addr))
	s.Probe = probe
	if r.Here.State == "up" {
		return s
	}
	s.Found, s.Verdict = r.Here.State, overlay.Problem
	s.Mend = fmt.Sprintf("%sip link set %s up", r.Here.Enter, r.Here.Link)
	if r.Here.State == "" {
		s.Found = "it is not there"
		s.Mend = fmt.Sprintf("heddle detach %s && heddle attach %[1]s --network %s", r.Here.Name,
			r.Network)
	}
	return s
}

// segment is the host's link to the segment that a network is on.
func (r Reading) segment(probe tracing.Passage) tracing.Stage {
	s := r.stage("segment", r.Segment+" is up")
	if s.Probe = probe; r.SegmentState != "up" {
		s.Found, s.Verdict = cmp.Or(r.SegmentState, "it is not there"), overlay.Problem
		s.Mend = fmt.Sprintf("ip link set %s up", r.Segment)
	}
	return s
}

func (r Reading) guard() tracing.Stage {
	s := r.stage("source guard", fmt.Sprintf("%s is %s's own address", r.Here.Addr, r.Here.Name))
	s.Probe = r.passage(atPort, 0)
	if r.Guarded > 0 {
		s.Found = fmt.Sprintf("%d frames with addresses that are not its own were dropped",
			r.Guarded)
		s.Mend = "heddle doctor   # on " + r.Node + ", which names the addresses"
	}
	return s
}

// tunnel is the VXLAN device, by which frames leave the network's namespace or come in.
func (r Reading) tunnel(probe int) tracing.Stage {
	s := r.object("tunnel", fmt.Sprintf("vxlan0, VNI %d", r.VNI), r.Differs.Device)
	s.Probe = r.passage(atDevice, probe)
	if s.Probe == tracing.Missed && r.FastPath != nil && r.FastPath.Stage == fastpath.SecondStage {
		s.Probe = "" // it need not come here
	}
	return s
}

// underlay is the way from this host to the other, with the largest packets that pass.
func (r Reading) underlay() tracing.Stage {
	s := r.stage("underlay", fmt.Sprintf("to %s", r.VTEP))
	s.Probe = r.passage(atHost, 0)
	switch {
	case !r.VTEP.IsValid():
		s.Found, s.Verdict = "it is not known where "+r.Peer+" takes frames", overlay.Problem
		s.Mend = "heddle doctor   # on " + r.Peer
	case r.Out.Sink != "":
		s = dropped(s, r.Out, "")
	case r.Out.Link == "":
		s.Found, s.Verdict = "there is no route", overlay.Problem
	case r.Encrypted:
		s.Found = "by WireGuard, " + r.Out.Link
	case len(r.Passed) == 0:
		s.Found = fmt.Sprintf("by %s; %s answers to no echo requests, so that it is not known which packets pass", r.Out.Link, r.Peer)
	default:
		most := slices.Max(r.Passed)
		s.Found = fmt.Sprintf("by %s, packets of %d bytes pass", r.Out.Link, most)
		if most < r.MTU {
			s.Found += fmt.Sprintf(", and those of %d, which the link says that it carries, do not: large packets vanish", r.MTU)
			s.Verdict = overlay.Problem
			s.Mend = fmt.Sprintf("ip link set %s mtu %d", r.Out.Link, most)
		}
	}
	return s
}

// arrival is where frames of the other node come to this host.
func (r Reading) arrival() tracing.Stage {
	s := r.stage("underlay", "from "+r.Peer)
	s.Found, s.Probe = "by "+r.Out.Link, r.passage(atHost, 1)
	return s
}

// hostFirewall is what others than heddle drop of the frames.
func (r Reading) hostFirewall() tracing.Stage {
	s := r.stage(hostFirewall, "VXLAN is let in")
	if r.Encrypted {
		s.Wanted = "WireGuard is let in"
	}
	s.Found = "no rule is seen to drop it"
	if len(r.Obstacles) > 0 {
		s.Found, s.Mend = doctor.Cut(r.Obstacles[0])
		s.Verdict = overlay.Problem
	}
	return s
}

func (r Reading) listener() tracing.Stage {
	s := r.stage(listener, fmt.Sprintf("a program at %s", r.Port))
	if s.Found = "it is there"; !r.Listens {
		s.Found, s.Verdict = fmt.Sprintf("nothing listens at %s of %s", r.Port, r.Here.Addr),
			overlay.Problem
		s.Mend = r.Here.Enter + "ss -ltunp   # shows where its programs listen"
	}
	return s
}

// unknown is said where this node has not heard of the other end.
func unknown(r Reading, other overlay.EndpointID) tracing.Stage {
	return tracing.Stage{
		Name: "record", Node: r.Node, Wanted: "the other end is known", Verdict: overlay.Problem,
		Found: fmt.Sprintf("%s has not heard of endpoint %s in network %s", r.Node, other.Short(),
			r.Network),
		Mend: "heddle doctor   # on " + r.Node + ", which tries gossip's ports",
	}
}

// has says whether a line has a word.
func has(line, words string) bool {
	return strings.Contains(" "+strings.NewReplacer("[", " ", "]", " ").Replace(line)+" ",
		" "+words+" ")
}
