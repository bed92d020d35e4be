package failing

import (
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/problem"
)

const (
	startGrace = time.Minute
	newsAge    = 24 * time.Hour // after which a failure that has never worked is probably intended
)

// facts decide how much a confirmed failure matters.
type facts struct {
	outcome datapath.Outcome
	cause   problem.Cause
	age     time.Duration
	need    need

	isStalled    bool
	hasWorked    bool
	hasNewHolder bool // it has arrived since the last success
	hasStandIn   bool
}

// severity returns "" for a failure that is not reported. A false outage is worse than a missed one.
func (f facts) severity() problem.Severity {
	isUnexplained := f.cause == problem.CauseUnknown || f.cause == problem.CauseOutside
	isHoldersFault := f.cause != problem.CauseDenied && f.cause != problem.CauseLimited && f.cause != problem.CauseNoRoute
	switch {
	case f.need >= required && f.isStalled:
	case f.outcome == datapath.Slow && (isUnexplained || f.cause == problem.CauseNotListening):
		return ""
	case f.isStarting():
		return problem.Advice
	case f.need >= required:
	case !f.hasWorked && (f.cause == problem.CauseOutside || f.cause == problem.CauseNoRoute):
		return ""
	case !f.hasWorked && f.age > newsAge:
		return problem.Advice
	case f.need == unlisted, !f.hasWorked, f.cause == problem.CauseOutside, f.hasStandIn && isHoldersFault:
		return problem.Warning
	}
	return problem.Outage
}

// mayBeIntended reports whether the remedy should offer to silence the failure.
func (f facts) mayBeIntended() bool {
	switch {
	case f.cause == problem.CauseNoRoute || f.isStarting():
		return false
	case f.need >= required: // only a narrower entry would silence it
		return f.need == required && !f.hasWorked && f.outcome == datapath.Refused && f.cause == problem.CauseNotListening
	}
	return f.severity() != problem.Outage || f.cause == problem.CauseNoHolder || f.cause == problem.CauseDenied
}

func (f facts) isStarting() bool {
	return f.outcome == datapath.Refused && f.hasNewHolder && f.cause != problem.CauseDenied && f.age <= startGrace
}
