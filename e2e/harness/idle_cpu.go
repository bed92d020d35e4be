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
func idleSeconds() float64 {
	text, _ := os.ReadFile("/proc/stat")
	return parseIdleSeconds(string(text))
}

// parseIdleSeconds includes the time of niced processes, such as the linters of .ci/run, which give way to tests.
func parseIdleSeconds(stat string) float64 {
	const ticksPerSecond = 100
	var user, nice, system, idle float64
	_, _ = fmt.Sscanf(stat, "cpu %f %f %f %f", &user, &nice, &system, &idle)
	return (nice + idle) / ticksPerSecond
}
