package agent

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// exclusiveRequest returns a request that specifies every resource that an endpoint can hold.
func exclusiveRequest(name string) overlay.AttachRequest {
	return overlay.AttachRequest{
		Name: name, Network: "blue", Netns: "/pod", IfName: "net1", Aliases: []string{"shop"},
		IP: netip.MustParseAddr("10.20.0.3"), IP6: netip.MustParseAddr("fd00:20::3"),
		MAC: overlay.MAC{2, 0, 0, 0, 0, 7}, Publish: []overlay.Publish{{Port: 8080, Target: 80, Proto: "tcp"}},
	}
}

func mustAttach(t *testing.T, a *Agent, r overlay.AttachRequest) overlay.Endpoint {
	t.Helper()
	reply, err := a.Attach(t.Context(), r)
	if err != nil {
		t.Fatalf("attach %s: %v", r.Name, err)
	}
	return reply.Endpoint
}

// delayedStore delays writes, so that an endpoint's loss is saved after its successor's request.
type delayedStore struct{ Store }

func (s delayedStore) Save(c Change) error {
	time.Sleep(100 * time.Millisecond)
	return s.Store.Save(c)
}

func TestSuccessorAfterReboot(t *testing.T) {
	predecessors := map[string]func(*testing.T, *fakeEnv, *Agent){
		"container": func(t *testing.T, _ *fakeEnv, a *Agent) { mustAttach(t, a, exclusiveRequest("old")) },
		"heddle run": func(t *testing.T, _ *fakeEnv, a *Agent) {
			r := exclusiveRequest("old")
			r.Netns, r.Session = "", 4711
			mustAttach(t, a, r)
		},
	}
	for kind, attachPredecessor := range predecessors {
		for _, name := range []string{"old", "new"} {
			t.Run(kind+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					env := newFakeEnv()
					a, stop := start(t, env)
					attachPredecessor(t, env, a)
					stop()
					env.boot = "b2"
					a, stop = startWithStore(t, env, delayedStore{env})
					defer stop()
					r := exclusiveRequest(name)
					if e := mustAttach(t, a, r); e.IPv4.Addr() != r.IP || e.MAC != r.MAC || len(e.Publish) != 1 {
						t.Errorf("got %+v, want %+v", e, r)
					}
					stop()
					if len(env.saved.Endpoints) != 1 || env.saved.Endpoints[0].Workload != name {
						t.Errorf("stored endpoints: %+v", env.saved.Endpoints)
					}
				})
			})
		}
	}
}

// Docker reserves an address before it creates the endpoint.
func TestReserveAfterReboot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		a, stop := start(t, env)
		old := mustAttach(t, a, exclusiveRequest("old"))
		stop()
		env.boot = "b2"
		a, stop = startWithStore(t, env, delayedStore{env})
		defer stop()
		if _, err := a.Reserve(t.Context(), blue, true, old.IPv4.Addr()); err != nil {
			t.Error(err)
		}
	})
}

func TestSuccessorBeforeTheLossIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		a, stop := start(t, env)
		defer stop()
		mustAttach(t, a, exclusiveRequest("old"))
		env.set(func() { env.inodes["/pod"] = 8 })
		mustAttach(t, a, exclusiveRequest("new"))
	})
}

func TestLostEndpointReturnsAfterItsMACWasTaken(t *testing.T) {
	env := newFakeEnv()
	a, stop := start(t, env)
	old := mustAttach(t, a, overlay.AttachRequest{Name: "old", Network: "blue", Netns: "/old", MAC: overlay.MAC{2, 5: 7}})
	stop()
	env.boot = "b2"
	a, _ = start(t, env)
	mustAttach(t, a, overlay.AttachRequest{Name: "new", Network: "blue", MAC: old.MAC})
	if e := attachIn(t, a, "old", "/old"); e.MAC == old.MAC || e.IPv4 != old.IPv4 {
		t.Errorf("got %s and %s, want %s and a new MAC", e.IPv4, e.MAC, old.IPv4)
	}
}
