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

// Answers to a probe; others are errors.
const (
	answered = "answered"
	refused  = "refused"
)

// Names of stages about which more is said than how they were read.
const (
	ownFirewall  = "own firewall"
	hostFirewall = "host's firewall"
	listener     = "listener"
)

// joinBoth makes both ways of what the nodes at two ends tell.
func joinBoth(near, far reply) (there, back tracing.Way) {
	there = join(near, far, false)
	back = join(far, near, there.Fault != nil)
	if back.Fault != nil {
		there = join(near, far, true)
	}
	if back.Answer != answered {
		return there, back
	}
	if there.Answer == lostAnswer { // a datagram that the program does not know
		there.Answer = "the probe arrives, and nobody answers it"
	}
	if f := there.Fault; f != nil && strings.HasSuffix(f.Found, noFurther) {
		f.Found += ", though echo requests pass: a device may fill in checksums wrongly"
		f.Mend = "heddle doctor   # on " + there.Stages[0].Node + ", which tries checksums"
	}
	return there, back
}

const lostAnswer = "the probe arrives; its answer is lost on the way back"

// noFurther is said where nothing explains why a probe is lost on a node.
const noFurther = "the probe comes here, and goes no further"

// join makes one way of what the nodes at its beginning and its end tell. Where the other way has a
// fault, that is why a probe which arrives is not answered.
func join(near, far reply, otherFails bool) (w tracing.Way) {
	w.Answer = near.Answer
	w.Stages = append(told(near, near.Out), told(far, far.In)...)
	at := -1
	switch {
	case w.Answer == answered || w.Answer == refused || far.Replied:
		at = passed(w.Stages, w.Answer == refused)
	default:
		at = breaks(w.Stages, otherFails)
	}
	switch {
	case near.err != nil:
		w.Answer = "nobody knows"
	case at < 0 && w.Answer == hostinfo.ErrNoAnswer.Error():
		w.Answer = lostAnswer
	}
	for i := range w.Stages { // what mends it stands where it is at fault
		if s := &w.Stages[i]; i != at && !isProblem(*s) {
			s.Mend = ""
		}
	}
	if at >= 0 {
		fault := w.Stages[at]
		w.Fault = &fault
	}
	return w
}

// passed notes that the probe has come to all places, and finds what is not as it should be all the
// same, or -1. What was read of rules and programs counts less than that.
func passed(all []tracing.Stage, isRefused bool) (at int) {
	for i := range all {
		s := &all[i]
		s.Probe = tracing.Arrived
		if s.Name == hostFirewall || s.Name == listener && !isRefused {
			s.Verdict = overlay.Good
		}
	}
	at = slices.IndexFunc(all, isProblem)
	if at >= 0 || !isRefused || len(all) == 0 {
		return at
	}
	at = len(all) - 1
	for i, s := range all {
		if s.Name == ownFirewall && s.Mend != "" {
			at = i
		}
	}
	all[at].Found += "; the probe is refused"
	all[at].Verdict = overlay.Problem
	return at
}

// told are a node's stages, or that it did not answer.
func told(r reply, stages []tracing.Stage) []tracing.Stage {
	if r.err == nil {
		return slices.Clone(stages)
	}
	s := tracing.Stage{Name: "node", Node: r.node, Wanted: "it answers", Found: r.err.Error()}
	if overlay.KindOf(r.err) != overlay.Denied { // which says what to do
		s.Mend = "heddle doctor   # here, which tries its ports, then on " + r.node
	}
	return []tracing.Stage{s}
}

func isProblem(s tracing.Stage) bool { return s.Verdict == overlay.Problem }

// breaks finds where a way breaks off that has no answer, and marks it; -1 is where the other way
// explains it. It is between the last place to which the probe has come and the next one where it
// was looked for. What is not as it should be there is why; else what may be. Without either it may
// be what comes later on the same node: who is not found there is not sent anything.
func breaks(all []tracing.Stage, otherFails bool) (at int) {
	last := 0
	for i, s := range all {
		if s.Probe == tracing.Arrived {
			last = i
		}
	}
	next := last + 1
	for next < len(all) && all[next].Probe != tracing.Missed {
		next++
	}
	between := all[last:min(next+1, len(all))]
	later := slices.IndexFunc(all[last:], func(s tracing.Stage) bool {
		return s.Node != all[last].Node
	})
	for _, try := range []struct {
		among []tracing.Stage
		fits  func(tracing.Stage) bool
	}{
		{between, isProblem},
		{between, func(s tracing.Stage) bool { return s.Mend != "" && s.Verdict != "" }},
		{all[last : last+max(0, later)], isProblem},
		{between, func(s tracing.Stage) bool { return s.Mend != "" }},
	} {
		if i := slices.IndexFunc(try.among, try.fits); i >= 0 {
			if try.among[i].Verdict != "" {
				try.among[i].Verdict = overlay.Problem
			}
			return last + i
		}
	}
	if next >= len(all) && otherFails {
		return -1
	}
	all[last].Found = strings.TrimPrefix(all[last].Found+"; ", asWanted+"; ") + lost(between)
	all[last].Verdict = overlay.Problem
	return last
}

// lost says what is known where nothing explains it: between is from the last place to which the
// probe has come to the next one.
func lost(between []tracing.Stage) string {
	from, to := between[0], between[len(between)-1]
	switch {
	case from.Probe != tracing.Arrived:
		return "nothing is sent"
	case from.Node != to.Node:
		return fmt.Sprintf("the probe leaves %s and does not come to %s: what lies between the hosts drops it; let frames pass there, from %[1]s to %[2]s", from.Node, to.Node)
	}
	return noFurther
}

// begin puts a stage before all others. Where it is at fault, the others matter less.
func begin(w *tracing.Way, s tracing.Stage) {
	w.Stages = append([]tracing.Stage{s}, w.Stages...)
	if isProblem(s) {
		w.Fault = &s
	}
}
