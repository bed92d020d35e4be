package agent

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Describe updates and republishes a workload's name and metadata, and keeps everything else.
func TestDescribe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.grantSize = 8
		a, stop := start(t, env)
		defer stop()
		anon := attachIn(t, a, "docker-0123456789ab", "/c1")
		attachIn(t, a, "db", "/c2")
		env.set(func() { env.inodes["/c3"] = 9 })
		attachIn(t, a, "old", "/c3")
		for range 3 {
			<-env.publishedCh
		}
		desc := overlay.Described{Aliases: []string{"shop"}, Labels: map[string]string{"tier": "front"}, Service: "store"}
		d := overlay.Description{Name: "web", Endpoints: map[overlay.EndpointID]overlay.Described{anon.ID: desc, "gone": {}}}
		for range 2 { // the second call changes nothing
			if err := a.Describe(t.Context(), d); err != nil {
				t.Fatal(err)
			}
		}
		r := record(t, <-env.publishedCh)
		if r.Endpoint != anon.ID || r.Workload != "web" || !slices.Equal(r.Names, []string{"web", "shop"}) || r.Service != "store" || r.Labels["tier"] != "front" || r.IPs[0] != anon.IPv4.Addr() {
			t.Errorf("Describe published %+v, want the new name, alias, service and label", r)
		}
		if got := env.endpoint(t, a, "web"); got.ID != anon.ID || got.MAC != anon.MAC || got.Service != "store" {
			t.Errorf("after Describe the endpoint is %+v, want the same ID and MAC with service store", got)
		}
		d.Name = "db"
		if err := a.Describe(t.Context(), d); overlay.KindOf(err) != overlay.Exists || env.endpoint(t, a, "web").ID != anon.ID {
			t.Errorf("taking another workload's name: got %v, want kind Exists", err)
		}
		env.set(func() { env.inodes["/c3"] = noInode })
		time.Sleep(2 * time.Second)
		d.Name = "old"
		if err := a.Describe(t.Context(), d); err != nil || env.endpoint(t, a, "old").ID != anon.ID {
			t.Errorf("taking a lost workload's name: got %v, want success", err)
		}
		d.Name = "-"
		if err := a.Describe(t.Context(), d); overlay.KindOf(err) != overlay.Invalid {
			t.Errorf("invalid name: got %v, want kind Invalid", err)
		}
		stop()
		if len(env.saved.Endpoints) != 2 || !slices.ContainsFunc(env.saved.Endpoints, func(r Row) bool { return r.ID == anon.ID && r.Workload == "old" }) {
			t.Errorf("stored endpoints are %+v, want two, including the renamed one", env.saved.Endpoints)
		}
	})
}

// A restarted container gets its name immediately, even while its previous endpoint is draining.
func TestDescribeReusesNameOfDrainingEndpoint(t *testing.T) {
	testDrain(t, "5s", noSetup, func(d *drainTest) {
		retry, begin := attachIn(d.t, d.a, "docker-0123456789ab", "/again"), time.Now()
		err := d.a.Describe(d.t.Context(), overlay.Description{Name: "w1", Endpoints: map[overlay.EndpointID]overlay.Described{retry.ID: {}}})
		if took := time.Since(begin); err != nil || took > 300*time.Millisecond {
			d.t.Errorf("Describe took %v and returned %v; want immediate success", took, err)
		}
		if err := <-d.done; err != nil {
			d.t.Error(err)
		}
		if e := d.endpoint(d.t, d.a, "w1"); e.ID != retry.ID {
			d.t.Errorf("w1 is %+v, want %s", e, retry.ID)
		}
	})
}

// A container's endpoint is kept for as long as it is stopped, and is unchanged when it restarts.
func TestReattach(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.grantSize = 8
		a, stop := start(t, env)
		defer stop()
		ref := overlay.ContainerRef{Engine: "/run/docker.sock", ID: "c1"}
		first, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue", PID: 7, Container: ref, Aliases: []string{"shop"}, IfName: "net0"})
		if err != nil {
			t.Fatal(err)
		}
		env.set(func() { env.inodes["/proc/7/ns/net"] = noInode })
		time.Sleep(time.Hour)
		if got := env.endpoint(t, a, "web"); got.State != overlay.EndpointLost {
			t.Errorf("while the container is stopped the endpoint is %+v, want it lost", got)
		}
		for _, pid := range []int{8, 8, 9} { // the last restart happens before the loss is noticed
			env.set(func() { env.inodes[processNS(pid-1)] = noInode })
			if err := a.Reattach(t.Context(), ref, pid); err != nil {
				t.Fatal(err)
			}
			got, want := env.endpoint(t, a, "web"), first.Endpoint
			want.Namespace = processNS(pid)
			if got.ID != want.ID || got.IPv4 != want.IPv4 || got.IPv6 != want.IPv6 || got.MAC != want.MAC || got.Namespace != want.Namespace || got.State != want.State ||
				got.Interface != "net0" || !slices.Equal(got.Aliases, want.Aliases) || got.Container != ref {
				t.Errorf("PID %d: got %+v, want %+v", pid, got, want)
			}
		}
		if err := a.Reattach(t.Context(), overlay.ContainerRef{ID: "c1"}, 10); err != nil || env.endpoint(t, a, "web").Namespace != processNS(9) {
			t.Errorf("Reattach for another engine's container returned %v or moved the endpoint", err)
		}
	})
}

// A runtime may restart a container before the agent notices that its old namespace is gone.
func TestAttachRightAfterNamespaceDeletion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		a, stop := start(t, env)
		defer stop()
		first := attachIn(t, a, "web", "/c1")
		env.set(func() { env.inodes["/c1"] = noInode })
		if retry := attachIn(t, a, "web", "/c2"); retry.IPv4 != first.IPv4 || retry.Namespace != "/c2" {
			t.Errorf("got %+v, previously %+v", retry, first)
		}
	})
}
