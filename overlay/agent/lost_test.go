package agent

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func attachIn(t *testing.T, a *Agent, name, netns string) overlay.Endpoint {
	t.Helper()
	r, err := a.Attach(t.Context(), overlay.AttachRequest{Name: name, Network: "blue", Netns: netns})
	if err != nil {
		t.Fatal(err)
	}
	return r.Endpoint
}

func (env *fakeEnv) endpoint(t *testing.T, a *Agent, name string) overlay.Endpoint {
	t.Helper()
	rows, err := a.Endpoints(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range rows {
		if r.Name == name {
			return r
		}
	}
	return overlay.Endpoint{}
}

// A workload whose namespace is deleted or replaced is marked lost immediately. For ten minutes its
// addresses and MAC are kept for the same name; then they are freed.
func TestLostNamespaces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.grantSize = 8
		a, stop := start(t, env)
		defer stop()
		web, db := attachIn(t, a, "web", "/web"), attachIn(t, a, "db", "/db")
		attach(t, a, "managed") // heddle recreates namespaces that it created
		time.Sleep(5 * time.Second)
		for range 3 {
			<-env.publishedCh
		}
		env.set(func() { env.inodes["/web"], env.inodes["/db"], env.inodes["/run/netns/managed"] = noInode, 8, noInode })
		time.Sleep(2 * time.Second)
		for _, e := range []overlay.Endpoint{web, db} {
			r := record(t, <-env.publishedCh)
			if got := env.endpoint(t, a, e.Name); !r.Deleted || got.State != overlay.EndpointLost || got.IPv4 != e.IPv4 {
				t.Errorf("%s: endpoint %+v, record %+v; want a lost endpoint and a tombstone", e.Name, got, r)
			}
		}
		if s := env.endpoint(t, a, "managed").State; s != overlay.EndpointReady {
			t.Errorf("the workload in heddle's namespace is %s", s)
		}
		if n := len(env.plannedLinks(web)) + len(env.plannedLinks(db)); n != 0 {
			t.Errorf("%d links of lost endpoints are still planned", n)
		}
		if e := attach(t, a, "new"); e.IPv4 == web.IPv4 || e.IPv4 == db.IPv4 {
			t.Errorf("another workload got the lost address %s", e.IPv4)
		}
		env.set(func() { env.inodes["/web2"] = 9 })
		retry := attachIn(t, a, "web", "/web2")
		if retry.IPv4 != web.IPv4 || retry.IPv6 != web.IPv6 || retry.MAC != web.MAC || retry.State != overlay.EndpointReady || retry.Namespace != "/web2" {
			t.Errorf("attached again: %+v, before %+v", retry, web)
		}
		time.Sleep(11 * time.Minute)
		if got := env.endpoint(t, a, "db"); got.Name != "" {
			t.Errorf("the lost endpoint has not expired after 11 minutes: %+v", got)
		}
		if e := attachIn(t, a, "db", "/db2"); e.IPv4 == db.IPv4 || e.ID == db.ID {
			t.Errorf("after 11 minutes db got %s again, which should be allocated last", e.IPv4)
		}
		stop()
		if len(env.saved.Endpoints) != 4 { // managed, new, web, db
			t.Errorf("stored endpoints are %+v, want 4", env.saved.Endpoints)
		}
	})
}

func record(t *testing.T, s overlay.Signed) (r overlay.Record) {
	t.Helper()
	if err := s.Decode(overlay.DomainRecord, &r); err != nil {
		t.Fatal(err)
	}
	return r
}

// plannedLinks returns the names of the links planned for an endpoint.
func (env *fakeEnv) plannedLinks(e overlay.Endpoint) (names []string) {
	env.mu.Lock()
	defer env.mu.Unlock()
	for _, l := range env.config.Links {
		if string(l.Owner) == string(e.ID) {
			names = append(names, l.Name)
		}
	}
	return names
}

// When the lease is full, the addresses of lost endpoints are reclaimed, oldest first.
func TestFullLeaseReclaimsLostAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.grantSize, env.addrLimit = 4, 4
		a, stop := start(t, env)
		defer stop()
		var first []overlay.Endpoint
		for i := range 4 {
			path := fmt.Sprint("/", i)
			first = append(first, attachIn(t, a, fmt.Sprint("w", i), path))
			if i < 2 {
				env.set(func() { env.inodes[path] = noInode })
				time.Sleep(3 * time.Second)
			}
		}
		if e := attach(t, a, "next"); e.IPv4 != first[0].IPv4 {
			t.Errorf("next got %s, want the oldest lost address %s", e.IPv4, first[0].IPv4)
		}
		r, err := a.Release(t.Context(), overlay.ReleaseRequest{Network: blue, Addrs: []netip.Addr{first[1].IPv4.Addr()}})
		if err != nil || r.Release == nil {
			t.Errorf("a manager asks for a lost workload's address: %+v, %v", r, err)
		}
		if _, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "more", Network: "blue"}); overlay.KindOf(err) != overlay.Exhausted {
			t.Errorf("attach with all addresses in use: got %v, want kind Exhausted", err)
		}
	})
}

