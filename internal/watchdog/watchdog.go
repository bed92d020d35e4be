// Package watchdog sends the keep-alives without which systemd restarts the daemon (sd_notify(3)).
package watchdog

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"time"
)

const (
	defaultTimeout  = 30 * time.Second
	beatsPerTimeout = 4
)

// TakeTimeout returns the unit's WatchdogSec, or the default. It removes the setting from the
// environment, so that child processes do not inherit it.
func TakeTimeout() time.Duration {
	usec, err := strconv.ParseInt(os.Getenv("WATCHDOG_USEC"), 10, 64)
	_ = os.Unsetenv("WATCHDOG_USEC")
	_ = os.Unsetenv("WATCHDOG_PID")

	if timeout := time.Duration(usec) * time.Microsecond; err == nil && timeout > 0 {
		return timeout
	}
	return defaultTimeout
}

// Watchdog reports to the service manager that the daemon is responsive.
type Watchdog struct {
	Timeout time.Duration
	Notify  func(state string)
	// Probe returns once the daemon has responded, or the context is done.
	Probe func(context.Context)
	Log   *slog.Logger
}

// Run enables the watchdog, and sends keep-alives until ctx is done. The unit does not enable it,
// because after a downgrade it would kill a daemon that sends none.
func (w Watchdog) Run(ctx context.Context) error {
	w.Notify(fmt.Sprint("WATCHDOG_USEC=", w.Timeout.Microseconds()))
	beat := time.NewTicker(w.Timeout / beatsPerTimeout)
	defer beat.Stop()

	var responded <-chan struct{} // nil unless a probe is pending
	missed := 0
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-responded:
			responded, missed = nil, 0
		case <-beat.C:
			if responded == nil {
				responded = w.startProbe(ctx)
				continue
			}
			missed++
		}

		// A restart only adds load to a saturated host, so a slow probe gets a second timeout.
		if missed <= beatsPerTimeout {
			w.Notify("WATCHDOG=1")
		} else if missed == beatsPerTimeout+1 {
			w.Log.Error("the agent is not responding; systemd will restart the daemon unless it recovers")
		}
	}
}

func (w Watchdog) startProbe(ctx context.Context) <-chan struct{} {
	responded := make(chan struct{})
	go func() {
		defer close(responded)
		w.Probe(ctx)
	}()
	return responded
}
