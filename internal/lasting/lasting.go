// Package lasting keeps the failures of background tasks from appearing only in the log. A task reports
// each failed attempt, with the time until its next one. A failure that is not reported again expires, so
// a task that recovers or ends has nothing to clear.
package lasting

import (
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

	nextAttempt, expires time.Time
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
	all := Of(log)
	if all == nil {
		return
	}

	now := time.Now()
	f := Failure{Message: message, Since: now, nextAttempt: now.Add(retry), expires: now.Add(retry + attemptTime)}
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
	if earlier := all.byMessage[message]; now.Before(earlier.expires) {
		f.Since = earlier.Since
	}
	if all.byMessage == nil {
		all.byMessage = map[string]Failure{}
	}
	all.byMessage[message] = f
}

// Current returns the failures that last, sorted by message. all may be nil.
func (all *Failures) Current() (current []Failure) {
	if all == nil {
		return nil
	}
	all.mu.Lock()
	defer all.mu.Unlock()

	for _, f := range all.byMessage {
		if f.nextAttempt.Sub(f.Since) >= minDuration && time.Now().Before(f.expires) {
			current = append(current, f)
		}
	}
	slices.SortFunc(current, func(a, b Failure) int { return strings.Compare(a.Message, b.Message) })
	return current
}
