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
	cause   Cause
	age     time.Duration

	hasWorked    bool
	hasNewHolder bool // it has arrived since the last success
	hasStandIn   bool
}

// severity returns "" for a failure that is not reported. A false outage is worse than a missed one.
func (f facts) severity() problem.Severity {
	isUnexplained := f.cause == Unknown || f.cause == Outside
	isHoldersFault := f.cause != Denied && f.cause != Limited && f.cause != NoRoute
	switch {
	case f.outcome == datapath.Slow && (isUnexplained || f.cause == NotListening):
		return ""
	case f.isStarting():
		return problem.Advice
	case !f.hasWorked && (f.cause == Outside || f.cause == NoRoute):
		return ""
	case !f.hasWorked && f.age > newsAge:
		return problem.Advice
	case !f.hasWorked, f.cause == Outside, f.hasStandIn && isHoldersFault:
		return problem.Warning
	}
	return problem.Outage
}

func (f facts) isStarting() bool {
	return f.outcome == datapath.Refused && f.hasNewHolder && f.cause != Denied && f.age <= startGrace
}
