package agent

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/leases"
)

// slowDisk blocks writes until release is closed. If err is set they then fail, as if the node had
// been killed.
type slowDisk struct {
	hold    func(Change) bool
	held    chan struct{} // receives a value for each blocked write
	release chan struct{}
	err     error
}

var errKilled = errors.New("killed")

// slowDown blocks the writes that hold selects until free is called with their result.
func (w *world) slowDown(hold func(Change) bool) (held <-chan struct{}, free func(error)) {
	d := &slowDisk{hold: hold, held: make(chan struct{}, 64), release: make(chan struct{})}
	w.set(func() { w.slow = d })
	return d.held, func(err error) {
		w.set(func() { w.slow, d.err = nil, err })
		close(d.release)
	}
}

func deletes(c Change) bool { return len(c.Delete) > 0 }

// A repeated attach waits for the first one to finish, and does the attach itself if that fails.
func TestARepeatedAttachWaitsForTheFirst(t *testing.T) {
	for _, outcome := range []error{nil, errKilled} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld()
			a, stop := start(t, w)
			defer stop()
			held, free := w.slowDown(func(c Change) bool { return c.Put != nil })
			attach := func(ctx context.Context) <-chan error {
				done := make(chan error, 1)
				go func() { _, err := a.Attach(ctx, overlay.AttachRequest{Name: "web", Network: "blue"}); done <- err }()
				return done
			}
			first := attach(t.Context())
			<-held
			second := attach(t.Context())
			impatient, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if err := <-attach(impatient); overlay.KindOf(err) != overlay.Unavailable {
				t.Errorf("a caller that gives up got %v", err)
			}
			select {
			case err := <-second:
				t.Errorf("the second attach returned %v while the first was in progress", err)
			default:
			}
			free(outcome)
			if err := <-first; !errors.Is(err, outcome) {
				t.Errorf("the first: %v", err)
			}
			if err := <-second; err != nil {
				t.Errorf("the second: %v", err)
			}
			if e := w.row(t, a, "web"); e.State != overlay.EndpointReady || len(w.saved.Endpoints) != 1 {
				t.Errorf("%+v, on the disk %+v", e, w.saved.Endpoints)
			}
		})
	}
}

// An attach succeeds while the workload's lost endpoint is being detached.
func TestAttachDuringDetachOfLostEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.size = 8
		a, stop := start(t, w)
		defer stop()
		attachIn(t, a, "web", "/web")
		w.set(func() { w.inodes["/web"], w.inodes["/web2"] = gone, 9 })
		time.Sleep(3 * time.Second)
		held, free := w.slowDown(deletes)
		detached, attached := make(chan error, 1), make(chan error, 1)
		go func() { detached <- detach(t.Context(), a, "web", "") }()
		<-held
		go func() {
			_, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue", Netns: "/web2"})
			attached <- err
		}()
		synctest.Wait()
		free(nil)
		if err := errors.Join(<-detached, <-attached); err != nil {
			t.Fatal(err)
		}
		if e := w.row(t, a, "web"); e.State != overlay.EndpointReady || e.Namespace != "/web2" || len(w.wanted(e)) == 0 {
			t.Errorf("%+v", e)
		}
	})
}

// After a crash, a lost endpoint's row does not bring back an address that was released or
// reassigned.
func TestReclaimedAddressStaysReclaimedAfterCrash(t *testing.T) {
	for name, take := range map[string]func(*testing.T, *Agent, netip.Addr){
		"released": func(t *testing.T, a *Agent, ip netip.Addr) {
			if r, err := a.Release(t.Context(), overlay.ReleaseRequest{Network: blue, Addrs: []netip.Addr{ip}}); err != nil || r.Release == nil {
				t.Fatalf("%+v, %v", r, err)
			}
		},
		"another's": func(t *testing.T, a *Agent, _ netip.Addr) { attach(t, a, "next") },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld()
				w.size, w.limit = 1, 1
				a, stop := start(t, w)
				web := attachIn(t, a, "web", "/web")
				w.set(func() { w.inodes["/web"], w.inodes["/web2"] = gone, 9 })
				time.Sleep(3 * time.Second)
				_, free := w.slowDown(func(c Change) bool { return deletes(c) && c.Released == nil && c.Put == nil })
				take(t, a, web.IPv4.Addr())
				free(errKilled)
				stop()
				w.set(func() { w.limit = 8 })
				a, stop = start(t, w)
				defer stop()
				if again := attachIn(t, a, "web", "/web2"); again.IPv4 == web.IPv4 {
					t.Errorf("got the old address %s again", again.IPv4)
				}
			})
		})
	}
}

