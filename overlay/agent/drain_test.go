package agent

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/immutable"
)

// drainTest is an environment in which a service backend is being detached.
type drainTest struct {
	*fakeEnv
	t        *testing.T
	a        *Agent
	stop     func()
	busy     bool  // a connection is open
	err      error // error from listing connections
	done     chan error
	reported []string // unresponsive nodes that Detach reported
	records  string   // that the detach must publish
}

// testDrain runs prepare, starts detaching a backend, and runs f shortly afterwards.
func testDrain(t *testing.T, grace string, prepare func(*drainTest), f func(*drainTest)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		d := &drainTest{fakeEnv: newFakeEnv(), t: t, busy: true, records: `"leaving" gone`}
		d.grantSize = 8
		d.connected = func(string) (bool, error) { return d.busy, d.err }
		d.addService(tcp)
		d.a, d.stop = start(t, d.fakeEnv)
		defer func() { d.stop() }()
		attachTo(d.t, d.a, "web", "w1", "/w1")
		attach(d.t, d.a, "client")
		time.Sleep(time.Second)
		d.takePublished(d.t)
		prepare(d)
		d.done = d.detach(grace)
		time.Sleep(time.Millisecond)
		f(d)
	})
}

func noSetup(*drainTest) {}

// detach starts detaching w1 with the given grace period, or the default if it is empty.
func (d *drainTest) detach(grace string) chan error {
	r := overlay.DetachRequest{Name: "w1"}
	if g, err := time.ParseDuration(grace); err == nil {
		r.Grace = &g
	}
	done := make(chan error, 1)
	go func() {
		reply, err := d.a.Detach(d.t.Context(), r)
		d.set(func() { d.reported = append(d.reported, reply.Silent...) })
		done <- err
	}()
	return done
}

// wantDraining checks that the workload is draining and still attached.
func (d *drainTest) wantDraining(when string) {
	d.t.Helper()
	e := d.endpoint(d.t, d.a, "w1")
	if states := backendStates(d.t, d.a); e.Health != overlay.HealthLeaving || e.State != overlay.EndpointReady || len(d.plannedLinks(e)) == 0 || states != "w1 leaving" {
		d.t.Errorf("%s: endpoint %+v, backends %s", when, e, states)
	}
	select {
	case err := <-d.done:
		d.t.Errorf("%s: Detach returned early: %v", when, err)
	default:
	}
}

// wantGone checks that the detach finishes between from and to from now.
func (d *drainTest) wantGone(when string, from, to time.Duration) {
	d.t.Helper()
	begin := time.Now()
	err := <-d.done
	took := time.Since(begin)
	rows, _ := d.a.Endpoints(d.t.Context())
	if err != nil || took < from || took > to || len(rows) != 1 || len(d.saved.Endpoints) != 1 { // the client stays
		d.t.Errorf("%s: it took %s, want %s to %s: %v, %+v", when, took, from, to, err, rows)
	}
	if got := d.takePublished(d.t); got != d.records {
		d.t.Errorf("%s: published %s", when, got)
	}
}

// A backend is removed when its last connection closes or its grace period ends.
func TestDetachDrainsConnections(t *testing.T) {
	set := func(d *drainTest, f func()) { d.set(f) }
	testDrain(t, "", noSetup, func(d *drainTest) {
		d.wantDraining("a connection is open")
		time.Sleep(5 * time.Second)
		d.wantDraining("the connection is still open")
		set(d, func() { d.busy = false })
		d.wantGone("the last connection closed", 0, 150*time.Millisecond)
	})
	testDrain(t, "", noSetup, func(d *drainTest) { d.wantGone("default grace period expires", defaultGrace-time.Second, defaultGrace) })
	testDrain(t, "3s", noSetup, func(d *drainTest) {
		d.wantGone("custom grace period expires", 2900*time.Millisecond, 3*time.Second)
	})
	testDrain(t, "0s", noSetup, func(d *drainTest) { d.wantGone("no grace period", 0, time.Millisecond) })
	idle := func(d *drainTest) { d.busy = false }
	testDrain(t, "", idle, func(d *drainTest) { d.wantGone("without connections", 0, 50*time.Millisecond) })
	listingFails := func(d *drainTest) { d.err = errors.New("no sock_diag") }
	testDrain(t, "4s", listingFails, func(d *drainTest) { d.wantGone("connections cannot be listed", 3900*time.Millisecond, 4*time.Second) })
	noNamespace := func(d *drainTest) { d.err = overlay.Errorf(overlay.NotFound, "no namespace") }
	testDrain(t, "", noNamespace, func(d *drainTest) { d.wantGone("without a namespace", 0, time.Millisecond) })
	for acks, at := range map[time.Duration]time.Duration{300 * time.Millisecond: 400 * time.Millisecond, time.Hour: drainAckTimeout + 100*time.Millisecond} {
		testDrain(t, "", func(d *drainTest) { set(d, func() { d.busy, d.ackDelay = false, acks }) }, func(d *drainTest) {
			time.Sleep(min(acks, drainAckTimeout) - 10*time.Millisecond)
			d.wantDraining("waiting for acknowledgments")
			d.wantGone("all acknowledged or the wait timed out", 0, at-min(acks, drainAckTimeout)+50*time.Millisecond)
			if unacked := len(d.reported) > 0; unacked != (acks > drainAckTimeout) {
				t.Errorf("unexpected list of unresponsive nodes %v", d.reported)
			}
		})
	}
	testDrain(t, "", func(d *drainTest) { set(d, func() { d.unacked = []overlay.NodeID{other} }) }, func(d *drainTest) {
		set(d, func() { d.busy = false })
		d.wantGone("one node does not acknowledge", 0, 150*time.Millisecond)
		if !slices.Equal(d.reported, []string{"node-b"}) {
			t.Errorf("unresponsive nodes are %v, want [node-b]", d.reported)
		}
	})
}

