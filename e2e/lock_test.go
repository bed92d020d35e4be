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
	w := startHosts(t, cluster.Config{Managers: 3})
	a, b, late := w.Host(1), w.Host(2), w.Host(3)
	key := unlockKey(w.ok(a, "init", "--autolock", "--advertise-addr", a.Addr().String()))
	for _, h := range []*lab.Host{b, late} {
		w.ok(h, "join", a.Addr().String(), "--token", w.ok(a, "token", "create", "manager", "-q"))
	}
	for _, h := range w.Hosts() {
		w.role(a, h.Name(), "manager")
	}
	w.ok(a, "network", "create", "a-network-of-secret-name")
	e := w.attach(b, "b", "a-network-of-secret-name")
	w.attach(a, "a", "a-network-of-secret-name")
	done := w.stream(a, "a", e.IPv4.Addr())
	for _, h := range w.Hosts() {
		w.soon(testenv.Timeout, h.Name()+"'s disk is encrypted", func(ctx context.Context) error {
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
	if out := w.ok(b, "status"); !strings.Contains(out, "heddle unlock") {
		t.Errorf("the status of a locked manager does not suggest unlocking it: %s", out)
	}
	w.refused(b, 1, []string{"locked", "heddle unlock"}, "attach", "c", "--network", "a-network-of-secret-name")
	w.refused(b, 1, []string{"locked", "heddle unlock"}, "leave")
	w.ok(a, "network", "create", "meanwhile")
	unlock := func(h *lab.Host, key string) error {
		_, err := h.Output(t.Context(), "sh", "-c", `printf '%s\n' "$1" | heddle unlock`, "sh", key)
		return err
	}
	w.isRefusal(unlock(b, "HDLKEY-1-"+strings.Repeat("A", 52)), 1, []string{"wrong unlock key"})
	if err := unlock(b, key); err != nil {
		t.Fatal(err)
	}
	w.soon(testenv.Timeout, "the unlocked manager catches up", func(ctx context.Context) error {
		out, err := w.Do(ctx, b, "network", "ls", "--format", "{{.Name}}")
		if err == nil && !strings.Contains(out, "meanwhile") {
			err = errors.New(out)
		}
		return err
	})
	w.attach(b, "c", "a-network-of-secret-name")
	done()

	if next := unlockKey(w.ok(a, "unlock-key", "--rotate")); next == key || w.ok(b, "unlock-key", "-q") != next {
		t.Errorf("the unlock key is unchanged or differs between managers: %s", next)
	}
	w.ok(a, "update", "--autolock=false")
	w.soon(testenv.Timeout, "the state is decrypted", func(ctx context.Context) error {
		identity, err := os.ReadFile(b.Path(stateDir + "/identity.json"))
		if err == nil && strings.Contains(string(identity), "sealed") {
			err = errors.New("still encrypted")
		}
		return err
	})
	if err := errors.Join(b.KillDaemon(), b.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	w.ok(b, "network", "ls")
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
