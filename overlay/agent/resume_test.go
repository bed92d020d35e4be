package agent

import (
	"context"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// gate holds up a fake's callers. The zero value is open.
type gate struct{ opened atomic.Pointer[chan struct{}] }

func (g *gate) shut() (open func()) {
	opened := make(chan struct{})
	g.opened.Store(&opened)
	return func() { close(opened) }
}

func (g *gate) await(ctx context.Context) {
	if opened := g.opened.Load(); opened != nil {
		select {
		case <-*opened:
		case <-ctx.Done():
		}
	}
}

type fakeStandIn struct {
	StandIn
	ctx    context.Context
	resets gate
	gone   atomic.Int32 // workloads passed to ResetGone
}

func (s *fakeStandIn) ResetSevered(ctx context.Context, _ func() []datapath.Clients, _ func(error)) func() {
	s.ctx = ctx
	return func() {}
}

func (s *fakeStandIn) AwaitSevered() { s.resets.await(s.ctx) }

func (s *fakeStandIn) ResetGone(
	_ context.Context, _ datapath.Clients, gone []datapath.FailedBackend, _ func() []datapath.Fate,
) ([]int, error) {
	s.gone.Add(int32(len(gone)))
	return nil, nil
}

// stoppedIngressNode returns what a daemon leaves if it only forwards the ports of the services shop and db.
func stoppedIngressNode(t *testing.T) (*fakeEnv, *fakeStandIn) {
	env, standIn := newFakeEnv(), &fakeStandIn{}
	env.standIn = standIn
	env.claims = []*overlay.Claim{serviceClaim(101, "shop"), serviceClaim(102, "db")}
	_, stop := start(t, env)
	for range 2 { // the second state has the node's lease
		env.setIngressServices("shop", "db")
	}
	stop()
	env.config = datapath.Config{}
	return env, standIn
}

// setIngressServices also ends the node's lease with the last service, as the managers do.
func (env *fakeEnv) setIngressServices(names ...string) {
	var specs []overlay.ServiceSpec
	for i, name := range names {
		specs = append(specs, publishing(name, 8000+uint16(i), overlay.PublishIngress))
	}
	if len(names) == 0 {
		env.set(func() { env.lease = overlay.Lease{} })
	}
	env.setServices(specs...)
	synctest.Wait()
}

// reaches reports whether the plan has the FDB entry of a serviceClaim.
func (env *fakeEnv) reaches(number byte) (found bool) {
	synctest.Wait()
	env.set(func() {
		for _, entry := range env.config.FDB {
			found = found || entry.MAC == datapath.MAC(serviceClaim(number, "").Record.MAC)
		}
	})
	return found
}

// The daemon passes on the managers' state only after Resumed, however early they have it.
func TestResumedFollowsTheFirstPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env, _ := stoppedIngressNode(t)
		env.setDelay = time.Second
		endPass := env.pass.shut()
		a, stop := start(t, env)
		defer stop()
		check := func(when string, wantResumed, wantPlanned bool) {
			t.Helper()
			isPlanned, isResumed := env.reaches(101), false
			select {
			case <-a.Resumed():
				isResumed = true
			default:
			}
			if isResumed != wantResumed || isPlanned != wantPlanned {
				t.Errorf("%s: resumed %t and planned %t, want %t and %t", when, isResumed, isPlanned, wantResumed, wantPlanned)
			}
		}

		check("before the first plan", false, false)
		time.Sleep(time.Minute)
		check("during the first pass", false, true)
		endPass()
		check("after the first pass", true, true)
	})
}

func TestIngressNodeLingersUntilItsResetsAreSent(t *testing.T) {
	for name, remaining := range map[string][]string{
		"no service is left":      nil,
		"one service is left":     {"db"},
		"the service is replaced": {"db", "blog"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				env, standIn := stoppedIngressNode(t)
				a, stop := start(t, env)
				defer stop()
				<-a.Resumed()

				endPass := env.pass.shut()
				env.setIngressServices(remaining...)
				time.Sleep(time.Minute)
				if !env.reaches(101) {
					t.Fatal("the backend was dropped before the pass that removes its port had ended")
				}

				endResets := standIn.resets.shut()
				endPass()
				time.Sleep(time.Minute)
				if !env.reaches(101) {
					t.Fatal("the backend was dropped before the resets had been sent")
				}

				endResets()
				if shop, db := env.reaches(101), env.reaches(102); shop || db != (remaining != nil) {
					t.Errorf("after the resets, the backend of shop is planned: %t, and that of db: %t", shop, db)
				}
			})
		})
	}
}

func TestEachRemovedServiceGetsItsResetTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env, _ := stoppedIngressNode(t)
		a, stop := start(t, env)
		defer stop()
		<-a.Resumed()

		env.setIngressServices("db")
		time.Sleep(resetTime / 2)
		env.setIngressServices()
		time.Sleep(resetTime - time.Millisecond)
		if !env.reaches(102) {
			t.Error("the second service's backend was dropped with the first's")
		}
		time.Sleep(time.Millisecond)
		if env.reaches(102) {
			t.Error("the network has outlasted its resets")
		}
	})
}

// Gossip can report a reboot before the first plan.
func TestIngressNodeNoticesARebootDuringItsStart(t *testing.T) {
	for boot, want := range map[string]int32{"before": 0, "after": 2} {
		synctest.Test(t, func(t *testing.T) {
			env, standIn := stoppedIngressNode(t)
			setBoot := func(id string) {
				record := overlay.NodeRecord{Name: "node-b", DataPath4: netip.MustParseAddr("192.0.2.2"), MTU: 1500, Boot: id}
				env.set(func() { env.nodes = map[overlay.NodeID]overlay.NodeRecord{other: record} })
			}
			setBoot("before")
			env.setDelay = time.Second
			a, stop := start(t, env)
			defer stop()

			synctest.Wait()
			setBoot(boot)
			<-a.Resumed()
			synctest.Wait()
			if got := standIn.gone.Load(); got != want {
				t.Errorf("boot ID %q: reset the connections of %d backends, want %d", boot, got, want)
			}
		})
	}
}
