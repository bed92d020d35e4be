package agent

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/immutable"
)

// addService adds the service web to network blue, with health check h.
func (env *fakeEnv) addService(h overlay.Health) {
	id := overlay.ServiceID("5e000000000000000000000000000000")
	env.set(func() {
		f := *env.cluster
		f.Revision++
		f.Services = immutable.Of(map[overlay.ServiceID]overlay.Service{id: {ID: id, Network: blue, Updated: f.Revision, ServiceSpec: overlay.ServiceSpec{
			Name: "web", Mode: overlay.ModeVIP, Ports: []overlay.ServicePort{{Proto: "tcp", Port: 80, Target: 8080}}, Health: h, Selector: map[string]string{"tier": "front"},
		}}})
		if n, ok := env.saved.Counters[blue]; ok && n.Number > 0 {
			f.Networks = immutable.Of(map[overlay.NetworkID]overlay.Network{blue: blueNet})
		}
		env.cluster = &f
	})
	select {
	case env.clusterCh <- struct{}{}:
	default:
	}
}

func attachTo(t *testing.T, a *Agent, service, name, netns string) overlay.Endpoint {
	t.Helper()
	r, err := a.Attach(t.Context(), overlay.AttachRequest{Name: name, Network: "blue", Netns: netns, Service: service})
	if err != nil {
		t.Fatal(err)
	}
	return r.Endpoint
}

// takePublished returns the health, or "gone", of each record published since the last call.
func (env *fakeEnv) takePublished(t *testing.T) string {
	t.Helper()
	var all []string
	for {
		select {
		case s := <-env.publishedCh:
			if r := record(t, s); r.Deleted {
				all = append(all, "gone")
			} else {
				all = append(all, `"`+r.Health+`"`)
			}
			continue
		default:
		}
		return strings.Join(all, " ")
	}
}

// probes returns how often a namespace has been probed.
func (env *fakeEnv) probes(netns string) (n int) {
	env.set(func() { n = env.probed[netns] })
	return n
}

// backendStates returns the backends of web, each with the reason if it is inactive.
func backendStates(t *testing.T, a *Agent) string {
	t.Helper()
	var all []string
	if err := a.do(t.Context(), func(st *state) {
		for _, s := range st.findBackends(st.network(blue), st.Cluster.State(), st.endpoints.in(blue), st.Peers.Claims(blue)) {
			for _, b := range s.Backends {
				if b.Active != (b.Reason == "") || b.Since.After(time.Now()) {
					t.Errorf("inconsistent backend %+v", b)
				}
				all = append(all, strings.TrimSpace(b.Workload+" "+string(b.Reason)))
			}
		}
	}); err != nil {
		t.Fatal(err)
	}
	return strings.Join(all, ", ")
}

var tcp = overlay.Health{Kind: overlay.HealthTCP}

// A workload is starting until its first successful check, unhealthy soon after it fails, and
// healthy when it recovers. Only changes are published.
func TestHealth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.addService(tcp)
		a, stop := start(t, env)
		check := func(when, wantPublished, wantHealth, wantBackends string) {
			t.Helper()
			synctest.Wait()
			if got := env.takePublished(t); got != wantPublished {
				t.Errorf("%s: published %s, want %s", when, got, wantPublished)
			}
			if got := env.endpoint(t, a, "w1").Health; got != wantHealth {
				t.Errorf("%s: health is %q, want %q", when, got, wantHealth)
			}
			if got := backendStates(t, a); got != wantBackends {
				t.Errorf("%s: backends are %s, want %s", when, got, wantBackends)
			}
		}
		env.set(func() { env.probeErrs["/w1"] = "refused" })
		attachTo(t, a, "web", "w1", "/w1")
		check("attached", `"starting"`, "starting", "w1 starting")
		time.Sleep(25 * time.Second)
		check("still starting", `"starting: refused"`, "starting: refused", "w1 starting")
		time.Sleep(10 * time.Second)
		check("start period expired", `"unhealthy: refused"`, "unhealthy: refused", "w1 unhealthy")
		env.set(func() { delete(env.probeErrs, "/w1") })
		time.Sleep(550 * time.Millisecond)
		check("first probe passed", `"healthy"`, "healthy", "w1")
		time.Sleep(time.Minute)
		env.set(func() { env.probeErrs["/w1"] = "refused\nby host" })
		time.Sleep(1100 * time.Millisecond)
		check("probes fail", `"unhealthy: refused by host"`, "unhealthy: refused by host", "w1 unhealthy")
		env.set(func() { env.probeErrs["/w1"] = "otherwise" })
		time.Sleep(time.Minute)
		check("failure reason changed", `"unhealthy: otherwise"`, "unhealthy: otherwise", "w1 unhealthy")
		stop()
		a, stop = start(t, env)
		time.Sleep(time.Minute)
		check("restarted", `"unhealthy: otherwise"`, "unhealthy: otherwise", "w1 unhealthy") // the same record is republished
		env.set(func() { delete(env.probeErrs, "/w1") })
		time.Sleep(550 * time.Millisecond)
		check("recovered", `"healthy"`, "healthy", "w1")
		stop()
		env.set(func() { env.probeErrs["/w1"] = "refused" })
		a, stop = start(t, env)
		defer stop()
		check("first probe after a restart failed", `"healthy"`, "healthy", "w1")
		time.Sleep(600 * time.Millisecond)
		check("second probe failed", `"unhealthy: refused"`, "unhealthy: refused", "w1 unhealthy")
		env.addService(overlay.Health{})
		check("check removed", `""`, "", "w1")
		before := env.probes("/w1")
		time.Sleep(time.Minute)
		if env.probes("/w1") > before {
			t.Error("the workload is still probed after its check was removed")
		}
	})
}

