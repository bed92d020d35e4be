//go:build linux

package trace

import (
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Results of a probe that got a reply. Any other result is an error message.
const (
	answered = tracing.Answered
	refused  = "refused"
)

// Names of the stages whose verdict the probe's result can override.
const (
	ownFirewall  = "own firewall"
	hostFirewall = "host's firewall"
	listener     = "listener"
)

// joinBoth builds the forward and return paths from the replies of both nodes.
func joinBoth(src, dst reply) (forward, back tracing.Way) {
	forward = join(src, dst, false)
	back = join(dst, src, forward.Fault != nil)
	if back.Fault != nil {
		forward = join(src, dst, true)
	}

	if back.Answer != answered {
		return forward, back
	}
	if forward.Answer == replyLost { // a datagram that the application ignores
		forward.Answer = ignored
	}
	if f := forward.Fault; f != nil && f.IsUnexplained {
		f.Found += ", although ping works: a NIC may be computing checksums incorrectly"
		f.Mend = "heddle doctor   # on " + forward.Stages[0].Node + ", to test checksum offload"
	}
	return forward, back
}

const (
	replyLost = "the probe arrives, but the reply is lost on the return path"
	ignored   = "the probe arrives, but the application does not reply"
)

const underlayStage = "underlay"

// join builds one direction of a path from the replies of its first and last nodes. mayLackReply is
// set if a probe that arrives need not get a reply, as when the opposite direction has a fault.
func join(src, dst reply, mayLackReply bool) (w tracing.Way) {
	w.Answer = src.Answer
	w.Stages = append(stagesOf(src, src.Out), stagesOf(dst, dst.In)...)

	var at int
	arrived := src.gotReply() || dst.Replied
	if arrived {
		at = markPassed(w.Stages, w.Answer == refused)
	} else {
		at = markFault(w.Stages, mayLackReply)
	}

	switch {
	case src.err != nil:
		w.Answer = "unknown"
	case at < 0 && w.Answer == hostinfo.ErrNoAnswer.Error():
		w.Answer = replyLost
	}
	setFault(&w, at)
	return w
}

// setFault makes the stage at an index the path's fault, unless the index is -1.
func setFault(w *tracing.Way, at int) {
	for i := range w.Stages { // keep fixes only on faulty stages
		if s := &w.Stages[i]; i != at && !isProblem(*s) {
			s.Mend = ""
		}
	}
	if at >= 0 {
		fault := w.Stages[at]
		w.Fault = &fault
	}
}

// markPassed records that the probe reached every stage. It returns the index of a stage that is
// faulty nevertheless, or -1. The probe's result overrides what the host's firewall rules and the
// listening sockets suggested.
func markPassed(all []tracing.Stage, isRefused bool) (at int) {
	for i := range all {
		s := &all[i]
		isLastReached := i+1 < len(all) && all[i+1].Probe == tracing.Missed
		if isRefused && s.Name == hostFirewall && isProblem(*s) && isLastReached { // the refusal is the rule's own
			return i
		}
		if s.Name == tracing.GuestStage { // nothing is captured in a guest
			s.Found = guestUnknown
			continue
		}
		if s.Name != tapStage || s.Probe != "" { // an injected probe does not pass the tap
			s.Probe = tracing.Arrived
		}
		if s.Name == hostFirewall || (s.Name == listener && !isRefused) {
			s.Verdict = overlay.Good
		}
	}

	at = slices.IndexFunc(all, isProblem)
	if at >= 0 || !isRefused || len(all) == 0 {
		return at
	}

	// Blame the refusal on the workload's firewall if that blocks something, or else on the last stage.
	at = len(all) - 1
	for i, s := range all {
		if s.Name == ownFirewall && hasFix(s) {
			at = i
		}
	}
	all[at].Found += "; the probe was refused"
	all[at].Verdict = overlay.Problem
	return at
}

// stagesOf returns a copy of stages, or a single stage with the error if the node did not respond.
func stagesOf(r reply, stages []tracing.Stage) []tracing.Stage {
	if r.err == nil {
		return slices.Clone(stages)
	}

	s := tracing.Stage{Name: "node", Node: r.node, Wanted: "reachable", Found: r.err.Error()}
	if overlay.KindOf(r.err) != overlay.Denied { // that error already includes its remedy
		s.Mend = "heddle doctor   # here, to test its ports, then on " + r.node
	}
	return []tracing.Stage{s}
}

// markFault finds and marks the stage at which an unanswered probe was lost. It returns the stage's
// index, or -1 if no stage missed the probe and mayLackReply is set.
//
// The fault lies between the last capture point that saw the probe and the next one that missed it.
// A faulty stage in that range is preferred, then a suspicious one. Failing that, a later stage on
// the same node may be the cause, because nothing is sent to a destination that cannot be resolved.
func markFault(all []tracing.Stage, mayLackReply bool) (at int) {
	lastSeen := 0
	for i, s := range all {
		if s.Probe == tracing.Arrived {
			lastSeen = i
		}
	}
	firstMissed := lastSeen + 1
	for firstMissed < len(all) && all[firstMissed].Probe != tracing.Missed {
		firstMissed++
	}

	between := all[lastSeen:min(firstMissed+1, len(all))]
	nextNode := slices.IndexFunc(all[lastSeen:], func(s tracing.Stage) bool { return s.Node != all[lastSeen].Node })
	restOfNode := all[lastSeen : lastSeen+max(0, nextNode)]
	unsent := all[lastSeen:] // a full limit also holds up the ARP or NDP packets that precede a probe
	if all[lastSeen].Probe == tracing.Arrived {
		unsent = nil
	}
	isFullLimit := func(s tracing.Stage) bool {
		return s.Name == bandwidthStage && hasFix(s) && s.Node == all[lastSeen].Node
	}
	candidates := []struct {
		among []tracing.Stage // starts at lastSeen
		fits  func(tracing.Stage) bool
	}{
		{among: between, fits: isProblem},
		{among: between, fits: isSuspicious},
		{among: restOfNode, fits: isProblem},
		{among: unsent, fits: isFullLimit},
		{among: between, fits: hasFix},
	}
	for _, try := range candidates {
		if i := slices.IndexFunc(try.among, try.fits); i >= 0 {
			if try.among[i].Verdict != "" {
				try.among[i].Verdict = overlay.Problem
			}
			return lastSeen + i
		}
	}

	if firstMissed >= len(all) && mayLackReply {
		return -1
	}
	markLoss(&all[lastSeen], between[len(between)-1])
	return lastSeen
}

// markLoss blames the last capture point that saw the probe. to is the next one.
func markLoss(from *tracing.Stage, to tracing.Stage) {
	from.Found, from.Verdict = strings.TrimPrefix(from.Found+"; ", asWanted+"; "), overlay.Problem
	switch {
	case from.Probe != tracing.Arrived:
		from.Found += "the probe was not sent"
	case from.Node != to.Node:
		from.Found += describeDropBetween(from.Node, to.Node)
	default:
		from.Found += "the probe reaches this stage and goes no further"
		from.IsUnexplained = true
	}
}

func describeDropBetween(from, to string) string {
	return fmt.Sprintf("the probe leaves %s but does not reach %s: the network between the hosts drops it; allow overlay traffic from %[1]s to %[2]s", from, to)
}

// prepend inserts a stage at the start of a path. If the stage is faulty, it becomes the path's
// fault.
func prepend(w *tracing.Way, s tracing.Stage) {
	w.Stages = append([]tracing.Stage{s}, w.Stages...)
	if isProblem(s) {
		w.Fault = &s
	}
}
