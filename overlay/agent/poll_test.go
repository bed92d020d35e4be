package agent

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay/agent/ports"
)

// The host's sockets are inspected only while a service publishes a port, and only for that port.
func TestHostListenersArePolledOnlyForServices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		a, stop := start(t, env)
		defer stop()
		scansIn := func(d time.Duration) (n int) {
			synctest.Wait()
			env.set(func() { env.portScans = 0 })
			time.Sleep(d)
			synctest.Wait()
			env.set(func() { n = env.portScans })
			return n
		}
		attach(t, a, "web")
		if n := scansIn(10 * time.Minute); n != 0 {
			t.Errorf("%d scans without a published port", n)
		}
		env.setIngress(true)
		if n := scansIn(30 * ports.PollInterval); n != 30 {
			t.Errorf("%d scans in 30 intervals", n)
		}
		env.set(func() {
			if len(env.scanned) != 1 || env.scanned[0].Proto != "tcp" || env.scanned[0].Port != 80 {
				t.Errorf("scanned %v, want only 80/tcp", env.scanned)
			}
		})
		env.setIngress(false)
		if n := scansIn(10 * time.Minute); n != 0 {
			t.Errorf("%d scans after the service was removed", n)
		}
	})
}

func TestPollStopsUntilTheNextPlan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &loop{common: &common{}}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var checks atomic.Int64
		var needed atomic.Bool
		go l.poll(ctx, time.Second, func() bool { checks.Add(1); return needed.Load() })
		expect := func(when string, want int64) {
			t.Helper()
			time.Sleep(time.Minute)
			synctest.Wait()
			if n := checks.Swap(0); n != want {
				t.Errorf("%s: %d checks in a minute, want %d", when, n, want)
			}
		}
		expect("at the start", 1)
		expect("while idle", 0)
		needed.Store(true)
		l.replanned.send()
		expect("after a plan", 60)
	})
}
