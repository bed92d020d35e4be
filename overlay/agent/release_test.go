package agent

import (
	"errors"
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/leases"
)

// countAddrs counts a lease's addresses of a family.
func countAddrs(l overlay.Lease, v4 bool) (n int) {
	for _, g := range l.Grants {
		for ip := g.First; ip.Is4() == v4 && g.Has(ip); ip = ip.Next() {
			n++
		}
	}
	return n
}

func (env *fakeEnv) leased() overlay.Lease {
	env.mu.Lock()
	defer env.mu.Unlock()
	return env.lease
}

func (env *fakeEnv) set(f func()) {
	env.mu.Lock()
	defer env.mu.Unlock()
	f()
}

// After 55 of 60 workloads are detached, idle addresses are released within two minutes, and those
// in use are not.
func TestLeaseShrinks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.grantSize, env.addrLimit = 72, 72
		a, stop := start(t, env)
		inUse := map[string]netip.Addr{}
		for i := range 60 {
			e := attach(t, a, fmt.Sprint("w", i))
			<-env.publishedCh
			if i%12 == 0 {
				inUse[e.Name] = e.IPv4.Addr()
			}
		}
		time.Sleep(5 * time.Minute)
		if n := countAddrs(env.leased(), true); n != 72 {
			t.Errorf("with 60 workloads attached, %d addresses are leased; want 72", n)
		}
		for i := range 60 {
			if i%12 != 0 {
				if err := detach(t.Context(), a, fmt.Sprint("w", i), ""); err != nil {
					t.Fatal(err)
				}
				<-env.publishedCh
			}
		}
		time.Sleep(2 * time.Minute)
		for _, v4 := range []bool{true, false} {
			if n := countAddrs(env.leased(), v4); n > 5+2*5+leases.Reserve+3 || n < 5+leases.Reserve {
				t.Errorf("with 5 workloads attached, %d addresses are leased; want only the headroom and reserve", n)
			}
		}
		for name, ip := range inUse {
			if _, ok := env.leased().Granted(ip); !ok {
				t.Errorf("%s was released while %s uses it", ip, name)
			}
		}
		env.set(func() {
			if n := env.saved.Networks[len(env.saved.Networks)-1].Revision; len(env.saved.Released[blue]) > 0 || n != env.lease.Index {
				t.Errorf("the disk has released addresses %v with the lease of revision %d", env.saved.Released[blue], n)
			}
		})
		stop()
		retry, _ := start(t, env)
		if e := attach(t, retry, "new"); e.IPv4.Addr() == inUse["w0"] {
			t.Errorf("%s was allocated twice", e.IPv4)
		} else if _, ok := env.leased().Granted(e.IPv4.Addr()); !ok {
			t.Errorf("%s is not leased any more", e.IPv4)
		}
		<-env.publishedCh
	})
}

// Released addresses are not used, even after a restart, while the managers have not yet confirmed
// the release.
func TestReleasedAddressesAreNotUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.grantSize, env.addrLimit = 6, 6 // .2 to .7
		a, stop := start(t, env)
		attach(t, a, "a")
		<-env.publishedCh
		r, err := a.Release(t.Context(), overlay.ReleaseRequest{Network: blue, Want: 3})
		if err != nil || r.Release == nil {
			t.Fatalf("Release = %+v, %v; want a release", r, err)
		}
		env.set(func() { env.managersDown = true })
		stop()
		a, _ = start(t, env)
		for _, name := range []string{"b", "c"} {
			if e := attach(t, a, name); netip.MustParseAddr("10.20.0.4").Less(e.IPv4.Addr()) {
				t.Errorf("released address %s was allocated to %s", e.IPv4, name)
			}
			<-env.publishedCh
		}
		if d, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "d", Network: "blue"}); err == nil {
			t.Errorf("a fourth workload got %s from a lease of three addresses", d.Endpoint.IPv4)
		}
		env.set(func() { env.managersDown, env.addrLimit = false, 3 }) // other nodes have leased the rest
		time.Sleep(2 * maintenanceInterval)
		if n := countAddrs(env.leased(), true); n != 3 {
			t.Errorf("%d addresses are leased, want 3", n)
		}
		env.set(func() {
			if len(env.saved.Released[blue]) > 0 {
				t.Errorf("released addresses were never forgotten: %v", env.saved.Released[blue])
			}
		})
	})
}

func TestReleaseSpecificAddresses(t *testing.T) {
	env := newFakeEnv()
	env.grantSize, env.addrLimit = 6, 6
	a, _ := start(t, env)
	e := attach(t, a, "a")
	idle := netip.MustParseAddr("10.20.0.5")
	r, err := a.Release(t.Context(), overlay.ReleaseRequest{Network: blue, Addrs: []netip.Addr{e.IPv4.Addr(), idle}})
	if err != nil || r.InUse[e.IPv4.Addr()] != "a" || len(r.InUse) != 1 {
		t.Fatalf("Release = %+v, %v; want one address reported in use by a", r, err)
	}
	var s overlay.Release
	if err := r.Release.Decode(overlay.DomainRelease, &s); err != nil || len(s.Grants) != 1 || s.Grants[0].First != idle || s.Grants[0].Last != idle {
		t.Errorf("release is %+v, %v; want only the idle address", s, err)
	}
	if r, err := a.Release(t.Context(), overlay.ReleaseRequest{Network: "c1000000000000000000000000000000", Want: 1}); err != nil || r.Release != nil {
		t.Errorf("unknown network: got %+v, %v", r, err)
	}
}

// If a release cannot be saved, the node keeps the address.
func TestReleaseOnAFullDisk(t *testing.T) {
	env := newFakeEnv()
	env.grantSize, env.addrLimit = 2, 2
	a, _ := start(t, env)
	attach(t, a, "a")
	env.set(func() { env.saveErr = errors.New("no space left on device") })
	if r, err := a.Release(t.Context(), overlay.ReleaseRequest{Network: blue, Want: 1}); err == nil || r.Release != nil {
		t.Errorf("Release on a full disk = %+v, %v; want an error and no release", r, err)
	}
	env.set(func() { env.saveErr = nil })
	attach(t, a, "b")
}

func TestRemovalIsConfirmedWithoutRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := lostPeer()
		d.After.Peers[1].Removed = true
		_, a := restartSite(t, d)
		if err := a.ConfirmNodeRemoved(t.Context(), peerID(1)); err != nil {
			t.Error(err)
		}
	})
}

// A failed fetch is retried promptly.
func TestFailedFetchIsRetried(t *testing.T) {
	for _, outage := range []time.Duration{0, 3 * time.Second, time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			env := newFakeEnv()
			env.syncErr = overlay.Errorf(overlay.Unavailable, "no answer")
			a, stop := start(t, env)
			defer stop()
			isPending := func() bool {
				synctest.Wait()
				env.mu.Lock()
				defer env.mu.Unlock()
				return env.fetches == 0
			}
			time.Sleep(300 * time.Millisecond)
			attach(t, a, "web")
			time.Sleep(outage)
			env.set(func() { env.syncErr = nil })
			if time.Sleep(min(100*time.Millisecond+outage, time.Second)); isPending() {
				t.Errorf("the fetch was not retried after an outage of %s", outage)
			}
		})
	}
}