// Adding a check to a service does not deactivate a working backend, and publishes nothing before
// there is a result.
func TestHealthCheckAddedLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.grantSize = 8
		env.addService(overlay.Health{})
		a, stop := start(t, env)
		defer stop()
		attachTo(t, a, "web", "w1", "/w1")
		attachTo(t, a, "web", "w2", "/w2")
		attachTo(t, a, "other", "w3", "/w3")
		time.Sleep(time.Second)
		if got := env.takePublished(t); got != `"" "" ""` {
			t.Errorf("published %s, want three records without health", got)
		}
		env.set(func() { env.probeErrs["/w2"], env.probeErrs["/w3"] = "refused", "refused" })
		env.addService(tcp)
		synctest.Wait()
		if got, in := env.takePublished(t), backendStates(t, a); got != `"healthy"` || !strings.Contains(in, "w1") || !strings.Contains(in, "w2") || strings.Contains(in, "unhealthy") {
			t.Errorf("published %s; backends are %s", got, in)
		}
		time.Sleep(550 * time.Millisecond)
		if got := env.takePublished(t); got != `"unhealthy: refused"` {
			t.Errorf("published %s, want unhealthy", got)
		}
		if env.probes("/w3") > 0 {
			t.Error("a workload outside the service was probed")
		}
	})
}

// A workload is healthy when it passes both its own check and its service's.
func TestAllHealthChecksMustPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.addService(tcp)
		a, stop := start(t, env)
		defer stop()
		_, err := a.Attach(t.Context(), overlay.AttachRequest{
			Name: "w1", Network: "blue", Netns: "/w1", Labels: map[string]string{"tier": "front"},
			Health: overlay.Health{Kind: overlay.HealthCmd, Command: "true", Interval: 10 * time.Second},
		})
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if got := env.takePublished(t); got != `"starting" "healthy"` {
			t.Errorf("published %s, want starting and then healthy", got)
		}
		time.Sleep(101 * time.Second)
		if n := env.probes("/w1"); n < 200+9 || n > 225+12 {
			t.Errorf("there were %d probes of two checks, every 0.5 and every 10 s", n)
		}
	})
}

// Probes stop however the endpoint is removed.
func TestProbesEndWithTheWorkload(t *testing.T) {
	for name, end := range map[string]func(*testing.T, *fakeEnv, *Agent){
		"detached": func(t *testing.T, _ *fakeEnv, a *Agent) {
			if err := detach(t.Context(), a, "w1", ""); err != nil {
				t.Fatal(err)
			}
		},
		"lost": func(t *testing.T, env *fakeEnv, a *Agent) { env.set(func() { env.inodes["/w1"] = noInode }) },
		"its network is removed": func(t *testing.T, env *fakeEnv, a *Agent) {
			env.set(func() {
				env.cluster = &overlay.ClusterState{V: 1, Revision: 99, Place: place, Nodes: map[overlay.NodeID]overlay.Node{}}
			})
			env.clusterCh <- struct{}{}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				env := newFakeEnv()
				env.addService(tcp)
				a, stop := start(t, env)
				defer stop()
				attachTo(t, a, "web", "w1", "/w1")
				time.Sleep(time.Minute)
				end(t, env, a)
				time.Sleep(3 * time.Second)
				before := env.probes("/w1")
				time.Sleep(time.Minute)
				if before < 100 || env.probes("/w1") > before {
					t.Errorf("%d probes before the removal and %d a minute later; want them to stop", before, env.probes("/w1"))
				}
			})
		})
	}
}

// Health changes are published even if the disk is full.
func TestHealthOnAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.addService(tcp)
		a, stop := start(t, env)
		defer stop()
		attachTo(t, a, "web", "w1", "/w1")
		time.Sleep(time.Second)
		env.takePublished(t)
		env.set(func() { env.saveErr, env.probeErrs["/w1"] = errors.New("no space left on device"), "refused" })
		time.Sleep(time.Minute)
		if got := env.takePublished(t); got != `"unhealthy: refused"` {
			t.Errorf("published %s, want unhealthy", got)
		}
	})
}

// A paused or drained node rejects new workloads and keeps its existing ones.
func TestPausedOrDrainedNodeRejectsAttach(t *testing.T) {
	for _, av := range []overlay.Availability{overlay.Pause, overlay.Drain} {
		synctest.Test(t, func(t *testing.T) {
			env := newFakeEnv()
			env.grantSize = 8
			env.addService(tcp)
			a, stop := start(t, env)
			defer stop()
			attachTo(t, a, "web", "w1", "/w1")
			time.Sleep(time.Second)
			set := func(av overlay.Availability) {
				env.set(func() {
					f := *env.cluster
					f.Revision++
					f.Networks = immutable.Of(map[overlay.NetworkID]overlay.Network{blue: blueNet})
					f.Nodes = map[overlay.NodeID]overlay.Node{self: {ID: self, Name: "node-a", Availability: av}}
					env.cluster = &f
				})
				env.clusterCh <- struct{}{}
				synctest.Wait()
			}
			set(av)
			_, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "w2", Network: "blue"})
			if overlay.KindOf(err) != overlay.Denied || !strings.Contains(err.Error(), string(av)) {
				t.Errorf("%s: attaching a new workload: %v", av, err)
			}
			attachTo(t, a, "web", "w1", "/w1") // a repeated attach still succeeds
			want := map[overlay.Availability]string{overlay.Pause: "w1", overlay.Drain: "w1 draining"}[av]
			if got := backendStates(t, a); got != want {
				t.Errorf("%s: backends are %s, want %s", av, got, want)
			}
			set(overlay.Active)
			attachTo(t, a, "web", "w2", "/w2")
		})
	}
}
