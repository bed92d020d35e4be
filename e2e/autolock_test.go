//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// With autolock, a manager's state is encrypted at rest, and a restarted manager waits for the
// unlock key. Its workloads and the rest of the cluster keep running.
func TestAutolock(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 3})
	a, b, late := env.Host(1), env.Host(2), env.Host(3)
	key := unlockKey(env.heddle(a, "init", "--autolock", "--advertise-addr", a.Addr().String()))
	for _, h := range []*lab.Host{b, late} {
		env.heddle(h, "join", a.Addr().String(), "--token", env.heddle(a, "token", "create", "manager", "-q"))
	}
	for _, h := range env.Hosts() {
		env.awaitRole(a, h.Name(), "manager")
	}
	env.heddle(a, "network", "create", "a-network-of-secret-name")
	e := env.attach(b, "b", "a-network-of-secret-name")
	env.attach(a, "a", "a-network-of-secret-name")
	done := env.startPing(a, "a", e.IPv4.Addr())
	for _, h := range env.Hosts() {
		env.waitFor(testenv.Timeout, h.Name()+"'s disk is encrypted", func(ctx context.Context) error {
			out, _ := h.Output(ctx, "grep", "-rlaE", "a-network-of-secret-name|caKey", stateDir+"/raft", stateDir+"/identity.json")
			identity, err := os.ReadFile(h.Path(stateDir + "/identity.json"))
			if err == nil && (out != "" || !strings.Contains(string(identity), "sealed")) {
				err = fmt.Errorf("plaintext found: %s %.300s", out, identity)
			}
			return err
		})
	}
	if err := errors.Join(b.KillDaemon(), b.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	if out := env.heddle(b, "status"); !strings.Contains(out, "heddle unlock") {
		t.Errorf("the status of a locked manager does not suggest unlocking it: %s", out)
	}
	env.heddleFails(b, 1, []string{"locked", "heddle unlock"}, "attach", "c", "--network", "a-network-of-secret-name")
	env.heddleFails(b, 1, []string{"locked", "heddle unlock"}, "leave")
	env.heddle(a, "network", "create", "meanwhile")
	unlock := func(h *lab.Host, key string) error {
		_, err := h.Output(t.Context(), "sh", "-c", `printf '%s\n' "$1" | heddle unlock`, "sh", key)
		return err
	}
	env.checkFailure(unlock(b, "HDLKEY-1-"+strings.Repeat("A", 52)), 1, []string{"wrong unlock key"})
	if err := unlock(b, key); err != nil {
		t.Fatal(err)
	}
	env.waitFor(testenv.Timeout, "the unlocked manager catches up", func(ctx context.Context) error {
		out, err := env.Do(ctx, b, "network", "ls", "--format", "{{.Name}}")
		if err == nil && !strings.Contains(out, "meanwhile") {
			err = errors.New(out)
		}
		return err
	})
	env.attach(b, "c", "a-network-of-secret-name")
	done()

	if next := unlockKey(env.heddle(a, "unlock-key", "--rotate")); next == key || env.heddle(b, "unlock-key", "-q") != next {
		t.Errorf("the unlock key is unchanged or differs between managers: %s", next)
	}
	env.heddle(a, "update", "--autolock=false")
	if err := errors.Join(b.KillDaemon(), b.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	env.heddle(b, "network", "ls")
}

// When autolock is turned off, each manager either restarts without the key or is named in a warning.
func TestDisablingAutolockNamesLockedManagers(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 3})
	a, online, offline := env.Host(1), env.Host(2), env.Host(3)
	if out := env.shell(a.Name(), "heddle update --autolock 2>&1"); strings.Contains(out, "warning") {
		t.Errorf("all managers are online, but: %s", out)
	}
	if err := offline.StopDaemon(); err != nil {
		t.Fatal(err)
	}

	out := env.shell(a.Name(), "heddle update --autolock=false 2>&1")
	if !strings.Contains(out, "warning: n3 did not confirm the change") {
		t.Errorf("no warning names the offline manager alone: %s", out)
	}
	if err := errors.Join(online.KillDaemon(), online.StartDaemon(), offline.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	env.heddle(online, "network", "ls")
	env.heddleFails(offline, 1, []string{"locked"}, "node", "ls")
}

// unlockKey extracts the unlock key from a command's output.
func unlockKey(out string) string {
	for _, word := range strings.Fields(out) {
		if strings.HasPrefix(word, "HDLKEY-1-") {
			return word
		}
	}
	return "none"
}
