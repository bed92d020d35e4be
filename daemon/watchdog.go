//go:build linux

package daemon

import (
	"context"
	"os"
	"time"

	sd "github.com/coreos/go-systemd/v22/daemon"

	"github.com/heddle-net/heddle/internal/watchdog"
)

// startWatchdog makes systemd restart the daemon if it freezes. Starting and stopping have their own
// timeouts.
func (d *Daemon) startWatchdog(timeout time.Duration) {
	if os.Getenv("NOTIFY_SOCKET") == "" {
		return
	}

	d.tasks.start("watchdog", watchdog.Watchdog{
		Timeout: timeout,
		Notify:  func(state string) { _, _ = sd.SdNotify(false, state) },
		Probe:   d.pingAgent,
		Log:     d.core.log,
	}.Run)
}

// pingAgent waits for the agent's event loop, if there is one: a locked node has none, for example.
func (d *Daemon) pingAgent(ctx context.Context) {
	if a, err := d.membership.agent(); err == nil {
		a.Ping(ctx)
	}
}
