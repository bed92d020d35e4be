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
func (w world) copyState(from, to *lab.Host) {
	w.t.Helper()
	const dir = "/var/lib/heddle/"
	if err := errors.Join(from.StopDaemon(), to.StopDaemon()); err != nil {
		w.t.Fatal(err)
	}
	old, err := os.ReadDir(to.Path(dir))
	for _, f := range old {
		err = errors.Join(err, os.RemoveAll(to.Path(dir+f.Name())))
	}
	if err != nil {
		w.t.Fatal(err)
	}
	if out, err := exec.Command("cp", "-a", from.Path(dir)+".", to.Path(dir)).CombinedOutput(); err != nil {
		w.t.Fatalf("%v: %s", err, out)
	}
	if err := from.StartDaemon(); err != nil {
		w.t.Fatal(err)
	}
	w.isBack(from)
}

// When two hosts share an identity, the original keeps working, and the clone stays inactive and
// explains the fix.
func TestClonedNodeIsFenced(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 1, Workers: 2, Spare: 1})
	m, a, b, twin := w.Host(1), w.Host(2), w.Host(3), w.Host(4)
	net := w.network(m)
	w.attach(a, "a", net)
	e := w.attach(b, "b", net)
	for _, original := range []*lab.Host{b, m} {
		w.copyState(original, twin)
		w.reaches(a, "a", e)
		done := w.stream(a, "a", e.IPv4.Addr())
		if err := twin.StartDaemon(); err != nil {
			t.Fatal(err)
		}
		say := "identity is already in use at " + original.Addr().String() + "; run `heddle leave --force`, then join"
		for _, command := range []string{"status", "doctor"} {
			if out, _ := w.Do(t.Context(), twin, command); !strings.Contains(out, "identity is already in use at "+original.Addr().String()) {
				t.Errorf("%s on the clone of %s printed %q, want %q", command, original.Name(), out, say)
			}
		}
		w.refused(twin, 1, []string{"in use at", "leave --force"}, "network", "create", "of-the-copy")
		if at := w.ok(m, "node", "inspect", original.Name(), "--format", "{{.Addr}}"); at != original.Addr().String()+":5377" {
			t.Errorf("node inspect shows %s at %s", original.Name(), at)
		}
		done()
		w.ok(twin, "leave", "--force")
	}
	w.ok(twin, "join", m.Addr().String(), "--token", w.ok(m, "token", "create", "worker", "-q"))
	w.reaches(a, "a", w.attach(twin, "c", net))
}

// A clone that starts while the original is down takes its place. The original stays inactive when
// it returns.
func TestOriginalIsFencedAfterCloneTakesOver(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	m, b, twin := w.Host(1), w.Host(2), w.Host(3)
	w.copyState(b, twin)
	if err := errors.Join(b.KillDaemon(), twin.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	w.soon(testenv.Timeout, "node inspect shows the clone's address", func(ctx context.Context) error {
		at, err := w.Do(ctx, m, "node", "inspect", b.Name(), "--format", "{{.Addr}}")
		if err == nil && !strings.HasPrefix(at, twin.Addr().String()) {
			err = fmt.Errorf("the address is %s", at)
		}
		return err
	})
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	w.soon(testenv.Timeout, "the original reports the conflict", func(ctx context.Context) error {
		out, err := w.Do(ctx, b, "status")
		if err == nil && !strings.Contains(out, "in use at "+twin.Addr().String()) {
			err = errors.New(out)
		}
		return err
	})
	w.ok(twin, "network", "create", "after")
}
