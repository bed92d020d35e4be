// Package lasting keeps the failures of background tasks from appearing only in the log: those that
// repeat become the node's problems. A task reports each failed attempt, with the time until its next
// one. A failure that is not reported again expires, so a task that recovers or ends has nothing to
// clear. One that retries only on events calls Set instead.
package lasting

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// Never is the retry interval of a task that does not try again before the daemon restarts.
	Never = 100 * 365 * 24 * time.Hour

	minDuration = 30 * time.Second // a shorter failure is only logged
	attemptTime = 10 * time.Second // how long an attempt may take to fail
)

// Failure is a task's latest message.
type Failure struct {
	Message string
	Details string // its log attributes
	Err     error  // the one among them, if any
	Since   time.Time

	nextAttempt, expires time.Time // nextAttempt is zero if it is unknown
}

// Failures holds the current failures, one for each message. The zero value is ready to use, and it is
// safe for concurrent use.
type Failures struct {
	mu        sync.Mutex
	byMessage map[string]Failure
}

// Of returns the failures that a logger's handler keeps, or nil if it keeps none.
func Of(log *slog.Logger) *Failures {
	if h, ok := log.Handler().(interface{ Failures() *Failures }); ok {
		return h.Failures()
	}
	return nil
}

// Warn logs and records a failed attempt. The message must be a constant.
func Warn(log *slog.Logger, retry time.Duration, message string, args ...any) {
	Record(log, retry, message, args...)
	log.Warn(message, args...)
}

// Error is like Warn, at the error level.
func Error(log *slog.Logger, retry time.Duration, message string, args ...any) {
	Record(log, retry, message, args...)
	log.Error(message, args...)
}

// WarnIf is like Warn for a task that logs only some of its attempts.
func WarnIf(isNews bool, log *slog.Logger, retry time.Duration, message string, args ...any) {
	Record(log, retry, message, args...)
	if isNews {
		log.Warn(message, args...)
	}
}

// Record records a failed attempt without logging it.
func Record(log *slog.Logger, retry time.Duration, message string, args ...any) {
	now := time.Now()
	Of(log).add(Failure{Message: message, Since: now, nextAttempt: now.Add(retry), expires: now.Add(retry + attemptTime)}, args)
}

// Set records the result of a task that has no retry interval. A failure is logged once, and lasts until
// a call with the same message and a nil error, which the task must also make when it ends.
func Set(log *slog.Logger, message string, err error) {
	if err == nil {
		Of(log).remove(message)
		return
	}

	now, args := time.Now(), []any{"err", err}
	if isNew := Of(log).add(Failure{Message: message, Since: now, expires: now.Add(Never)}, args); isNew {
		log.Warn(message, args...)
	}
}

func (all *Failures) remove(message string) {
	if all == nil {
		return
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	delete(all.byMessage, message)
}

// add stores a failure with its log attributes, and reports whether it does not continue an earlier one.
func (all *Failures) add(f Failure, args []any) (isNew bool) {
	if all == nil {
		return true
	}

	var details []string
	for _, a := range slog.Group("", args...).Value.Group() {
		details = append(details, fmt.Sprintf("%s: %.500s", a.Key, strings.ReplaceAll(a.Value.String(), "\n", ", ")))
		if err, ok := a.Value.Any().(error); ok {
			f.Err = err
		}
	}
	f.Details = strings.Join(details, ", ")

	all.mu.Lock()
	defer all.mu.Unlock()
	earlier := all.byMessage[f.Message]
	if isNew = !f.Since.Before(earlier.expires); !isNew {
		f.Since = earlier.Since
	}
	if all.byMessage == nil {
		all.byMessage = map[string]Failure{}
	}
	all.byMessage[f.Message] = f
	return isNew
}

// Current returns the failures that last, sorted by message. all may be nil.
func (all *Failures) Current() (current []Failure) {
	if all == nil {
		return nil
	}
	all.mu.Lock()
	defer all.mu.Unlock()

	now := time.Now()
	for _, f := range all.byMessage {
		if cmp.Or(f.nextAttempt, now).Sub(f.Since) >= minDuration && now.Before(f.expires) {
			current = append(current, f)
		}
	}
	slices.SortFunc(current, func(a, b Failure) int { return strings.Compare(a.Message, b.Message) })
	return current
}
