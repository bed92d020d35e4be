//go:build linux

package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/released"
)

// savePolicyFile writes a policy to a file that every host can read, and returns its path.
func (env testEnv) savePolicyFile(text string) string {
	env.t.Helper()
	file := filepath.Join(env.t.TempDir(), "policy.toml")
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		env.t.Fatal(err)
	}
	return file
}

// waitForCachedPolicy waits until the host has the policy, in the form that `policy show` prints.
func (env testEnv) waitForCachedPolicy(h *lab.Host, network, want string) {
	env.t.Helper()
	env.waitFor(slowTimeout, h.Name()+" has the policy of "+network, func(ctx context.Context) error {
		got, err := env.Do(ctx, h, "policy", "show", network, "--stale")
		if err == nil && strings.TrimSpace(got) != strings.TrimSpace(want) {
			err = fmt.Errorf("got %.300q", got)
		}
		return err
	})
}

// A policy is checked, stored and delivered whole, and survives restarts and a restore.
func TestPolicyDocument(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	manager, worker := env.Host(1), env.Host(2)
	const small = "mode = \"enforce\"\n\n[[allow]]\nfrom = [\"tag:web\"]\nto = [\"tag:db\"]\nports = [\"5432/tcp\"]\n"
	file := env.savePolicyFile("\ufeff" + strings.NewReplacer("\n", "\r\n", "tcp", "TCP").Replace(small))
	env.heddle(manager, "network", "create", "blue")
	env.heddle(manager, "attach", "pg", "--network", "blue", "--tag", "db")
	env.heddle(worker, "attach", "front", "--network", "blue", "--tag", "web")

	if out := env.heddle(manager, "policy", "apply", "blue", file, "--dry-run"); !strings.Contains(out, "+ allow from tag:web to tag:db on 5432/tcp") {
		t.Errorf("the dry run printed %q", out)
	}
	env.heddleFails(manager, 1, []string{"has no policy"}, "policy", "show", "blue")
	env.heddle(manager, "policy", "apply", "blue", file)
	env.waitFor(slowTimeout, "check names the rule", func(ctx context.Context) error {
		out, err := env.Do(ctx, worker, "policy", "check", "front", "pg:5432")
		if err == nil && !strings.Contains(out, "allowed by rule 1") {
			err = fmt.Errorf("got %q", out)
		}
		return err
	})
	if out := env.shell("n1", "heddle policy check pg front:5432; echo exit $?"); !strings.Contains(out, "denied: no rule allows it\nexit 1") {
		t.Errorf("the reverse direction gives %q", out)
	}

	env.heddleFails(worker, 1, []string{"on a manager"}, "policy", "apply", "blue", file)
	env.heddleFails(worker, 1, []string{"on a manager"}, "policy", "rm", "blue")
	env.heddleFails(manager, 1, []string{`line 7, key "port"`, `did you mean "ports"`},
		"policy", "apply", "blue", env.savePolicyFile(small+"port = 22\n"))
	env.heddleFails(manager, 1, []string{"should be denied, but rule 1"},
		"policy", "apply", "blue", env.savePolicyFile(small+"[[test]]\nfrom = 'tag:web'\ndeny = ['tag:db:5432']\n"))
	env.heddle(worker, "network", "create", "nolinks", "-d", "none")
	env.heddleFails(worker, 1, []string{"driver none"}, "policy", "apply", "nolinks", file)
	env.waitForCachedPolicy(worker, "blue", small)

	env.heddle(worker, "network", "create", "own", "-d", "bridge")
	env.heddle(worker, "policy", "apply", "own", file)

	// This policy exceeds the 1 MiB limit of ordinary requests.
	backup := filepath.Join(t.TempDir(), "backup")
	env.heddle(manager, "backup", backup, "--plain")
	var large strings.Builder
	large.WriteString(small)
	for i := range 5000 {
		fmt.Fprintf(&large, "\n[[allow]]\nname = \"%0128d\"\nfrom = [\"tag:web\"]\nto = [\"tag:db\"]\nports = [\"%d/tcp\", \"53/udp\", \"icmp\"]\n", i, 10000+i)
	}
	env.heddle(manager, "policy", "apply", "blue", env.savePolicyFile(large.String()))
	env.waitForCachedPolicy(worker, "blue", large.String())
	if out := env.heddle(worker, "network", "ls", "--format", "json"); len(out) > 20_000 || !strings.Contains(out, `"Rules": 5001`) {
		t.Errorf("network ls prints %d bytes: %.2000s", len(out), out)
	}

	if err := worker.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := manager.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := worker.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.waitForCachedPolicy(worker, "blue", large.String())
	env.waitForCachedPolicy(worker, "own", small)
	if err := manager.StartDaemon(); err != nil {
		t.Fatal(err)
	}

	env.waitFor(slowTimeout, "the manager leads again", func(ctx context.Context) error {
		_, err := env.Do(ctx, manager, "node", "ls")
		return err
	})
	env.heddle(manager, "detach", "pg")
	env.heddle(manager, "leave", "--force")
	if out := env.heddle(manager, "restore", backup, "--yes"); !strings.Contains(out, "policy of network blue") {
		t.Errorf("restore does not report the later policy:\n%s", out)
	}
	env.waitForCachedPolicy(manager, "blue", large.String())

	env.heddle(worker, "policy", "rm", "own")
	env.heddleFails(worker, 1, []string{"has no policy"}, "policy", "show", "own")
	env.heddle(worker, "network", "rm", "own", "nolinks")
	env.heddle(manager, "policy", "rm", "blue")
	env.heddleFails(manager, 1, []string{"has no policy"}, "policy", "show", "blue")
}

