package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/plan"
)

// The versions that do not work.
const (
	unhealthy = "unhealthy"
	crashing  = "crashing" // it has no health check, and exits after two seconds
)

type fakeContainer struct {
	id, version      string
	state            plan.State
	started, drained time.Time
	placeholder      *plan.Placeholder
}

func (c *fakeContainer) works() bool {
	return c.state == plan.Running && c.version != unhealthy && c.version != crashing && time.Since(c.started) >= time.Second
}

func (c *fakeContainer) isSettled() bool {
	return !c.drained.IsZero() && time.Since(c.drained) >= 2*time.Second
}

// fakeHost is Docker and heddle for one service. It checks the invariants after every change.
type fakeHost struct {
	t           interface{ Fatalf(string, ...any) }
	wanted      plan.Service
	version     string
	containers  []*fakeContainer
	created     int
	hasServed   bool
	open, busy  int
	isAlone     bool // no other host serves
	connections func() []overlay.InboundConnection

	changesLeft int    // until the rollout is killed or interrupted; negative for never
	interrupt   func() // nil for a kill
}

func (f *fakeHost) change(ctx context.Context, apply func()) error {
	if f.changesLeft == 0 && f.interrupt == nil {
		return errors.New("killed")
	}
	if f.changesLeft--; f.changesLeft == -1 {
		f.interrupt()
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	apply()

	serves := slices.ContainsFunc(f.containers, func(c *fakeContainer) bool { return c.works() && c.drained.IsZero() })
	if f.hasServed && !serves && f.wanted.Order != plan.StopFirst {
		f.t.Fatalf("no container serves")
	}
	canWork := func(c *fakeContainer) bool { return c.version != unhealthy && c.version != crashing }
	if f.hasServed && !slices.ContainsFunc(f.containers, canWork) {
		f.t.Fatalf("the host has no way back")
	}
	running := map[string]bool{}
	for _, c := range f.containers {
		if c.placeholder == nil { // `compose start` would start it
			running[c.version] = true
		}
	}
	if len(running) > 1 && f.wanted.Order == plan.StopFirst {
		f.t.Fatalf("several versions can run at once: %v", running)
	}
	return nil
}

func (f *fakeHost) find(id string) *fakeContainer {
	return f.containers[slices.IndexFunc(f.containers, func(c *fakeContainer) bool { return c.id == id })]
}

func (f *fakeHost) observe(context.Context) (all []container, _ error) {
	for _, c := range f.containers {
		if c.version == crashing && c.state == plan.Running && time.Since(c.started) > 2*time.Second {
			c.state = plan.Exited
		}
		d := dockerContainer{ID: c.id, Name: c.id}
		d.State.Status = c.state
		switch {
		case c.version == crashing:
		case time.Since(c.started) < time.Second:
			d.State.Health.Status = "starting"
		case c.version == unhealthy:
			d.State.Health.Status = "unhealthy"
		default:
			d.State.Health.Status = "healthy"
		}

		var progress *overlay.WorkloadProgress
		if c.state == plan.Running {
			progress = &overlay.WorkloadProgress{Drained: !c.drained.IsZero(), Applied: true, Settled: c.isSettled(), Open: f.open, Busy: f.busy}
		}
		if progress != nil && f.connections != nil {
			progress.Connections = f.connections()
		}
		observed := judge(d, progress, false)
		observed.Placeholder, observed.Proven = c.placeholder, observed.isProven(f.wanted, time.Since(c.started))
		if c.version != f.version && c.placeholder == nil {
			observed.Change = "new image"
		}
		all = append(all, observed)
	}
	return all, nil
}

func (f *fakeHost) start(ctx context.Context, total int, oneServes bool) (err error) {
	for len(f.containers) < total && err == nil {
		err = f.create(ctx, &fakeContainer{version: f.version})
	}
	for _, c := range f.containers {
		if c.state != plan.Running && c.placeholder == nil && err == nil {
			c.drained = time.Time{}
			if oneServes && c.version == crashing {
				c.drained = time.Now()
			}
			err = f.change(ctx, func() { c.state, c.started = plan.Running, time.Now() })
		}
	}
	return err
}

func (f *fakeHost) create(ctx context.Context, c *fakeContainer) error {
	f.created++
	c.id, c.state = fmt.Sprint(f.created), plan.Created
	return f.change(ctx, func() { f.containers = append(f.containers, c) })
}

func (f *fakeHost) keep(ctx context.Context, containers []plan.Container) error {
	for _, c := range containers {
		p := &fakeContainer{version: f.find(c.ID).version, placeholder: &plan.Placeholder{}}
		writeRecord := func() { p.placeholder = &plan.Placeholder{Original: c.ID, WasRunning: true, SetSize: len(containers)} }
		if err := cmp.Or(f.create(ctx, p), f.change(ctx, writeRecord)); err != nil {
			return err
		}
	}
	return nil
}

func (f *fakeHost) recreate(ctx context.Context, old []plan.Container) error {
	if err := f.remove(ctx, old); err != nil {
		return err
	}
	return f.start(ctx, len(f.containers)+f.wanted.Replicas, false)
}

func (f *fakeHost) restore(ctx context.Context, placeholders []plan.Container) (err error) {
	for _, p := range placeholders {
		c := &fakeContainer{version: f.find(p.ID).version}
		if slices.ContainsFunc(f.containers, func(c *fakeContainer) bool { return c.id == p.Placeholder.Original }) {
			c = f.find(p.Placeholder.Original)
		} else {
			err = f.create(ctx, c)
		}
		if err = cmp.Or(err, f.change(ctx, func() { c.state, c.started, c.drained = plan.Running, time.Now(), time.Time{} })); err != nil {
			return err
		}
	}
	return nil
}

func (f *fakeHost) restart(context.Context, []plan.Container) error { return errors.ErrUnsupported }

func (f *fakeHost) startSidecars(context.Context, bool) {}

func (f *fakeHost) hasSpare(context.Context) bool { return !f.isAlone }

func (f *fakeHost) remove(ctx context.Context, containers []plan.Container) error {
	for _, listed := range containers {
		c := f.find(listed.ID)
		stop := func() {
			if c.state == plan.Running && !c.isSettled() && !f.isAlone {
				f.t.Fatalf("container %s was stopped while it received connections", c.id)
			}
			c.state = plan.Stopping
		}
		drop := func() { f.containers = slices.DeleteFunc(f.containers, func(o *fakeContainer) bool { return o == c }) }
		for _, apply := range []func(){stop, func() { c.state = plan.Exited }, drop} {
			if err := f.change(ctx, apply); err != nil {
				return err
			}
		}
	}
	return nil
}

func (f *fakeHost) logs(context.Context, string) string { return "last words" }

func (f *fakeHost) DrainWorkload(ctx context.Context, w overlay.WorkloadRef) (overlay.WorkloadProgress, error) {
	if f.isAlone {
		f.t.Fatalf("container %s was drained, although nothing else serves", w.Name)
	}
	return overlay.WorkloadProgress{}, f.change(ctx, func() { f.find(w.Name).drained = time.Now() })
}

func (f *fakeHost) ActivateWorkload(ctx context.Context, w overlay.WorkloadRef) (overlay.WorkloadProgress, error) {
	return overlay.WorkloadProgress{}, f.change(ctx, func() { f.find(w.Name).drained = time.Time{} })
}

func (f *fakeHost) rollOut(ctx context.Context, version string, replicas, changes int) error {
	f.version, f.wanted.Replicas, f.changesLeft = version, replicas, changes
	u := update{Timeouts: Timeouts{Ready: time.Hour, Drain: time.Minute}, wanted: f.wanted, engine: f, heddle: f, say: func(string, ...any) {}}
	return u.run(ctx)
}

func (f *fakeHost) converge(version string, replicas int) {
	if err := f.rollOut(context.Background(), version, replicas, -1); err != nil {
		f.t.Fatalf("rollout of %s: %v", version, err)
	}
	f.hasServed = true
	f.checkRuns(version, replicas)
}

func (f *fakeHost) checkRuns(version string, replicas int) {
	if len(f.containers) != replicas {
		f.t.Fatalf("got %d containers, want %d", len(f.containers), replicas)
	}
	for _, c := range f.containers {
		if c.version != version || !c.works() || !c.drained.IsZero() {
			f.t.Fatalf("container %+v does not serve %s", c, version)
		}
	}
}

// After any number of rollouts that were killed or interrupted anywhere, one with any working file converges.
func TestRolloutConverges(t *testing.T) {
	replicas := rapid.IntRange(1, 3)
	rapid.Check(t, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			f := &fakeHost{t: t}
			f.wanted.Order = rapid.SampledFrom([]plan.Order{"", plan.StopFirst}).Draw(t, "order")
			f.converge("v1", replicas.Draw(t, "replicas"))

			for range rapid.IntRange(1, 6).Draw(t, "attempts") {
				ctx, cancel := context.WithCancel(context.Background())
				if rapid.Bool().Draw(t, "Ctrl-C") {
					f.interrupt = cancel
				}
				version := rapid.SampledFrom([]string{"v1", "v2", unhealthy, crashing}).Draw(t, "version")
				_ = f.rollOut(ctx, version, replicas.Draw(t, "replicas"), rapid.IntRange(0, 60).Draw(t, "changes"))
				cancel()
				f.interrupt = nil
				time.Sleep(time.Duration(rapid.IntRange(0, 3).Draw(t, "pause")) * time.Second)
			}

			f.converge(rapid.SampledFrom([]string{"v1", "v2"}).Draw(t, "version"), replicas.Draw(t, "replicas"))
			if err := f.rollOut(context.Background(), f.version, f.wanted.Replicas, 0); err != nil {
				t.Fatalf("an unchanged service was touched: %v", err)
			}
		})
	})
}

func TestFailureKeepsOldVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, order := range []plan.Order{"", plan.StopFirst} {
			f := &fakeHost{t: t, wanted: plan.Service{Order: order, MayExit: true}}
			f.converge("v1", 2)
			for _, version := range []string{unhealthy, crashing} {
				err := f.rollOut(t.Context(), version, 3, -1)
				if failure, ok := errors.AsType[*ContainerError](err); !ok || failure.Log != "last words" {
					t.Errorf("%s, order %q: got %v, want an error with the log", version, order, err)
				}
				f.checkRuns("v1", 2)
			}
		}
	})
}

func TestOnlyBusyConnectionsDelayTheStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for busy, want := range []time.Duration{3 * time.Second, 63 * time.Second} {
			f := &fakeHost{t: t, open: 5, busy: busy}
			f.converge("v1", 1)
			began := time.Now()
			f.converge("v2", 1)
			if got := time.Since(began); got != want {
				t.Errorf("with %d busy connections, the rollout took %s, want %s", busy, got, want)
			}
		}
	})
}

func TestLastBackendWaitsOnlyForEarlierConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeHost{t: t, wanted: plan.Service{Order: plan.StopFirst}, isAlone: true}
		f.converge("v1", 1)
		began := time.Now()
		f.connections = func() []overlay.InboundConnection { // one after another, for ten seconds each
			port := uint16(time.Since(began) / (10 * time.Second))
			return []overlay.InboundConnection{{From: netip.AddrPortFrom(netip.IPv6Loopback(), port)}}
		}
		f.converge("v2", 1)
		if got, want := time.Since(began), 11*time.Second; got != want {
			t.Errorf("the rollout took %s, want %s", got, want)
		}
	})
}
