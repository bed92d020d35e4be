//go:build linux

package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// raftTerm returns the Raft term of a manager.
func (env testEnv) raftTerm(manager *lab.Host) float64 {
	env.t.Helper()
	metrics, err := cluster.Metrics(env.t.Context(), manager)
	if err != nil {
		env.t.Fatal(err)
	}
	return metrics["heddle_raft_term"]
}

// With a round trip of 700 ms, doctor recommends an election timeout. Once it is set, the leader holds
// and the cluster can be used as usual.
func TestDistantManagers(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 3, Spare: 1})
	first, worker := env.Host(1), env.Host(4)
	for _, h := range env.Hosts() {
		env.markModified(h)
	}
	wan, err := env.Route(false)
	if err != nil {
		t.Fatal(err)
	}
	defer wan.Close()
	if err := env.Form(t.Context()); err != nil {
		t.Fatal(err)
	}
	token := env.heddle(first, "token", "create", "worker", "-q")
	env.heddle(first, "network", "create", "blue")
	env.heddle(first, "attach", "a", "--network", "blue")

	wan.SetRoundTrip(700 * time.Millisecond)
	fix := env.mustFind(env.doctor(first), "election timeout", "warning", "too short").Mend
	if !strings.HasPrefix(fix, "heddle update --election-timeout ") {
		t.Fatalf("doctor recommends %q", fix)
	}
	env.sh(first, fix)

	// Restarting Raft with the new timeout takes one more election.
	timeout := fix[strings.LastIndex(fix, " ")+1:]
	for _, m := range env.Managers() {
		env.waitFor(slowTimeout, m.Name()+" uses the timeout", func(ctx context.Context) error {
			metrics, err := cluster.Metrics(ctx, m)
			if got := fmt.Sprint(metrics["heddle_raft_election_timeout_seconds"], "s"); err == nil && got != timeout {
				err = fmt.Errorf("got %s, want %s", got, timeout)
			}
			return err
		})
	}
	env.waitForOutput(first, []string{"network", "ls"}, "blue")
	term := env.raftTerm(first)

	if err := env.Join(t.Context(), worker, token); err != nil {
		t.Fatal(err)
	}
	env.heddle(worker, "attach", "b", "--network", "blue")
	env.heddle(worker, "trace", "b", "a")
	env.heddle(worker, "node", "ls")
	env.heddle(first, "node", "promote", "n4")
	env.waitForOutput(first, []string{"node", "ls", "--format", "{{.Name}} {{.ManagerStatus}}"}, "n4 Reachable")
	d := env.doctor(first)
	for _, f := range d.Findings {
		if f.Verdict == "problem" {
			t.Errorf("doctor reports %+v", f)
		}
	}
	env.mustFind(d, "election timeout", "ok", "is enough")

	for _, h := range env.Hosts() {
		if states := env.heddle(h, "status", "--format", "{{range .Peers}}{{.State}} {{end}}"); strings.Count(states, "alive") != 3 {
			t.Errorf("the peers of %s are %s, want three that are alive", h.Name(), states)
		}
	}
	if got := env.raftTerm(first); got != term {
		t.Errorf("the Raft term rose from %v to %v", term, got)
	}
}
