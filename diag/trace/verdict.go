//go:build linux

package trace

import (
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// faulty returns s as a problem, with what was found and the command that fixes it. fix may be "".
func faulty(s tracing.Stage, found, fix string) tracing.Stage {
	s.Verdict = overlay.Problem
	s.Found = found
	s.Mend = fix
	return s
}

// inconclusive returns s without a verdict, with the reason why it could not be checked.
func inconclusive(s tracing.Stage, reason string) tracing.Stage {
	s.Verdict = ""
	s.Found = reason
	return s
}

func isProblem(s tracing.Stage) bool { return s.Verdict == overlay.Problem }

// hasFix reports whether a stage suggests a command. A good stage does so if it may drop packets.
func hasFix(s tracing.Stage) bool { return s.Mend != "" }

// isSuspicious reports whether a stage was inspected and may drop packets.
func isSuspicious(s tracing.Stage) bool { return hasFix(s) && s.Verdict != "" }
