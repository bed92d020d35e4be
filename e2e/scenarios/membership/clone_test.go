//go:build linux

package membership

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// When two hosts share an identity, the original keeps working, and the clone stays inactive and
// explains the fix.
func TestClonedNodeIsFenced(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2, Spare: 1})
	m, a, b, clone := env.Host(1), env.Host(2), env.Host(3), env.Host(4)
	net := env.CreateNetwork(m)
	env.Attach(a, "a", net)
	e := env.Attach(b, "b", net)
	for _, original := range []*lab.Host{b, m} {
		env.CopyState(original, clone)
		env.CheckReachable(a, "a", e)
		done := env.StartPing(a, "a", e.IPv4.Addr())
		if err := clone.StartDaemon(); err != nil {
			t.Fatal(err)
		}
		want := "identity is already in use at " + original.Addr().String() + "; run `heddle leave --force`, then join"
		for _, command := range []string{"status", "doctor"} {
			if out, _ := env.Do(t.Context(), clone, command); !strings.Contains(out, "identity is already in use at "+original.Addr().String()) {
				t.Errorf("%s on the clone of %s printed %q, want %q", command, original.Name(), out, want)
			}
		}
		env.HeddleFails(clone, 1, []string{"in use at", "leave --force"}, "network", "create", "of-the-copy")
		if at := env.Heddle(m, "node", "inspect", original.Name(), "--format", "{{.Addr}}"); at != original.Addr().String()+":5377" {
			t.Errorf("node inspect shows %s at %s", original.Name(), at)
		}
		done()
		env.Heddle(clone, "leave", "--force")
	}
	env.Heddle(clone, "join", m.Addr().String(), "--token", env.Heddle(m, "token", "create", "worker", "-q"))
	env.CheckReachable(a, "a", env.Attach(clone, "c", net))
}

// A clone that starts while the original is down takes its place. The original stays inactive when
// it returns.
func TestOriginalIsFencedAfterCloneTakesOver(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	m, b, clone := env.Host(1), env.Host(2), env.Host(3)
	env.CopyState(b, clone)
	if err := errors.Join(b.KillDaemon(), clone.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	env.WaitFor(testenv.Timeout, "node inspect shows the clone's address", func(ctx context.Context) error {
		at, err := env.Do(ctx, m, "node", "inspect", b.Name(), "--format", "{{.Addr}}")
		if err == nil && !strings.HasPrefix(at, clone.Addr().String()) {
			err = fmt.Errorf("the address is %s", at)
		}
		return err
	})
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.WaitFor(testenv.Timeout, "the original reports the conflict", func(ctx context.Context) error {
		out, err := env.Do(ctx, b, "status")
		if err == nil && !strings.Contains(out, "in use at "+clone.Addr().String()) {
			err = errors.New(out)
		}
		return err
	})
	env.Heddle(clone, "network", "create", "after")
}