// A UDP backend gets time to send its last replies, and then loses its flows while it is still attached.
func TestDetachMovesUDPFlows(t *testing.T) {
	udp := func(d *drainTest) {
		d.set(func() {
			f := *d.cluster
			for id, s := range f.Services.All() {
				s.Ports = []overlay.ServicePort{{Proto: "udp", Port: 53, Target: 53}}
				f.Services = immutable.Of(map[overlay.ServiceID]overlay.Service{id: s})
			}
			d.cluster, d.busy = &f, false
		})
	}

	testDrain(t, "", udp, func(d *drainTest) {
		time.Sleep(udpReplyTime - 2*time.Millisecond)
		if got := d.takePublished(d.t); got != `"leaving"` {
			t.Errorf("published %s while replies were outstanding", got)
		}

		time.Sleep(150 * time.Millisecond)
		if got := d.takePublished(d.t); got != strconv.Quote(overlay.HealthDrained) {
			t.Errorf("published %s after the time for replies", got)
		}
		if e := d.endpoint(d.t, d.a, "w1"); len(d.plannedLinks(e)) == 0 {
			t.Error("the interface was removed before the flows had moved")
		}

		d.records = "gone"
		d.wantGone("the flows have moved", udpMoveTime-150*time.Millisecond, udpMoveTime)
	})
	testDrain(t, "0s", udp, func(d *drainTest) { d.wantGone("no grace period", 0, time.Millisecond) })
}

// A workload without a service or published ports is removed immediately, with a single record.
func TestNoDrainWithoutClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.connected = func(string) (bool, error) { t.Error("Connected was called"); return true, nil }
		env.addService(tcp)
		a, stop := start(t, env)
		defer stop()
		r := overlay.AttachRequest{Name: "db", Network: "blue", Netns: "/db", Labels: map[string]string{"tier": "back"}, Aliases: []string{"store"}}
		if _, err := a.Attach(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		begin := time.Now()
		if err := detach(t.Context(), a, "db", ""); err != nil {
			t.Fatal(err)
		}
		if got := env.takePublished(t); got != `"" gone` || time.Since(begin) > 0 {
			t.Errorf("published %s after %s", got, time.Since(begin))
		}
		attachTo(t, a, "web", "w1", "/w1") // so is a backend that has no possible clients
		time.Sleep(time.Second)
		env.takePublished(t)
		if err := detach(t.Context(), a, "w1", ""); err != nil || env.takePublished(t) != "gone" {
			t.Error(err)
		}
	})
}

// A second detach can shorten the grace period but not extend it. A caller that gives up does not
// affect it.
func TestSecondDetachShortensGrace(t *testing.T) {
	testDrain(t, "", noSetup, func(d *drainTest) {
		time.Sleep(time.Second)
		longer, shorter := d.detach("1m"), d.detach("2s")
		time.Sleep(time.Second)
		d.wantDraining("two more detaches")
		last := d.detach("0s")
		d.wantGone("a detach without grace", 0, time.Millisecond)
		for _, other := range []chan error{longer, shorter, last} {
			if err := <-other; err != nil {
				t.Errorf("another detach: %v", err)
			}
		}
	})
	testDrain(t, "", noSetup, func(d *drainTest) {
		ctx, cancel := context.WithTimeout(d.t.Context(), time.Second)
		defer cancel()
		if err := detach(ctx, d.a, "w1", ""); overlay.KindOf(err) != overlay.Unavailable || !strings.Contains(err.Error(), "--grace 0") {
			t.Errorf("a caller that gives up got %v", err)
		}
		d.wantDraining("a caller gave up")
		d.wantGone("the grace period expired", 8*time.Second, 9*time.Second)
	})
}

