//go:build linux

package trace

import (
	"fmt"
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// EgressIP is the egress IP that applies to a path out of the network.
type EgressIP struct {
	datapath.EgressRule
	Gateway string // the node's name, or "" if there is none

	mayLackReply bool // the probe is a UDP datagram
}

// egressIP returns the egress IP for traffic from the endpoint to an external address, or nil.
func (e inspector) egressIP(desired *datapath.Config, to netip.Addr) *EgressIP {
	if desired == nil {
		return nil
	}
	rules, exists := datapath.TableIn[datapath.EgressIPs](desired, e.network())
	if !exists {
		return nil
	}
	rule, ok := rules.Matcher()(e.r.Local.Addr, to)
	if !ok {
		return nil
	}

	out := &EgressIP{EgressRule: rule, mayLackReply: e.q.Port.Proto == "udp"}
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

const egressIPStage = "egress IP"

// egressIP returns the stage for the path's egress IP, if it has one.
func (r EndState) egressIP(probe tracing.Passage) []tracing.Stage {
	e := r.EgressIP
	if e == nil {
		return nil
	}

	s := r.stage(egressIPStage, e.Name+" has a gateway")
	s.Found = fmt.Sprintf("%s, through node %s", e.Name, e.Gateway)
	s.Probe = probe

	fix := shell.Command("heddle egress inspect %s", e.Name)
	switch e.Action {
	case datapath.EgressForward: // another node is the gateway, and may drop the packet
		if !e.mayLackReply {
			s.Mend = fix
		}
	case datapath.EgressDrop:
		s = faulty(s, e.Name+" has no gateway, so its traffic is dropped", fix)
	case datapath.EgressReject:
		s = faulty(s, fmt.Sprintf("%s has no address in the family of %s, so that traffic is rejected", e.Name, r.Remote.Addr), fix)
	}
	return []tracing.Stage{s}
}