// If a failed attach cannot be deleted from disk, its row does not survive alongside the next user
// of its address.
func TestFailedRollbackLeavesNoRow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.size, w.limit = 1, 1
		a, stop := start(t, w)
		w.set(func() { w.broken["eth0"] = overlay.Errorf(overlay.Exists, "foreign eth0") })
		_, free := w.slowDown(deletes)
		failed := make(chan error, 1)
		go func() {
			_, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue"})
			failed <- err
		}()
		synctest.Wait()
		free(errKilled)
		if err := <-failed; err == nil {
			t.Fatal("Attach succeeded")
		}
		w.set(func() { delete(w.broken, "eth0") })
		attach(t, a, "next")
		stop()
		a, stop = start(t, w)
		defer stop()
		if rows, err := a.Endpoints(t.Context()); err != nil || len(rows) != 1 || rows[0].Name != "next" {
			t.Errorf("%+v, %v", rows, err)
		}
	})
}

// A node that is killed while starting a new incarnation completes it at the next start.
func TestCrashDuringNewIncarnation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld()
		w.size = 8
		a, stop := start(t, w)
		attach(t, a, "web")
		attach(t, a, "db")
		w.set(func() { w.stated = overlay.Version{Incarnation: 1, Number: 50} })
		_, free := w.slowDown(func(c Change) bool { return c.Put == nil && len(c.Records) > 1 })
		w.peersCh <- struct{}{}
		synctest.Wait()
		all := func(when string) {
			t.Helper()
			newest := map[string]uint64{}
			for _, s := range w.published {
				r := record(t, s)
				newest[r.Workload] = max(newest[r.Workload], r.Incarnation)
			}
			for _, name := range []string{"web", "db", "late"} {
				if newest[name] != 2 {
					t.Errorf("%s was published in incarnation %d %s, want 2", name, newest[name], when)
				}
			}
			w.set(func() { w.published = nil })
		}
		attach(t, a, "late") // saves the new incarnation and invalidates the old one
		all("with its first record")
		free(errKilled)
		stop()
		_, stop = start(t, w)
		defer stop()
		synctest.Wait()
		all("after a restart")
	})
}

// A release does not fragment a lease into more ranges than fit in a signed message.
func TestReleaseLimitsFragmentation(t *testing.T) {
	w := newWorld()
	w.size, w.limit = 240, 240
	a, _ := start(t, w)
	attach(t, a, "web")
	var asked []netip.Addr
	ip := netip.MustParseAddr("10.20.0.3")
	for range 115 {
		asked = append(asked, ip)
		ip = ip.Next().Next()
	}
	r, err := a.Release(t.Context(), overlay.ReleaseRequest{Network: blue, Addrs: asked})
	if err != nil || r.Release == nil {
		t.Fatalf("%+v, %v", r, err)
	}
	var s overlay.Release
	if err := r.Release.Decode(overlay.DomainRelease, &s); err != nil {
		t.Fatal(err)
	}
	left, _ := overlay.Split(w.leased().Grants, s.Grants)
	if len(s.Grants) < leases.MaxRuns/2 || len(s.Grants) > leases.MaxRuns || len(left) > leases.MaxRuns {
		t.Errorf("released %d ranges, leaving %d in the lease", len(s.Grants), len(left))
	}
}

// The tombstone is published even if the caller gives up, because nothing would publish it later.
func TestCanceledDetachPublishesTombstone(t *testing.T) {
	for range 20 { // with a canceled context, do picks a select case at random
		synctest.Test(t, func(t *testing.T) {
			w := newWorld()
			a, stop := start(t, w)
			defer stop()
			attach(t, a, "web")
			held, free := w.slowDown(deletes)
			w.set(func() { w.published = nil })
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan error, 1)
			go func() { done <- detach(ctx, a, "web", "") }()
			<-held
			cancel()
			free(nil)
			<-done
			if len(w.published) != 1 || !record(t, w.published[0]).Deleted {
				t.Errorf("published %d records, want only the tombstone", len(w.published))
			}
		})
	}
}