// After a reboot, external namespaces are lost even if their paths and inodes are reused.
func TestReboot(t *testing.T) {
	env := newFakeEnv()
	env.grantSize = 8
	a, stop := start(t, env)
	web, managed := attachIn(t, a, "web", "/web"), attach(t, a, "managed")
	host, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "me", Network: "blue", Host: true})
	if err != nil {
		t.Fatal(err)
	}
	stop()
	env.boot = "b2"
	a, stop = start(t, env)
	if s := env.endpoint(t, a, "web").State; s != overlay.EndpointLost {
		t.Errorf("web is %s after a reboot, want lost", s)
	}
	for _, e := range []overlay.Endpoint{managed, host.Endpoint} {
		if got := env.endpoint(t, a, e.Name); got.State != overlay.EndpointReady || got.IPv4 != e.IPv4 || len(env.plannedLinks(e)) != 1 {
			t.Errorf("%s is %+v after a reboot, want it ready with the same address", e.Name, got)
		}
	}
	if e := attachIn(t, a, "web", "/web"); e.IPv4 != web.IPv4 {
		t.Errorf("web got %s, had %s", e.IPv4, web.IPv4)
	}
	stop()
	a, _ = start(t, env)
	if e := env.endpoint(t, a, "web"); e.State != overlay.EndpointReady || e.IPv4 != web.IPv4 {
		t.Errorf("after a restart: %+v", e)
	}
}

// An attach to an additional network reuses the workload's location, and cannot specify another.
func TestWorkloadHasOneNamespace(t *testing.T) {
	env := newFakeEnv()
	env.grantSize = 8
	a, _ := start(t, env)
	attachIn(t, a, "web", "/web")
	env.set(func() { env.inodes["/other"] = 9 })
	for _, tc := range []struct {
		r    overlay.AttachRequest
		kind overlay.Kind
	}{
		{overlay.AttachRequest{Name: "web", Network: "blue", Netns: "/other"}, overlay.Exists},
		{overlay.AttachRequest{Name: "web", Network: "blue", Host: true}, overlay.Exists},
		{overlay.AttachRequest{Name: "db", Network: "blue", Connect: true}, overlay.NotFound},
	} {
		if _, err := a.Attach(t.Context(), tc.r); overlay.KindOf(err) != tc.kind {
			t.Errorf("Attach(%+v): wrong error kind: %v", tc.r, err)
		}
	}
	r, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue", Connect: true})
	if err != nil || r.Endpoint.Namespace != "/web" {
		t.Errorf("connected again: %+v, %v", r.Endpoint, err)
	}
}

// A name is rejected only if its namespace would be one of heddle's own.
func TestNamesWithHeddlePrefix(t *testing.T) {
	env := newFakeEnv()
	env.grantSize = 8
	a, _ := start(t, env)
	for _, r := range []overlay.AttachRequest{
		{Name: "heddle-web", Network: "blue"},
		{Name: "heddle-wg0", Network: "blue"},
		{Name: "heddle-wg", Network: "blue", PID: 7},
	} {
		if _, err := a.Attach(t.Context(), r); err != nil {
			t.Errorf("attach %s: %v", r.Name, err)
		}
	}
	for _, r := range []overlay.AttachRequest{
		{Name: "heddle-b10000000000", Network: "blue"},
		{Name: "x", Network: "blue", Netns: "/var/run/netns/./heddle-wg"},
	} {
		if _, err := a.Attach(t.Context(), r); overlay.KindOf(err) != overlay.Invalid {
			t.Errorf("attach %+v: got %v, want an invalid request", r, err)
		}
	}
}

func TestAttachHost(t *testing.T) {
	env := newFakeEnv()
	env.grantSize = 8
	env.links = []string{"lo", "eth0", "heddle0"}
	a, _ := start(t, env)
	env.routes = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
	_, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "me", Network: "blue", Host: true})
	if overlay.KindOf(err) != overlay.Exists {
		t.Fatalf("attach with an overlapping host route: got %v, want kind Exists", err)
	}
	env.routes = []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}
	r, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "me", Network: "blue", Host: true})
	if err != nil || r.Endpoint.Interface != "heddle1" || r.Endpoint.Namespace != "" {
		t.Fatalf("Attach = %+v, %v; want interface heddle1 in the host's namespace", r.Endpoint, err)
	}
	for _, route := range env.config.Routes {
		if route.NS.Path == "" && !route.Prefix.Addr().IsLoopback() && !route.Pinned {
			t.Errorf("unexpected host route %v", route)
		}
	}
}
