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

// blockWrites blocks the writes that hold selects until unblock is called with their result.
func (env *fakeEnv) blockWrites(hold func(Change) bool) (held <-chan struct{}, unblock func(error)) {
	d := &slowDisk{hold: hold, held: make(chan struct{}, 64), release: make(chan struct{})}
	env.set(func() { env.slow = d })
	return d.held, func(err error) {
		env.set(func() { env.slow, d.err = nil, err })
		close(d.release)
	}
}

func deletes(c Change) bool { return len(c.Delete) > 0 }

// A repeated attach waits for the first one to finish, and does the attach itself if that fails.
func TestRepeatedAttachWaitsForFirst(t *testing.T) {
	for _, outcome := range []error{nil, errKilled} {
		synctest.Test(t, func(t *testing.T) {
			env := newFakeEnv()
			a, stop := start(t, env)
			defer stop()
			held, unblock := env.blockWrites(func(c Change) bool { return c.Put != nil })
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
				t.Errorf("attach with an expired context: got %v, want kind Unavailable", err)
			}
			select {
			case err := <-second:
				t.Errorf("the second attach returned %v while the first was in progress", err)
			default:
			}
			unblock(outcome)
			if err := <-first; !errors.Is(err, outcome) {
				t.Errorf("first attach: unexpected result %v", err)
			}
			if err := <-second; err != nil {
				t.Errorf("second attach failed: %v", err)
			}
			if e := env.endpoint(t, a, "web"); e.State != overlay.EndpointReady || len(env.saved.Endpoints) != 1 {
				t.Errorf("endpoint is %+v and stored endpoints are %+v; want one ready endpoint", e, env.saved.Endpoints)
			}
		})
	}
}

// An attach succeeds while the workload's lost endpoint is being detached.
func TestAttachDuringDetachOfLostEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.grantSize = 8
		a, stop := start(t, env)
		defer stop()
		attachIn(t, a, "web", "/web")
		env.set(func() { env.inodes["/web"], env.inodes["/web2"] = noInode, 9 })
		time.Sleep(3 * time.Second)
		held, unblock := env.blockWrites(deletes)
		detached, attached := make(chan error, 1), make(chan error, 1)
		go func() { detached <- detach(t.Context(), a, "web", "") }()
		<-held
		go func() {
			_, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue", Netns: "/web2"})
			attached <- err
		}()
		synctest.Wait()
		unblock(nil)
		if err := errors.Join(<-detached, <-attached); err != nil {
			t.Fatal(err)
		}
		if e := env.endpoint(t, a, "web"); e.State != overlay.EndpointReady || e.Namespace != "/web2" || len(env.plannedLinks(e)) == 0 {
			t.Errorf("endpoint is %+v, want it ready in /web2", e)
		}
	})
}

// After a crash, a lost endpoint's row does not bring back an address that was released or
// reassigned.
func TestReclaimedAddressStaysReclaimedAfterCrash(t *testing.T) {
	for name, take := range map[string]func(*testing.T, *Agent, netip.Addr){
		"released": func(t *testing.T, a *Agent, ip netip.Addr) {
			if r, err := a.Release(t.Context(), overlay.ReleaseRequest{Network: blue, Addrs: []netip.Addr{ip}}); err != nil || r.Release == nil {
				t.Fatalf("Release = %+v, %v; want a release", r, err)
			}
		},
		"reassigned": func(t *testing.T, a *Agent, _ netip.Addr) { attach(t, a, "next") },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				env := newFakeEnv()
				env.grantSize, env.addrLimit = 1, 1
				a, stop := start(t, env)
				web := attachIn(t, a, "web", "/web")
				env.set(func() { env.inodes["/web"], env.inodes["/web2"] = noInode, 9 })
				time.Sleep(3 * time.Second)
				_, unblock := env.blockWrites(func(c Change) bool { return deletes(c) && c.Released == nil && c.Put == nil })
				take(t, a, web.IPv4.Addr())
				unblock(errKilled)
				stop()
				env.set(func() { env.addrLimit = 8 })
				a, stop = start(t, env)
				defer stop()
				if retry := attachIn(t, a, "web", "/web2"); retry.IPv4 == web.IPv4 {
					t.Errorf("got the old address %s again", retry.IPv4)
				}
			})
		})
	}
}

// A node that is killed while starting a new incarnation completes it at the next start.
func TestCrashDuringNewIncarnation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.grantSize = 8
		a, stop := start(t, env)
		attach(t, a, "web")
		attach(t, a, "db")
		env.set(func() { env.stated = overlay.Version{Incarnation: 1, Number: 50} })
		_, unblock := env.blockWrites(func(c Change) bool { return c.Put == nil && len(c.Records) > 1 })
		env.peersCh <- struct{}{}
		synctest.Wait()
		checkPublished := func(when string) {
			t.Helper()
			newest := map[string]uint64{}
			for _, s := range env.published {
				r := record(t, s)
				newest[r.Workload] = max(newest[r.Workload], r.Incarnation)
			}
			for _, name := range []string{"web", "db", "late"} {
				if newest[name] != 2 {
					t.Errorf("%s was published in incarnation %d %s, want 2", name, newest[name], when)
				}
			}
			env.set(func() { env.published = nil })
		}
		attach(t, a, "late") // saves the new incarnation and invalidates the old one
		checkPublished("with its first record")
		unblock(errKilled)
		stop()
		_, stop = start(t, env)
		defer stop()
		synctest.Wait()
		checkPublished("after a restart")
	})
}

// A release does not fragment a lease into more ranges than fit in a signed message.
func TestReleaseLimitsFragmentation(t *testing.T) {
	env := newFakeEnv()
	env.grantSize, env.addrLimit = 240, 240
	a, _ := start(t, env)
	attach(t, a, "web")
	var requested []netip.Addr
	ip := netip.MustParseAddr("10.20.0.3")
	for range 115 {
		requested = append(requested, ip)
		ip = ip.Next().Next()
	}
	r, err := a.Release(t.Context(), overlay.ReleaseRequest{Network: blue, Addrs: requested})
	if err != nil || r.Release == nil {
		t.Fatalf("Release = %+v, %v; want a release", r, err)
	}
	var s overlay.Release
	if err := r.Release.Decode(overlay.DomainRelease, &s); err != nil {
		t.Fatal(err)
	}
	remaining, _ := overlay.Split(env.leased().Grants, s.Grants)
	if len(s.Grants) < leases.MaxRanges/2 || len(s.Grants) > leases.MaxRanges || len(remaining) > leases.MaxRanges {
		t.Errorf("released %d ranges, leaving %d in the lease", len(s.Grants), len(remaining))
	}
}

// The tombstone is published even if the caller gives up, because nothing would publish it later.
func TestCanceledDetachPublishesTombstone(t *testing.T) {
	for range 20 { // with a canceled context, do picks a select case at random
		synctest.Test(t, func(t *testing.T) {
			env := newFakeEnv()
			a, stop := start(t, env)
			defer stop()
			attach(t, a, "web")
			held, unblock := env.blockWrites(deletes)
			env.set(func() { env.published = nil })
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan error, 1)
			go func() { done <- detach(ctx, a, "web", "") }()
			<-held
			cancel()
			unblock(nil)
			<-done
			if len(env.published) != 1 || !record(t, env.published[0]).Deleted {
				t.Errorf("published %d records, want only the tombstone", len(env.published))
			}
		})
	}
}
