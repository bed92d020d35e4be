//go:build linux

package faults

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/oracle"
	"github.com/heddle-net/heddle/e2e/probe"
)

const week = 7 * 24 * time.Hour

// clockEnv has a manager with the workload db, and a worker with a clock of its own and the workload app.
type clockEnv struct {
	harness.Env
	db cluster.Endpoint
}

func startWithClock(t *testing.T, offset time.Duration) clockEnv {
	harness.Parallel(t)
	env := clockEnv{Env: harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1})}
	env.MarkModified(env.Host(1))
	env.MarkModified(env.worker())
	env.Must(env.worker().UseClock(probe.Args("clock")))
	env.Must(env.worker().SetClock(offset))
	env.Must(env.worker().StopDaemon())
	env.Must(env.worker().StartDaemon())
	before, err := oracle.Inventory(t.Context(), env.worker()) // with the clock's process
	env.Must(err)
	env.Before[env.worker()] = before
	env.Must(env.Form(t.Context()))
	env.Must(env.worker().SetClock(0))

	env.Sh(env.Host(1), "heddle network create vault --encrypted && heddle attach db --network vault")
	env.db = env.Endpoint(env.Host(1), "db")
	env.Heddle(env.worker(), "attach", "app", "--network", "vault")
	env.CheckReachable(env.worker(), "app", env.db)
	return env
}

func (env clockEnv) worker() *lab.Host { return env.Host(2) }

// rebootAt returns once app reaches db again.
func (env clockEnv) rebootAt(offset time.Duration) {
	env.T.Helper()
	before := env.Before[env.worker()]
	powerOn, err := env.PowerOff(env.worker())
	env.Must(err)
	h, err := powerOn(env.T.Context())
	env.Must(err)
	env.Before[h] = before
	env.MarkModified(h)
	env.Must(h.SetClock(offset))
	env.Must(h.StartDaemon())

	start := time.Now()
	env.WaitFor(time.Minute, "app reaches db", func(ctx context.Context) error {
		return h.Run(ctx, "ip", "netns", "exec", "app", "ping", "-c", "1", "-W", "0.2", env.db.IPv4.Addr().String())
	})
	env.T.Logf("with an offset of %s, app reached db after %s", offset, time.Since(start))
}

func (env clockEnv) checkRewinds(want int) {
	env.T.Helper()
	if got := strings.Count(env.worker().DaemonLog(), "clock has gone back"); got != want {
		env.T.Fatalf("the worker has replaced its keys %d times, want %d", got, want)
	}
}

func TestClockGoesBack(t *testing.T) {
	env := startWithClock(t, 0)
	env.rebootAt(0)
	env.checkRewinds(0)
	env.rebootAt(-week)
	env.checkRewinds(1)

	stopPing := env.StartPing(env.worker(), "app", env.db.IPv4.Addr())
	env.Must(env.worker().SetClock(-2 * week))
	env.AwaitShell(env.worker(), "grep 'rotated WireGuard keys' "+env.worker().LogFile())
	stopPing()
}

// The worker's disk has no later time than its clock, as after a return to a snapshot.
func TestClockGoesBackWithoutTrace(t *testing.T) {
	const offset = -5 * time.Minute
	env := startWithClock(t, offset)

	// A handshake that the manager begins always works, but an idle peer has no reason for one.
	env.Sh(env.Host(1), `nft 'table inet idle { chain out { type filter hook postrouting priority 0;
		udp dport 5379 @th,64,8 1 drop; }; }'`)
	env.rebootAt(0)
	env.rebootAt(offset)
	env.checkRewinds(1)
}

func TestDeviceOutlastsClockJump(t *testing.T) {
	env := startWithClock(t, 0)
	h := env.worker()
	env.Heddle(h, "device", "add", "laptop", "--network", "vault", "--expires", "1d")
	const hasPeer = "ip netns exec heddle-dev wg show all peers | grep -F $(heddle device ls --local --format '{{.PublicKey}}')"
	env.Sh(h, hasPeer)

	env.Must(h.SetClock(week))
	env.AwaitShell(h, "grep 'device expired' "+h.LogFile()+"; ! "+hasPeer)
	env.Must(h.SetClock(0))
	env.AwaitShell(h, hasPeer)
}
