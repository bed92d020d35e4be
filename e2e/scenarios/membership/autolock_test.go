//go:build linux

package membership

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// With autolock, a manager's state is encrypted at rest, and a restarted manager waits for the
// unlock key. Its workloads and the rest of the cluster keep running.
func TestAutolock(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 3})
	a, b, late := env.Host(1), env.Host(2), env.Host(3)
	key := harness.UnlockKey(env.Heddle(a, "init", "--autolock", "--advertise-addr", a.Addr().String()))
	for _, h := range []*lab.Host{b, late} {
		env.Heddle(h, "join", a.Addr().String(), "--token", env.Heddle(a, "token", "create", "manager", "-q"))
	}
	for _, h := range env.Hosts() {
		env.AwaitRole(a, h.Name(), "manager")
	}
	env.Heddle(a, "network", "create", "a-network-of-secret-name")
	e := env.Attach(b, "b", "a-network-of-secret-name")
	env.Attach(a, "a", "a-network-of-secret-name")
	done := env.StartPing(a, "a", e.IPv4.Addr())
	for _, h := range env.Hosts() {
		env.WaitFor(testenv.Timeout, h.Name()+"'s disk is encrypted", func(ctx context.Context) error {
			out, _ := h.Output(ctx, "grep", "-rlaE", "a-network-of-secret-name|caKey", harness.StateDir+"/raft", harness.StateDir+"/identity.json")
			identity, err := os.ReadFile(h.Path(harness.StateDir + "/identity.json"))
			if err == nil && (out != "" || !strings.Contains(string(identity), "sealed")) {
				err = fmt.Errorf("plaintext found: %s %.300s", out, identity)
			}
			return err
		})
	}
	if err := errors.Join(b.KillDaemon(), b.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	if out := env.Heddle(b, "status"); !strings.Contains(out, "heddle unlock") {
		t.Errorf("the status of a locked manager does not suggest unlocking it: %s", out)
	}
	env.HeddleFails(b, 1, []string{"locked", "heddle unlock"}, "attach", "c", "--network", "a-network-of-secret-name")
	env.HeddleFails(b, 1, []string{"locked", "heddle unlock"}, "leave")
	env.Heddle(a, "network", "create", "meanwhile")
	unlock := func(h *lab.Host, key string) error {
		_, err := h.Output(t.Context(), "sh", "-c", `printf '%s\n' "$1" | heddle unlock`, "sh", key)
		return err
	}
	env.CheckFailure(unlock(b, "HDLKEY-1-"+strings.Repeat("A", 52)), 1, []string{"wrong unlock key"})
	if err := unlock(b, key); err != nil {
		t.Fatal(err)
	}
	env.WaitFor(testenv.Timeout, "the unlocked manager catches up", func(ctx context.Context) error {
		out, err := env.Do(ctx, b, "network", "ls", "--format", "{{.Name}}")
		if err == nil && !strings.Contains(out, "meanwhile") {
			err = errors.New(out)
		}
		return err
	})
	env.Attach(b, "c", "a-network-of-secret-name")
	done()

	if next := harness.UnlockKey(env.Heddle(a, "unlock-key", "--rotate")); next == key || env.Heddle(b, "unlock-key", "-q") != next {
		t.Errorf("the unlock key is unchanged or differs between managers: %s", next)
	}
	env.Heddle(a, "update", "--autolock=false")
	if err := errors.Join(b.KillDaemon(), b.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	env.Heddle(b, "network", "ls")
}

// When autolock is turned off, each manager either restarts without the key or is named in a warning.
func TestDisablingAutolockNamesLockedManagers(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 3})
	a, online, offline := env.Host(1), env.Host(2), env.Host(3)
	if out := env.Shell(a.Name(), "heddle update --autolock 2>&1"); strings.Contains(out, "warning") {
		t.Errorf("all managers are online, but: %s", out)
	}
	if err := offline.StopDaemon(); err != nil {
		t.Fatal(err)
	}

	out := env.Shell(a.Name(), "heddle update --autolock=false 2>&1")
	if !strings.Contains(out, "warning: n3 did not confirm the change") {
		t.Errorf("no warning names the offline manager alone: %s", out)
	}
	if err := errors.Join(online.KillDaemon(), online.StartDaemon(), offline.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	env.Heddle(online, "network", "ls")
	env.HeddleFails(offline, 1, []string{"locked"}, "node", "ls")
}
