//go:build linux

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/heddle-net/heddle/e2e/lab"
)

// traceResult is the part of heddle trace's JSON output that the tests read.
type traceResult struct{ There, Back tracedPath }

type tracedPath struct {
	Answer string
	Stages []tracedStage
	Fault  *tracedStage
}

type tracedStage struct{ Name, Node, Found, Probe, Mend string }

// faultLocation returns where the path fails, as "STAGE on NODE", or "" if it does not.
func (p tracedPath) faultLocation() string {
	if p.Fault == nil {
		return ""
	}
	return p.Fault.Name + " on " + p.Fault.Node
}

// has reports whether the path has a stage on a node.
func (p tracedPath) has(stage, node string) bool {
	return slices.ContainsFunc(p.Stages, func(s tracedStage) bool { return s.Name == stage && s.Node == node })
}

// checkTrace runs heddle trace on h and checks where the forward and return paths fail.
func (env testEnv) checkTrace(h *lab.Host, wantForward, wantReturn string, args ...string) traceResult {
	env.t.Helper()
	got, err := runTrace(env.t.Context(), h, wantForward, wantReturn, args...)
	if err != nil {
		env.t.Error(err)
	}
	return got
}

// awaitTrace is like checkTrace, but waits for the nodes to converge.
func (env testEnv) awaitTrace(h *lab.Host, wantForward, wantReturn string, args ...string) (got traceResult) {
	env.t.Helper()
	env.waitFor(slowTimeout, fmt.Sprint("trace ", args), func(ctx context.Context) (err error) {
		got, err = runTrace(ctx, h, wantForward, wantReturn, args...)
		return err
	})
	return got
}

// runTrace runs heddle trace on h. It returns an error unless the paths fail at the given places.
func runTrace(ctx context.Context, h *lab.Host, wantForward, wantReturn string, args ...string) (got traceResult, _ error) {
	out, err := h.Output(ctx, append([]string{"heddle", "trace", "--format", "json"}, args...)...)
	if jerr := json.Unmarshal([]byte(out), &got); jerr != nil {
		return got, fmt.Errorf("trace %v: %v, %v: %q", args, err, jerr, out)
	}
	if got.There.faultLocation() != wantForward || got.Back.faultLocation() != wantReturn || (err == nil) != (wantForward+wantReturn == "") {
		return got, fmt.Errorf("trace %v: %q and %q, want %q and %q; %v\n%s", args, got.There.faultLocation(), got.Back.faultLocation(), wantForward, wantReturn, err, out)
	}
	return got, nil
}

// Trace reports the stage and node of each fault, and the suggested fix works.
func TestTraceNamesTheFault(t *testing.T) {
	t.Parallel() // mostly waits
	env, a, b := startDoctorCluster(t)
	net := env.endpoint(a, "web").Network
	healthy := env.awaitTrace(a, "", "", "web", "db")
	for _, s := range append(healthy.There.Stages, healthy.Back.Stages...) {
		if s.Probe != "arrived" || s.Mend != "" {
			t.Errorf("unexpected stage on a working path: %+v", s)
		}
	}
	if len(healthy.There.Stages) < 15 {
		t.Errorf("got only %d stages: %+v", len(healthy.There.Stages), healthy.There.Stages)
	}

	env.heddle(a, "service", "create", "api", "--network", net, "--port", "80:8080")
	env.awaitTrace(a, "service on n1", "", "web", "api")
	env.attach(b, "be", net, "--service", "api")
	env.awaitTrace(a, "listener on n2", "", "web", "api", "--port", "80")
	env.heddle(a, "service", "rm", "api")
	env.checkTrace(a, "", "", "web", b.Addr().String())
	env.checkTrace(a, "published port on n2", "", "web", "n2", "--port", "8080")
	env.checkTrace(b, "node on n1", "", "web", a.Addr().String()) // b is a worker and cannot make another node send probes outside

	for i := range 3 {
		env.attach(a, fmt.Sprint("w", i), net)
		env.attach(b, fmt.Sprint("d", i), net)
	}
	env.sh(a, "ip -n w0 route add blackhole "+env.endpoint(b, "d0").IPv4.Addr().String())
	env.sh(b, "ip -n d1 route add prohibit "+env.endpoint(a, "w1").IPv4.Addr().String())
	env.sh(b, "ip netns exec d2 nft 'add table inet own; add chain inet own in { type filter hook input priority 0; policy drop; }'")
	var all sync.WaitGroup
	all.Go(func() { env.checkTrace(a, "listener on n2", "", "web", "db", "--port", "80") })
	all.Go(func() { env.awaitTrace(b, "route on n1", "", "w0", "d0") })
	all.Go(func() { env.awaitTrace(a, "", "route on n2", "w1", "d1") })
	all.Go(func() { env.awaitTrace(b, "own firewall on n2", "", "w2", "d2") })
	all.Wait()

	env.loadNftRules(b, "table inet other {\nchain in { type filter hook input priority 0;\nudp dport 4789 drop\n}\n}\n")
	got := env.awaitTrace(a, "host's firewall on n2", "", "web", "db")
	if f := got.There.Fault; f != nil {
		env.sh(b, f.Mend)
		env.checkTrace(a, "", "", "web", "db")
	}
	if err := env.ClosePort(4789, []*lab.Host{b}, []*lab.Host{a}); err != nil {
		t.Fatal(err)
	}
	env.checkTrace(a, "", "underlay on n2", "web", "db")
	if err := env.Heal(); err != nil {
		t.Fatal(err)
	}
}
