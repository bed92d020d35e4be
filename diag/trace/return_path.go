//go:build linux

package trace

import (
	"slices"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// The destination's own ping normally tests the return path. This file covers the cases in which
// that is not enough: the policy denies the ping, or the ping passes but the reply to the source's
// probe does not.

// forReplies returns the state in which the replies take the place of the probes that travel in
// their direction.
func (r EndState) forReplies() EndState {
	seen := make(hostinfo.CaptureResults, len(r.Seen))
	for i, at := range r.Seen {
		if at != nil {
			seen[i] = []hostinfo.CaptureResult{
				ownProbe:   {Probe: at[otherProbe].Answer},
				otherProbe: {Probe: at[ownProbe].Answer},
			}
		}
	}
	r.Seen = seen
	return r
}

// gotReply reports whether this end's probe was answered or refused.
func (r reply) gotReply() bool { return r.Answer == answered || r.Answer == refused }

// sentReply reports whether this end replied to the other end's probe. Replied is also set for a
// datagram that the application ignores.
func (r reply) sentReply(proto string) bool {
	if r.Replied && proto != "udp" {
		return true
	}
	return slices.ContainsFunc(r.ReplyOut, func(s tracing.Stage) bool { return s.Probe == tracing.Arrived })
}

// replyStages returns the stages that a reply passes from dst to src.
func replyStages(src, dst reply) []tracing.Stage {
	orInspected := func(followed, others []tracing.Stage) []tracing.Stage {
		if followed == nil { // that end has not sent or followed a probe
			return withoutProbes(others)
		}
		return followed
	}
	out := stagesOf(dst, orInspected(dst.ReplyOut, dst.Out))
	in := stagesOf(src, orInspected(src.ReplyIn, src.In))
	return append(out, in...)
}

func withoutProbes(stages []tracing.Stage) []tracing.Stage {
	stages = slices.Clone(stages)
	for i := range stages {
		stages[i].Probe = ""
	}
	return stages
}

// followLostReply returns the return path of a reply that was sent and did not arrive. It always has
// a fault.
func followLostReply(src, dst reply) tracing.Way {
	w := tracing.Way{Answer: "the reply is lost", Stages: replyStages(src, dst)}
	setFault(&w, markFault(w.Stages, false))
	return w
}

// inspectReturn returns a return path that no packet of the destination has taken.
func inspectReturn(src, dst reply) tracing.Way {
	w := tracing.Way{Stages: withoutProbes(replyStages(src, dst))}
	for i, s := range w.Stages {
		if s.Name == hostFirewall && dst.Tunnel == answered {
			w.Stages[i].Verdict = overlay.Good
		}
	}

	at := slices.IndexFunc(w.Stages, isProblem)
	tunnelFails := dst.Replied && dst.Tunnel == hostinfo.ErrNoAnswer.Error()
	underlay := slices.IndexFunc(w.Stages, isUnderlay)
	if at < 0 && tunnelFails && underlay >= 0 {
		at = underlay
		w.Stages[at].Found = describeDropBetween(dst.node, src.node)
		w.Stages[at].Verdict = overlay.Problem
	}
	setFault(&w, at)

	switch {
	case w.Fault != nil:
		w.Answer = "problem found"
	case dst.Tunnel == answered:
		w.Answer = "the policy denies ping in this direction, but it works between the gateways"
	default:
		w.Answer = "the policy denies ping in this direction; no problem found by inspection"
	}
	return w
}

func isUnderlay(s tracing.Stage) bool { return s.Name == underlayStage }
