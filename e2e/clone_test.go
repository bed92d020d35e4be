//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// copyState copies one host's state to another, like cloning a VM from a template.
func (env testEnv) copyState(from, to *lab.Host) {
	env.t.Helper()
	const dir = "/var/lib/heddle/"
	if err := errors.Join(from.StopDaemon(), to.StopDaemon()); err != nil {
		env.t.Fatal(err)
	}
	old, err := os.ReadDir(to.Path(dir))
	for _, f := range old {
		err = errors.Join(err, os.RemoveAll(to.Path(dir+f.Name())))
	}
	if err != nil {
		env.t.Fatal(err)
	}
	if out, err := exec.Command("cp", "-a", from.Path(dir)+".", to.Path(dir)).CombinedOutput(); err != nil {
		env.t.Fatalf("%v: %s", err, out)
	}
	if err := from.StartDaemon(); err != nil {
		env.t.Fatal(err)
	}
	env.awaitRecovered(from)
}

// When two hosts share an identity, the original keeps working, and the clone stays inactive and
// explains the fix.
func TestClonedNodeIsFenced(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2, Spare: 1})
	m, a, b, clone := env.Host(1), env.Host(2), env.Host(3), env.Host(4)
	net := env.createNetwork(m)
	env.attach(a, "a", net)
	e := env.attach(b, "b", net)
	for _, original := range []*lab.Host{b, m} {
		env.copyState(original, clone)
		env.checkReachable(a, "a", e)
		done := env.startPing(a, "a", e.IPv4.Addr())
		if err := clone.StartDaemon(); err != nil {
			t.Fatal(err)
		}
		want := "identity is already in use at " + original.Addr().String() + "; run `heddle leave --force`, then join"
		for _, command := range []string{"status", "doctor"} {
			if out, _ := env.Do(t.Context(), clone, command); !strings.Contains(out, "identity is already in use at "+original.Addr().String()) {
				t.Errorf("%s on the clone of %s printed %q, want %q", command, original.Name(), out, want)
			}
		}
		env.heddleFails(clone, 1, []string{"in use at", "leave --force"}, "network", "create", "of-the-copy")
		if at := env.heddle(m, "node", "inspect", original.Name(), "--format", "{{.Addr}}"); at != original.Addr().String()+":5377" {
			t.Errorf("node inspect shows %s at %s", original.Name(), at)
		}
		done()
		env.heddle(clone, "leave", "--force")
	}
	env.heddle(clone, "join", m.Addr().String(), "--token", env.heddle(m, "token", "create", "worker", "-q"))
	env.checkReachable(a, "a", env.attach(clone, "c", net))
}

// A clone that starts while the original is down takes its place. The original stays inactive when
// it returns.
func TestOriginalIsFencedAfterCloneTakesOver(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	m, b, clone := env.Host(1), env.Host(2), env.Host(3)
	env.copyState(b, clone)
	if err := errors.Join(b.KillDaemon(), clone.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	env.waitFor(testenv.Timeout, "node inspect shows the clone's address", func(ctx context.Context) error {
		at, err := env.Do(ctx, m, "node", "inspect", b.Name(), "--format", "{{.Addr}}")
		if err == nil && !strings.HasPrefix(at, clone.Addr().String()) {
			err = fmt.Errorf("the address is %s", at)
		}
		return err
	})
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.waitFor(testenv.Timeout, "the original reports the conflict", func(ctx context.Context) error {
		out, err := env.Do(ctx, b, "status")
		if err == nil && !strings.Contains(out, "in use at "+clone.Addr().String()) {
			err = errors.New(out)
		}
		return err
	})
	env.heddle(clone, "network", "create", "after")
}