// A version that would ignore policies and a policy are never in one cluster.
func TestPolicyKeepsOldNodesOut(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Spare: 2})
	manager, worker, spare := env.Host(1), env.Host(2), env.Host(3)
	old := buildCommit(t, released.Level9)
	restartWith := func(h *lab.Host, binary string) error {
		if h.Daemon() != nil {
			if err := h.StopDaemon(); err != nil {
				t.Fatal(err)
			}
		}
		h.Install(binary)
		return h.StartDaemon()
	}
	mustRestartWith := func(h *lab.Host, binary string) {
		t.Helper()
		if err := restartWith(h, binary); err != nil {
			t.Fatal(err)
		}
	}
	checkDowngradeFails := func(h *lab.Host) {
		t.Helper()
		if err := restartWith(h, old); err == nil || !strings.Contains(err.Error(), "version 2") {
			t.Fatalf("starting the old version on %s: got %v, want an error about the stored format", h.Name(), err)
		}
		if p := h.Daemon(); p != nil {
			<-p.Done()
		}
		mustRestartWith(h, "")
	}
	const text = `mode = "audit"`
	file := env.savePolicyFile(text)
	join := []string{"join", manager.Addr().String(), "--token", env.heddle(manager, "token", "create", "worker", "-q")}
	env.heddle(manager, "network", "create", "blue")

	mustRestartWith(worker, old)
	env.heddle(worker, join...)
	env.heddleFails(manager, 1, []string{"network policy", "upgrade heddle on n2"}, "policy", "apply", "blue", file)
	mustRestartWith(worker, "")
	env.waitFor(slowTimeout, "the policy is accepted after the upgrade", func(ctx context.Context) error {
		_, err := env.Do(ctx, manager, "policy", "apply", "blue", file)
		return err
	})
	env.waitForCachedPolicy(worker, "blue", text)
	checkDowngradeFails(worker)

	env.heddle(spare, "network", "create", "own", "-d", "bridge")
	env.heddle(spare, "policy", "apply", "own", file)
	checkDowngradeFails(spare)
	env.heddle(spare, "policy", "rm", "own")
	mustRestartWith(spare, old)
	join[3] = env.heddle(manager, "token", "create", "worker", "-q")
	env.heddleFails(spare, 1, []string{"n3 .*cannot enforce"}, join...)
	mustRestartWith(spare, "")
	env.heddle(spare, "network", "rm", "own")
	env.heddle(spare, join...)
}