// An attach of the same name waits for the drain, and may use another namespace.
func TestAttachWhileDraining(t *testing.T) {
	testDrain(t, "", noSetup, func(d *drainTest) {
		before := d.endpoint(d.t, d.a, "w1")
		attached := make(chan overlay.Endpoint)
		go func() { attached <- attachTo(d.t, d.a, "web", "w1", "/elsewhere") }()
		time.Sleep(time.Second)
		d.wantDraining("an attach waits for the name")
		d.set(func() { d.busy = false })
		if err := <-d.done; err != nil {
			t.Error(err)
		}
		if e := <-attached; e.ID == before.ID || e.IPv4 == before.IPv4 || e.Namespace != "/elsewhere" {
			t.Errorf("new endpoint is %+v, want a different ID and address from %+v", e, before)
		}
	})
}

// Draining resumes after a restart, with the original deadline.
func TestRestartWhileDraining(t *testing.T) {
	for name, downtime := range map[string]time.Duration{"short downtime": time.Second, "long downtime": time.Minute} {
		testDrain(t, "", noSetup, func(d *drainTest) {
			time.Sleep(time.Second)
			d.stop()
			if err := <-d.done; overlay.KindOf(err) != overlay.Unavailable {
				t.Errorf("%s: the waiting caller got %v", name, err)
			}
			d.takePublished(d.t)
			time.Sleep(downtime)
			d.a, d.stop = start(d.t, d.fakeEnv)
			begin := time.Now()
			for len(d.endpoint(d.t, d.a, "w1").ID) > 0 {
				if downtime < defaultGrace && time.Since(begin) < 7*time.Second {
					d.wantDraining("restarted")
				}
				time.Sleep(10 * time.Millisecond)
			}
			synctest.Wait() // the tombstone is published after the endpoint is removed
			if took, limit := time.Since(begin), max(0, defaultGrace-downtime)+20*time.Millisecond; took > limit || d.takePublished(d.t) != `"" "leaving" gone` {
				t.Errorf("%s: it took %s, want at most %s", name, took, limit)
			}
			if len(d.saved.Endpoints) != 1 {
				t.Errorf("%s: stored endpoints are %+v, want only the client", name, d.saved.Endpoints)
			}
		})
	}
	testDrain(t, "", noSetup, func(d *drainTest) {
		d.stop()
		<-d.done
		d.set(func() { d.busy = false })
		d.a, d.stop = start(d.t, d.fakeEnv)
		time.Sleep(50 * time.Millisecond)
		if e := d.endpoint(d.t, d.a, "w1"); e.ID != "" {
			t.Errorf("endpoint remains after its connections closed: %+v", e)
		}
	})
	testDrain(t, "10m", noSetup, func(d *drainTest) {
		d.stop()
		<-d.done
		d.boot = "b2"
		d.a, d.stop = start(d.t, d.fakeEnv)
		time.Sleep(50 * time.Millisecond)
		if e := d.endpoint(d.t, d.a, "w1"); e.ID != "" {
			t.Errorf("endpoint remains after a reboot: %+v", e)
		}
	})
}

func TestDrainOnAFullDisk(t *testing.T) {
	full := errors.New("no space left on device")
	testDrain(t, "", func(d *drainTest) { d.set(func() { d.saveErr = full }) }, func(d *drainTest) {
		if e := d.endpoint(d.t, d.a, "w1"); e.Health != overlay.HealthLeaving {
			t.Errorf("the endpoint is %+v, want it leaving", e)
		}
		d.set(func() { d.busy = false })
		if err := <-d.done; err != nil || d.takePublished(d.t) != d.records {
			t.Errorf("Detach returned %v, want it to publish the drain and the tombstone", err)
		}
	})
}

// Leaving the cluster does not wait for connections.
func TestDetachAllDoesNotDrain(t *testing.T) {
	testDrain(t, "", noSetup, func(d *drainTest) {
		attachTo(d.t, d.a, "web", "w2", "/w2")
		synctest.Wait()
		d.takePublished(d.t)
		begin := time.Now()
		if err := d.a.DetachAll(d.t.Context()); err != nil || time.Since(begin) > time.Millisecond {
			t.Errorf("DetachAll took %s and returned %v; want immediate success", time.Since(begin), err)
		}
		if err := <-d.done; err != nil {
			t.Error(err)
		}
		if got := d.takePublished(d.t); got != "gone gone gone" {
			t.Errorf("published %s, want three tombstones", got)
		}
	})
}
