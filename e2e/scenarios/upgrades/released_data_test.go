//go:build linux

package upgrades

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/released"
)

const releasedDefinitions = `
[[network]]
name = "shop"
encrypted = true

[[service]]
name = "web"
network = "shop"
publish = ["8080:80"]
allow-from = ["198.51.100.0/24"]

[[policy]]
network = "shop"
allow = [{ from = ["tag:web,!tag:db"], to = ["tag:db"] }]
`

// This build opens the data directories of a release's killed daemons, and restores its backup.
func TestReleasedStateAndBackup(t *testing.T) {
	harness.Parallel(t)
	harness.NeedRoot(t)
	for _, from := range []release{{released.Level11, 11}, {released.Level12, 12}, {released.Commit, released.Level}} {
		t.Run(from.commit[:7], func(t *testing.T) { openReleasedData(t, from) })
	}
}

func openReleasedData(t *testing.T, from release) {
	old := filepath.Dir(harness.BuildCommit(t, from.commit))
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1, Lab: lab.Config{Bin: old}})
	m, worker, fresh := env.Host(1), env.Host(2), env.Host(3)

	env.WriteFile(m, "/run/cluster.toml", releasedDefinitions)
	env.Heddle(m, "apply", "/run/cluster.toml")
	if from.level >= 12 {
		env.Heddle(m, "service", "update", "web", "--close-after", "30s", "--alias-add", "*.example.com")
		env.Heddle(m, "service", "create", "nas", "--network", "shop", "--external", "192.0.2.10")
	}
	env.Heddle(m, "attach", "web1", "--network", "shop", "--tag", "web", "--service", "web")
	env.Heddle(worker, "attach", "db1", "--network", "shop", "--tag", "db")
	db := env.Endpoint(worker, "db1").IPv4.Addr()

	checkDefinitions := recordDefinitions(env, m)
	env.Heddle(m, "backup", "/run/backup", "--plain")
	backup, err := os.ReadFile(m.Path("/run/backup"))
	env.Must(err)

	for _, h := range env.Hosts() {
		env.Must(h.KillDaemon())
		env.SimulateReboot(h)
		env.InstallThisBuild(h)
	}
	env.StartDaemons(env.Hosts()...)
	checkDefinitions(m)
	env.WaitFor(harness.SlowTimeout, "web1 reaches db1", func(context.Context) error { return env.Ping(m, "web1", db) })

	env.StopDaemons(m, worker) // the worker could supply what the backup lacks
	env.Must(os.WriteFile(fresh.Path("/run/backup"), backup, 0o600))
	env.Heddle(fresh, "restore", "/run/backup", "--yes")
	checkDefinitions(fresh)
}

// recordDefinitions returns a function that fails the test unless a manager has the definitions
// that m has now, with the same IDs.
func recordDefinitions(env harness.Env, m *lab.Host) (check func(*lab.Host)) {
	const listIDs = "heddle network ls -q && heddle service ls -q"
	exported, ids := env.Heddle(m, "export"), strings.Fields(env.Stdout(m, listIDs))

	return func(h *lab.Host) {
		env.T.Helper()
		env.AwaitPrints(h, listIDs, ids...)
		env.WriteFile(h, "/run/exported.toml", exported)
		env.Heddle(h, "apply", "--dry-run", "/run/exported.toml") // fails if anything differs
	}
}
