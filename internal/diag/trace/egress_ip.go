//go:build linux

package trace

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// EgressIP is the egress IP that applies to a path out of the network.
type EgressIP struct {
	datapath.EgressRule
	Gateway string // the node's name, or "" if there is none
}

// egressIP returns the egress IP for traffic from the endpoint to an external address, or nil.
func (e inspector) egressIP(want *datapath.Config, to netip.Addr) *EgressIP {
	if want == nil {
		return nil
	}
	i := slices.IndexFunc(want.EgressIPs, func(o datapath.EgressIPs) bool { return o.NS == e.network() })
	if i < 0 {
		return nil
	}
	rule, ok := want.EgressIPs[i].Matcher()(e.r.Local.Addr, to)
	if !ok {
		return nil
	}
	out := &EgressIP{EgressRule: rule}
	for _, n := range e.Nodes {
		if rule.Action == datapath.EgressForward && n.Number == uint32(rule.Mark) {
			out.Gateway = n.Name
		}
	}
	if rule.Action == datapath.EgressTranslate {
		out.Gateway = e.Name
	}
	return out
}

// leavesHere reports whether the traffic leaves through this node's uplink, as it does without an
// egress IP.
func (e *EgressIP) leavesHere() bool { return e == nil || e.Action == datapath.EgressTranslate }

// egressIP returns the stage for the path's egress IP, if it has one.
func (r EndState) egressIP(probe tracing.Passage) []tracing.Stage {
	e := r.EgressIP
	if e == nil {
		return nil
	}
	s := r.stage("egress IP", e.Name+" has a gateway")
	s.Found, s.Probe = fmt.Sprintf("%s, through node %s", e.Name, e.Gateway), probe
	s.Mend = "heddle egress inspect " + e.Name
	switch e.Action {
	case datapath.EgressDrop:
		s.Found, s.Verdict = e.Name+" has no gateway, so its traffic is dropped", overlay.Problem
	case datapath.EgressReject:
		s.Found, s.Verdict = fmt.Sprintf("%s has no address in the family of %s, so that traffic is rejected", e.Name, r.Remote.Addr), overlay.Problem
	case datapath.EgressTranslate:
		s.Mend = ""
	}
	return []tracing.Stage{s}
}
