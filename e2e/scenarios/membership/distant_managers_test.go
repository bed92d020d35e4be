//go:build linux

package membership

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// raftTerm returns the Raft term of a manager.
func raftTerm(env harness.Env, manager *lab.Host) float64 {
	env.T.Helper()
	metrics, err := cluster.Metrics(env.T.Context(), manager)
	if err != nil {
		env.T.Fatal(err)
	}
	return metrics["heddle_raft_term"]
}

// With a round trip of 700 ms, doctor recommends an election timeout. Once it is set, the leader holds
// and the cluster can be used as usual.
//
//heddle:tier release
func TestDistantManagers(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 3, Spare: 1})
	first, worker := env.Host(1), env.Host(4)
	for _, h := range env.Hosts() {
		env.MarkModified(h)
	}
	wan, err := env.Route(false)
	if err != nil {
		t.Fatal(err)
	}
	defer wan.Close()
	if err := env.Form(t.Context()); err != nil {
		t.Fatal(err)
	}
	token := env.Heddle(first, "token", "create", "worker", "-q")
	env.Heddle(first, "network", "create", "blue")
	env.Heddle(first, "attach", "a", "--network", "blue")

	wan.SetRoundTrip(700 * time.Millisecond)
	fix := env.MustFind(env.Doctor(first), "election timeout", "warning", "too short").Mend
	if !strings.HasPrefix(fix, "heddle update --election-timeout ") {
		t.Fatalf("doctor recommends %q", fix)
	}
	env.Sh(first, fix)

	// Restarting Raft with the new timeout takes one more election.
	timeout := fix[strings.LastIndex(fix, " ")+1:]
	for _, m := range env.Managers() {
		env.WaitFor(harness.SlowTimeout, m.Name()+" uses the timeout", func(ctx context.Context) error {
			metrics, err := cluster.Metrics(ctx, m)
			if got := fmt.Sprint(metrics["heddle_raft_election_timeout_seconds"], "s"); err == nil && got != timeout {
				err = fmt.Errorf("got %s, want %s", got, timeout)
			}
			return err
		})
	}
	env.WaitForOutput(first, []string{"network", "ls"}, "blue")
	term := raftTerm(env, first)

	if err := env.Join(t.Context(), worker, token); err != nil {
		t.Fatal(err)
	}
	env.Heddle(worker, "attach", "b", "--network", "blue")
	env.Heddle(worker, "trace", "b", "a")
	env.Heddle(worker, "node", "ls")
	env.Heddle(first, "node", "promote", "n4")
	env.WaitForOutput(first, []string{"node", "ls", "--format", "{{.Name}} {{.ManagerStatus}}"}, "n4 Reachable")
	d := env.Doctor(first)
	for _, f := range d.Findings {
		if f.Verdict == "problem" {
			t.Errorf("doctor reports %+v", f)
		}
	}
	env.MustFind(d, "election timeout", "ok", "is enough")

	for _, h := range env.Hosts() {
		if states := env.Heddle(h, "status", "--format", "{{range .Peers}}{{.State}} {{end}}"); strings.Count(states, "alive") != 3 {
			t.Errorf("the peers of %s are %s, want three that are alive", h.Name(), states)
		}
	}
	if got := raftTerm(env, first); got != term {
		t.Errorf("the Raft term rose from %v to %v", term, got)
	}
}
