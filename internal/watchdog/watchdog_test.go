package watchdog

import (
	"context"
	"log/slog"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestKeepAlivesFollowTheProbe(t *testing.T) {
	for delay, wantRestart := range map[time.Duration]bool{0: false, 55 * time.Second: false, 65 * time.Second: true, time.Hour: true} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
			defer cancel()

			var states []string
			expiry := time.AfterFunc(defaultTimeout, cancel)
			defer expiry.Stop()
			_ = Watchdog{
				Timeout: defaultTimeout,
				Log:     slog.New(slog.DiscardHandler),
				Notify: func(state string) {
					states = append(states, state)
					expiry.Reset(defaultTimeout)
				},
				Probe: func(ctx context.Context) {
					select {
					case <-ctx.Done():
					case <-time.After(delay):
					}
				},
			}.Run(ctx)

			if restarted := ctx.Err() == context.Canceled; restarted != wantRestart {
				t.Errorf("with probes of %s: restarted=%v, want %v", delay, restarted, wantRestart)
			}
			if states[0] != "WATCHDOG_USEC=30000000" || states[1] != "WATCHDOG=1" {
				t.Errorf("sent %q, want the timeout and then a keep-alive", states[:2])
			}
		})
	}
}

func TestTakeTimeout(t *testing.T) {
	for usec, want := range map[string]time.Duration{"": defaultTimeout, "0": defaultTimeout, "x": defaultTimeout, "2000000": 2 * time.Second} {
		t.Setenv("WATCHDOG_USEC", usec)
		t.Setenv("WATCHDOG_PID", "1")
		if got := TakeTimeout(); got != want {
			t.Errorf("WATCHDOG_USEC=%s gives %s, want %s", usec, got, want)
		}
		if left := os.Getenv("WATCHDOG_USEC") + os.Getenv("WATCHDOG_PID"); left != "" {
			t.Errorf("%q is left in the environment", left)
		}
	}
}
