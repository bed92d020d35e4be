//go:build linux

package trace

import (
	"cmp"
	"net/netip"

	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/policy"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Policies evaluates the network policies that are in force on a node.
type Policies interface {
	// Evaluate returns a network's policy, or nil, and its verdict for a new connection.
	Evaluate(id overlay.NetworkID, from netip.Addr, to netip.AddrPort, proto string) (*overlay.NetworkPolicy, policy.Verdict)
	// PartyAt returns what an address counts as for the policy of a network, without its DNS names.
	PartyAt(z *zone.Zone, a netip.Addr) policy.Party
}

const policyStageName = "policy"

// policyStage returns the stage that names the rule for a probe, or nil if there is no policy. A
// zero port stands for an echo request.
func (n Node) policyStage(id overlay.NetworkID, from, to netip.Addr, port overlay.ProtoPort) *tracing.Stage {
	p, verdict := n.Policies.Evaluate(id, from, netip.AddrPortFrom(to, port.Port), protocolOf(port))
	if p == nil {
		return nil
	}

	s := &tracing.Stage{
		Name:    policyStageName,
		Node:    n.Name,
		Wanted:  "a rule allows it",
		Found:   policy.Explain(p, verdict),
		Verdict: overlay.Good,
	}
	if !verdict.Allowed && p.Enforced() {
		s.Verdict = overlay.Problem
		if policy.UsesHost(p) && (n.isAttachedHost(id, from) || n.isAttachedHost(id, to)) {
			s.Found += "; " + policy.AttachedHostHint
		}
		s.Mend = n.policyFix(n.Zones[id], p, from, to, port)
	}
	return s
}

// policyFix returns the explainer's remedy for a denied probe, and its reason.
func (n Node) policyFix(z *zone.Zone, p *overlay.NetworkPolicy, from, to netip.Addr, port overlay.ProtoPort) string {
	at := func(a netip.Addr) (h holder) {
		if r := z.RecordAt(a); r != nil {
			h.name, h.node.name = r.Workload, cmp.Or(n.Nodes[r.Owner].Name, n.Name)
		}
		h.party = n.Policies.PartyAt(z, a)
		return h
	}
	client, h, network := at(from), at(to), z.Network
	network.Policy = p

	f := failure{network: &network, clientName: client.name, node: client.node.name}
	c := f.deniedFlow(policy.Flow{From: client.party, To: h.party, Proto: protocolOf(port), Port: port.Port}, &h)
	return c.asMend(shell.Command("heddle policy show %s", z.Name)) + "; connections fail because " + c.reason
}

func (n Node) isAttachedHost(id overlay.NetworkID, ip netip.Addr) bool {
	z := n.Zones[id]
	if z == nil {
		return false
	}
	record := z.RecordAt(ip)
	return record != nil && record.Host
}

// protocolOf returns the protocol of the probe to a port.
func protocolOf(port overlay.ProtoPort) string {
	if port.Port == 0 {
		return overlay.ProtoICMP
	}
	return cmp.Or(port.Proto, "tcp")
}

// namePolicy copies the finding of the policy stage to the summary of a trace.
func namePolicy(t tracing.Trace) tracing.Trace {
	for _, s := range t.There.Stages {
		if s.Name == policyStageName {
			t.Policy = s.Found
		}
	}
	return t
}

func (r reply) isDenied() bool { return r.Policy != nil && isProblem(*r.Policy) }

// joinUnderPolicy is like joinBoth, but does not mistake a probe that the policy drops for a fault
// elsewhere. Most policies allow only one direction, and so drop the destination's own probe.
// proto is the protocol of the source's probe.
func joinUnderPolicy(src, dst reply, proto string) (forward, back tracing.Way) {
	isReplyLost := !src.gotReply() && dst.sentReply(proto)
	switch {
	case !dst.isDenied():
		forward, back = joinBoth(src, dst)
		if !isReplyLost || back.Fault != nil {
			return forward, back
		}
	case src.gotReply():
		dst.Answer = answered
		forward, back = joinBoth(src, dst)
		back.Answer = "replies arrive"
		return forward, back
	case src.isDenied() && !isReplyLost: // the forward path has that fault
		return join(src, dst, false), tracing.Way{Answer: "not tested: the policy denies both directions"}
	}

	if isReplyLost {
		return join(src, dst, true), followLostReply(src, dst)
	}

	back = inspectReturn(src, dst)
	forward = join(src, dst, back.Fault != nil)
	if forward.Answer == replyLost && back.Fault == nil {
		forward.Answer = ignored
	}
	return forward, back
}

// withPolicy adds the source's policy stage to a forward path. If the policy explains why there was
// no reply, that stage replaces the others.
func withPolicy(w tracing.Way, src reply) tracing.Way {
	if src.Policy == nil {
		return w
	}
	if src.isDenied() && !src.gotReply() {
		return tracing.Way{
			Answer: "dropped by the network's policy",
			Stages: []tracing.Stage{*src.Policy},
			Fault:  src.Policy,
		}
	}

	s := *src.Policy
	if src.isDenied() {
		s.Found += ", but the probe passed"
		s.Mend = "heddle doctor   # on " + s.Node + ", to check that the policy is installed"
	}
	prepend(&w, s)
	return w
}
