package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/internal/duration"
	"github.com/heddle-net/heddle/overlay"
)

// maintenanceWait paces the wait for the drain or activation of a node or of workloads. It prints each
// warning once, and shows progress in logs as well as on a terminal.
type maintenanceWait struct {
	cli            *cli
	availability   overlay.Availability
	timeout, grace *time.Duration // nil unless the flag is given

	began, nextProgress time.Time
	settled             time.Time // since when only connections are left
	shown               string
}

// newMaintenanceWait returns a wait, and adds its flags to a command.
func (c *cli) newMaintenanceWait(cmd *cobra.Command, availability overlay.Availability) *maintenanceWait {
	w := &maintenanceWait{cli: c, availability: availability}
	parse := func(option, s string) (*time.Duration, error) {
		d, err := parseTimeout(option, s)
		return &d, err
	}

	trimmedFlag(cmd.Flags(), &w.timeout, "timeout", "time", "how long to wait; 0 does not wait (default 2m)", parse)
	if availability == overlay.Drain {
		trimmedFlag(cmd.Flags(), &w.grace, "grace", "time",
			"wait only this long for open connections, then warn and succeed; extends the default timeout", parse)
	}
	return w
}

func (w *maintenanceWait) begin() {
	w.began = time.Now()
	w.nextProgress = w.began.Add(progressDelay)
}

// limit returns the timeout.
func (w *maintenanceWait) limit() time.Duration {
	switch {
	case w.timeout != nil:
		return *w.timeout
	case w.grace != nil:
		return duration.Sum(defaultMaintenanceTimeout, *w.grace)
	}
	return defaultMaintenanceTimeout
}

func (w *maintenanceWait) hasExpired() bool { return time.Since(w.began) >= w.limit() }

func (w *maintenanceWait) sinceSettled() time.Duration {
	if w.settled.IsZero() {
		return 0
	}
	return time.Since(w.settled)
}

// withinGrace returns the connections that are still to be waited for. Its first call starts the grace period.
func (w *maintenanceWait) withinGrace(connections []string) []string {
	if w.settled.IsZero() {
		w.settled = time.Now()
	}
	if len(connections) == 0 || w.grace == nil || w.sinceSettled() < *w.grace {
		return connections
	}

	w.warn("the grace period has ended; no longer waiting for " + overlay.Several(connections))
	return nil
}

// graceHint returns the end of the error for a drain that only connections have kept from finishing.
func (w *maintenanceWait) graceHint() string {
	if w.settled.IsZero() || w.grace != nil {
		return ""
	}
	return ", or add --grace 10s to finish despite clients that keep their connections open"
}

func (w *maintenanceWait) warn(warnings ...string) { w.cli.warnEach(warnings) }

// pause shows what is pending, and sleeps until the next poll.
func (w *maintenanceWait) pause(ctx context.Context, pending string) error {
	if pending != "" && pending != w.shown && time.Now().After(w.nextProgress) {
		w.cli.note("waiting for %s", pending)
		w.shown, w.nextProgress = pending, time.Now().Add(progressInterval)
	}

	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(maintenancePollInterval):
		return nil
	}
}
