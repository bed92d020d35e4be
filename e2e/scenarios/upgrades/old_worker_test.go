//go:build linux

package upgrades

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/released"
)

// A worker from an old launch template joins a cluster whose services have newer settings.
func TestOldWorkerIsReported(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Spare: 1})
	m, old := env.Host(1), env.Host(2)
	env.Heddle(m, "network", "create", "blue")
	env.Heddle(m, "service", "create", "db", "--network", "blue", "--external", "192.0.2.9")
	env.Heddle(m, "service", "create", "web", "--network", "blue", "--alias", "www.example.test")
	env.StopDaemons(old)
	old.Install(harness.BuildCommit(t, released.Level11))
	env.StartDaemons(old)
	env.Must(env.Join(t.Context(), old, env.Heddle(m, "token", "create", "worker", "-q")))

	const closed = "published ports are closed"
	env.AwaitProblem(m, closed, true)
	env.AwaitFinding(m, "feature level", "warning", closed)
	env.Heddle(m, "service", "update", "db", "--external", "192.0.2.10")

	env.WriteFile(m, "/run/old.toml", env.Heddle(old, "export"))
	env.HeddleFails(m, 1, []string{"restore the key external"}, "apply", "/run/old.toml")
	env.Heddle(m, "service", "rm", "db")
	env.CheckOutput(m, "! heddle apply --dry-run /run/old.toml 2>&1", "blue/web loses its alias")

	env.InstallThisBuild(old) // the daemon is still the old one
	env.CheckOutput(old, "heddle export 2>&1 >/run/new.toml", "omits the keys alias")
	env.CheckOutput(old, "heddle apply --dry-run /run/new.toml 2>&1", "omits the keys alias")
	for flag, command := range map[string]string{
		"--alias":        "service update web --alias-add a.example.test",
		"--external":     "service create db --network blue --external 192.0.2.9",
		"--close-after":  "service update web --close-after 1d",
		"--if-redundant": "node drain --if-redundant",
	} {
		env.CheckOutput(old, "! heddle "+command+" 2>&1", "does not support "+flag)
	}

	env.Sh(old, "rm /run/new.toml")
	env.RestartWithFlags(old)
	env.AwaitProblem(m, closed, false)
}
