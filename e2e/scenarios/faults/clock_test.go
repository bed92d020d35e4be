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

// To the manager, two blocked peers whose clocks are ahead look like a return to a snapshot.
func TestSilentPeersWithClocksAhead(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 3})
	node, stopped := env.Host(1), env.Host(2)
	leads := map[*lab.Host]time.Duration{env.Host(3): 30 * time.Second, env.Host(4): 90 * time.Second}
	for h, lead := range leads {
		env.Must(h.UseClock(probe.Args("clock")))
		env.Must(h.SetClock(lead))
		env.Must(h.StopDaemon())
		env.Must(h.StartDaemon())
		env.Sh(h, `nft 'table inet blocked { chain in { type filter hook input priority 0; udp dport { 5379, 5381 } drop; };
			chain out { type filter hook output priority 0; udp sport { 5379, 5381 } drop; }; }'`)
		before, err := oracle.Inventory(t.Context(), h) // with the clock's process
		env.Must(err)
		env.Before[h] = before
		env.MarkModified(h)
	}
	env.Must(env.Form(t.Context()))
	env.Sh(node, "heddle network create vault --encrypted && heddle attach app --network vault")
	env.Heddle(stopped, "attach", "db", "--network", "vault")
	db := env.Endpoint(stopped, "db")
	env.CheckReachable(node, "app", db)
	env.Must(stopped.StopDaemon())

	for h := range leads {
		env.Heddle(h, "attach", h.Name(), "--network", "vault")
		env.StartInWorkload(node, "app", "ping", "-i", "0.5", env.Endpoint(h, h.Name()).IPv4.Addr().String())
	}
	env.WaitFor(time.Minute, "the node replaces its keys", func(ctx context.Context) error {
		return node.Run(ctx, "grep", "clock has gone back", node.LogFile())
	})

	// The gap between the pings is longer than a rotation waits for an idle device.
	env.Sh(node, "ip netns exec app ping -c 2 -i 12 -w 14 "+db.IPv4.Addr().String())
	if got := strings.Count(node.DaemonLog(), "clock has gone back"); got != 1 {
		t.Errorf("the node has replaced its keys %d times, want 1", got)
	}

	env.Must(stopped.StartDaemon())
	env.AwaitShell(node, "grep 'rotated WireGuard keys' "+node.LogFile())
	env.CheckReachable(node, "app", db)
	for h := range leads {
		env.Sh(h, "nft delete table inet blocked")
	}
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
