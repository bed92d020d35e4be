package agent

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// lookup returns the DNS answer that a workload gets for a name.
func (env *fakeEnv) lookup(name string) string {
	env.mu.Lock()
	defer env.mu.Unlock()
	a := env.table.Client(blue, netip.MustParseAddr("10.20.0.2"))
	if a == nil {
		return "unknown client"
	}
	ips, known := a.Addrs(name)
	slices.SortFunc(ips, netip.Addr.Compare)
	return fmt.Sprint(ips, known)
}

// A name resolves when Attach returns, and no longer when Detach returns.
func TestNamesFollowEndpoints(t *testing.T) {
	env := newFakeEnv()
	env.grantSize = 8
	a, _ := start(t, env)
	attach(t, a, "first")
	if _, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue", Aliases: []string{"www"}}); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"first": "[10.20.0.2 fd00:20::2] true", "web": "[10.20.0.3 fd00:20::3] true", "www": "[10.20.0.3 fd00:20::3] true", "nobody": "[] false"} {
		if got := env.lookup(name); got != want {
			t.Errorf("%s is %s, want %s", name, got, want)
		}
	}
	if err := detach(t.Context(), a, "web", ""); err != nil {
		t.Fatal(err)
	}
	if got := env.lookup("www"); got != "[] false" {
		t.Errorf("www resolves to %s after the detach, want no answer", got)
	}
}

// The DNS sockets are open when Attach returns.
func TestAttachWaitsForResolver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.resolverDelay = 20 * time.Millisecond
		a, stop := start(t, env)
		defer stop()
		begin := time.Now()
		attach(t, a, "first")
		if took := time.Since(begin); took < env.resolverDelay {
			t.Errorf("Attach returned after %s, before the resolver was ready", took)
		}
	})
}

// A drained node's workloads are in DNS only if their name has no other address.
func TestDrainedNodeKeepsItsLastAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		a, stop := start(t, env)
		defer stop()
		attach(t, a, "first")
		before := env.lookup("first")
		env.set(func() {
			f := *env.cluster
			f.Revision++
			f.Nodes = map[overlay.NodeID]overlay.Node{self: {ID: self, Name: "node-a", Availability: overlay.Drain}, other: f.Nodes[other]}
			env.cluster = &f
		})
		env.clusterCh <- struct{}{}
		synctest.Wait()
		if got := env.lookup("first"); got != before || got == "[] true" {
			t.Errorf("lookup of first = %s, want %s", got, before)
		}
	})
}

func TestResolve(t *testing.T) {
	env := newFakeEnv()
	a, _ := start(t, env)
	attach(t, a, "web")
	for _, tc := range []struct {
		name, network string
		kind          overlay.Kind
		want          string
	}{
		{"web", "blue", "", "[10.20.0.2 fd00:20::2]"},
		{"WEB.blue.heddle.internal.", string(blue[:4]), "", "[10.20.0.2 fd00:20::2]"},
		{"nobody", "blue", overlay.NotFound, "name nobody not found in network blue"},
		{"web", "red", overlay.NotFound, "network red: it has had no workload on this node"},
		{"", "blue", overlay.Invalid, "invalid DNS name"},
		{"web", "", overlay.Invalid, "--network"},
	} {
		reply, err := a.Resolve(t.Context(), overlay.ResolveRequest{Name: tc.name, Network: tc.network})
		if tc.kind != "" {
			if err == nil || overlay.KindOf(err) != tc.kind || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("%q in %q: %v", tc.name, tc.network, err)
			}
			continue
		}
		if got := fmt.Sprint(reply.Addrs); err != nil || got != tc.want {
			t.Errorf("%q in %q: %s, %v; want %s", tc.name, tc.network, got, err, tc.want)
		}
	}
	if err := detach(t.Context(), a, "web", ""); err != nil { // only the lease remains once the linger time is over
		t.Fatal(err)
	}
	if err := a.do(t.Context(), func(st *state) {
		st.networks[blue].lingerUntil = st.networks[blue].lingerUntil.Add(-lingerTime)
		st.replan()
	}); err != nil {
		t.Fatal(err)
	}
	if _, err := a.Resolve(t.Context(), overlay.ResolveRequest{Name: "web", Network: "blue"}); overlay.KindOf(err) != overlay.NotFound {
		t.Errorf("Resolve in a network without workloads: got %v, want kind NotFound", err)
	}
}
