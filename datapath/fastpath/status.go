package fastpath

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/heddle-net/heddle/datapath"
)

// Stage is how much of the kernel's own way frames pass by.
type Stage int

const (
	Off         Stage = iota // none of it
	FirstStage               // the source guard's rules and the bridge
	SecondStage              // also the VXLAN device, and the host's IP stack with its rules
)

// Path is a stage, and why it is not the next.
type Path struct {
	Stage  Stage
	Reason error // nil on the second stage
}

func (p Path) String() string {
	name := [...]string{"off", "first stage", "second stage"}[p.Stage]
	if p.Reason == nil {
		return name
	}
	return fmt.Sprintf("%s: %v", name, p.Reason)
}

// Reasons that are nobody's fault.
var (
	errTurnedOff = errors.New("fast-path is false in the daemon's configuration")
	errUnused    = errors.New("no overlay network is on this node")
	errNotYet    = errors.New("the programs are not attached yet")
	errEncrypted = errors.New("the network is encrypted")
	errInternal  = errors.New("the network is internal")
	errNoUplinks = errors.New("the networks on this node are encrypted or internal")
)

// IsFault says whether the fast path is off although it is wanted.
func (p Path) IsFault() bool {
	return p.Stage == Off && p.Reason != errTurnedOff && p.Reason != errUnused &&
		p.Reason != errNotYet
}

// Status says which path frames take.
type Status struct {
	Host     Path                 // the best that a network can have here
	Networks map[datapath.NS]Path // of the overlays
	LeftOut  int                  // entries without room in the maps; their frames take the bridge
}

// Status may be asked for by any goroutine.
func (l *Loop) Status() Status { return l.forwarding.status() }

func (f *forwarding) status() Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := Status{Host: Path{Off, f.off}, Networks: map[datapath.NS]Path{}}
	if f.off == nil {
		if s.Host.Stage = SecondStage; f.view.underlay.Index == 0 {
			s.Host = Path{FirstStage, cmp.Or(f.view.underlay.obstacle, errNotYet)}
		}
		s.LeftOut = f.sources.leftOut + f.destinations.leftOut + f.senders.leftOut
	}
	for ns, n := range f.view.networks {
		s.Networks[ns] = f.view.pathOf(n, s.Host)
	}
	return s
}

func (v view) pathOf(n *network, host Path) Path {
	switch a := v.attached[n.ns]; {
	case host.Stage == Off:
		return host
	case a != nil && a.err != nil:
		return Path{Off, a.err}
	case a == nil || a.device == 0:
		return Path{Off, errNotYet}
	case n.isEncrypted():
		return Path{FirstStage, errEncrypted}
	case !n.hasUplink():
		return Path{FirstStage, errInternal}
	case !v.onSecondStage(a):
		return Path{FirstStage, cmp.Or(host.Reason, errNotYet)}
	}
	return host
}

// Traffic is what the programs have carried of a network past the counters of its links.
type Traffic struct {
	Ports, Device datapath.LinkTraffic // what all ports, and the VXLAN device, would have counted
	// HostEnd is the host's end of the uplink, or "". What that has sent is what came from outside:
	// the uplink itself counts the second stage's frames as received, too.
	HostEnd string
}

// Traffic may be asked for by any goroutine.
func (l *Loop) Traffic(ns datapath.NS) Traffic { return l.forwarding.traffic(ns) }

func (f *forwarding) traffic(ns datapath.NS) (all Traffic) {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := f.view.networks[ns]
	if n == nil {
		return all
	}
	all.HostEnd = n.uplink.peer.Name
	var byCPU []traffic
	if f.objects != nil {
		_ = f.objects.maps[trafficMap].Lookup(n.vxlan.VNI, &byCPU) // none before it has programs
	}
	for _, t := range byCPU {
		all.Ports.SentPackets += t.Delivered.Packets
		all.Ports.SentBytes += t.Delivered.Bytes
		all.Device.SentPackets += t.Encapsulated.Packets
		all.Device.SentBytes += t.Encapsulated.Bytes
		all.Device.ReceivedPackets += t.Decapsulated.Packets
		all.Device.ReceivedBytes += t.Decapsulated.Bytes
	}
	return all
}
