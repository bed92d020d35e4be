//go:build linux

package e2e

import (
	"encoding/json"
	"fmt"
	"sync"
	"testing"

	"github.com/heddle-net/heddle/e2e/lab"
)

// traced is the part of heddle trace's JSON output that the tests read.
type traced struct{ There, Back tracedPath }

type tracedPath struct {
	Answer string
	Stages []tracedStage
	Fault  *tracedStage
}

type tracedStage struct{ Name, Node, Found, Probe, Mend string }

// at returns where the path fails, as "STAGE on NODE", or "" if it does not.
func (w tracedPath) at() string {
	if w.Fault == nil {
		return ""
	}
	return w.Fault.Name + " on " + w.Fault.Node
}

// checkTrace runs heddle trace on h and checks where the forward and return paths fail.
func (w world) checkTrace(h *lab.Host, there, back string, args ...string) (got traced) {
	w.t.Helper()
	out, err := h.Output(w.t.Context(), append([]string{"heddle", "trace", "--format", "json"}, args...)...)
	if jerr := json.Unmarshal([]byte(out), &got); jerr != nil {
		w.t.Errorf("trace %v: %v, %v: %q", args, err, jerr, out)
		return got
	}
	if got.There.at() != there || got.Back.at() != back || (err == nil) != (there+back == "") {
		w.t.Errorf("trace %v: %q and %q, want %q and %q; %v\n%s", args, got.There.at(), got.Back.at(), there, back, err, out)
	}
	return got
}

// Trace reports the stage and node of each fault, and the suggested fix works.
func TestTraceNamesTheFault(t *testing.T) {
	t.Parallel() // mostly waits
	w, a, b := doctored(t)
	net := w.endpoint(a, "web").Network
	whole := w.checkTrace(a, "", "", "web", "db")
	for _, s := range append(whole.There.Stages, whole.Back.Stages...) {
		if s.Probe != "arrived" || s.Mend != "" {
			t.Errorf("unexpected stage on a working path: %+v", s)
		}
	}
	if len(whole.There.Stages) < 15 {
		t.Errorf("got only %d stages: %+v", len(whole.There.Stages), whole.There.Stages)
	}

	w.ok(a, "service", "create", "api", "--network", net, "--port", "80:8080")
	w.checkTrace(a, "service on n1", "", "web", "api")
	w.attach(b, "be", net, "--service", "api")
	w.checkTrace(a, "listener on n2", "", "web", "api", "--port", "80")
	w.ok(a, "service", "rm", "api")
	w.checkTrace(a, "", "", "web", b.Addr().String())
	w.checkTrace(a, "published port on n2", "", "web", "n2", "--port", "8080")
	w.checkTrace(b, "node on n1", "", "web", a.Addr().String()) // b is a worker and cannot make another node send probes outside

	for i := range 3 {
		w.attach(a, fmt.Sprint("w", i), net)
		w.attach(b, fmt.Sprint("d", i), net)
	}
	w.sh(a, "ip -n w0 route add blackhole "+w.endpoint(b, "d0").IPv4.Addr().String())
	w.sh(b, "ip -n d1 route add prohibit "+w.endpoint(a, "w1").IPv4.Addr().String())
	w.sh(b, "ip netns exec d2 nft 'add table inet own; add chain inet own in { type filter hook input priority 0; policy drop; }'")
	var all sync.WaitGroup
	all.Go(func() { w.checkTrace(a, "listener on n2", "", "web", "db", "--port", "80") })
	all.Go(func() { w.checkTrace(b, "route on n1", "", "w0", "d0") })
	all.Go(func() { w.checkTrace(a, "", "route on n2", "w1", "d1") })
	all.Go(func() { w.checkTrace(b, "own firewall on n2", "", "w2", "d2") })
	all.Wait()

	w.rules(b, "table inet other {\nchain in { type filter hook input priority 0;\nudp dport 4789 drop\n}\n}\n")
	got := w.checkTrace(a, "host's firewall on n2", "", "web", "db")
	if f := got.There.Fault; f != nil {
		w.sh(b, f.Mend)
		w.checkTrace(a, "", "", "web", "db")
	}
	if err := w.ClosePort(4789, []*lab.Host{b}, []*lab.Host{a}); err != nil {
		t.Fatal(err)
	}
	w.checkTrace(a, "", "underlay on n2", "web", "db")
	if err := w.Heal(); err != nil {
		t.Fatal(err)
	}
}
