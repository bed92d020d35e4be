//go:build linux

package harness

import (
	"fmt"
	"os"
	"runtime"
	"time"
)

// newIdleMeter returns a function to poll. About once a second, it reports whether over a third of the
// CPU time was left since it last did.
func newIdleMeter() (hasRoom func() bool) {
	since, before := time.Now(), idleSeconds()
	return func() bool {
		window := time.Since(since)
		if window < time.Second {
			return false
		}
		now := idleSeconds()
		share := (now - before) / window.Seconds() / float64(runtime.NumCPU())
		since, before = time.Now(), now
		return share > 1.0/3
	}
}

// idleSeconds returns the sum over all CPUs. If it is unknown, the machine seems busy.
func idleSeconds() (idle float64) {
	text, _ := os.ReadFile("/proc/uptime")
	_, _ = fmt.Sscan(string(text), new(float64), &idle)
	return idle
}
