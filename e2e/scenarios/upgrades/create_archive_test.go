//go:build linux

package upgrades

import (
	"context"
	"encoding/json"
	"flag"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/released"
)

var addArchive = flag.Bool("archive", false, "write the latest release's archive to testdata")

// The tests stop building a release once there is a newer one, so its stored data must be in an archive.
func TestReleaseIsArchived(t *testing.T) {
	path := archivePath(released.Commit)
	if *addArchive {
		if err := createArchive(t, filepath.Dir(harness.Release(t)), true).write(path); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := readArchive(path); err != nil {
		t.Fatalf("the latest release has no archive: %v; as root, run `go test ./e2e/scenarios/upgrades -run TestReleaseIsArchived -archive`", err)
	}
}

// createArchive runs a cluster that uses the features which store data, with the heddle in the
// directory bin. A feature that stores something new belongs in the scripts of testdata.
func createArchive(t *testing.T, bin string, withDocker bool) archive {
	env := startHosts(t, 6, bin)
	nodes, m, worker, nated := env.Hosts()[:4], env.Host(1), env.Host(4), env.Host(5)
	env.MoveBehindNAT(lab.HomeNAT, env.Host(6), nated)
	env.StartDaemons(env.Hosts()[:5]...)
	join := func(h *lab.Host, flags ...string) {
		env.Must(env.Join(t.Context(), h, env.Heddle(m, append([]string{"token", "create", "-q"}, flags...)...)))
	}

	// A restore writes a Raft snapshot, which otherwise takes a thousand changes.
	founder := env.Host(2)
	env.Heddle(founder, "init", "--advertise-addr", founder.Addr().String())
	env.Heddle(founder, "network", "create", "back", "--internal", "--subnet", "10.99.0.0/24")
	first := backUp(env, founder)
	env.Heddle(founder, "leave", "--force")
	restore(env, m, first)

	join(env.Host(2), "manager")
	join(env.Host(3), "manager")
	join(worker, "worker", "--label", "pool=spot", "--ephemeral", "24h")
	join(nated, "worker")

	runScript(env, m, "manager.sh")
	runScript(env, worker, "worker.sh")
	if withDocker {
		docker := env.StartEngines([]*lab.Host{worker})
		env.AwaitShell(worker, "docker network inspect front")
		docker.RunContainer(worker, "app", "front", "--network-alias", "shop-app", "--publish", "8095:80")
		env.AwaitShell(worker, "heddle endpoint inspect app") // the endpoint gets its name after the start
		runScript(env, worker, "docker.sh")
	}
	env.Heddle(m, "update", "--read-only-workers")
	env.WaitFor(harness.SlowTimeout, "db reaches web", func(context.Context) error {
		return env.Ping(worker, "db", env.Endpoint(m, "web").IPv4.Addr())
	})

	reports := map[string]map[string]any{m.Name(): {}, worker.Name(): {}}
	report := func(h *lab.Host, commands ...string) {
		for _, command := range commands {
			var output any
			env.HeddleJSON(h, &output, append(strings.Fields(command), "--format", "json")...)
			reports[h.Name()][command] = output
		}
	}
	report(m, "status", "node ls", "network ls", "service ls", "token ls", "address ls", "egress ls", "policy show front")
	report(worker, "status", "network ls --stale", "service ls --stale", "endpoint ls --local", "device ls --local")
	encoded, err := json.MarshalIndent(reports, "", " ")
	env.Must(err)
	a := archive{reportsFile: encoded}
	a[clusterFile] = []byte(env.Heddle(m, "export") + "\n")
	a[backupFile] = backUp(env, m)

	// A node saves some data only periodically, or when it stops.
	env.RestartWithFlags(worker)
	env.AwaitRecovered(worker)
	for _, h := range nodes {
		env.Must(h.PauseDaemon()) // so that no node sees another one fail
	}
	for _, h := range nodes {
		env.Must(h.KillDaemon())
		env.Must(a.addState(h))
	}
	a[timeFile] = []byte(time.Now().UTC().Format(time.RFC3339))
	if t.Failed() {
		t.FailNow()
	}
	return a
}

// runScript runs a shell script of testdata on a host.
func runScript(env harness.Env, h *lab.Host, name string) {
	env.T.Helper()
	script, err := os.ReadFile(filepath.Join("testdata", name))
	env.Must(err)
	env.Must(h.Run(env.T.Context(), "sh", "-exc", string(script)))
}

func backUp(env harness.Env, h *lab.Host) []byte {
	env.T.Helper()
	env.Heddle(h, "backup", "/run/backup", "--plain", "--force")
	backup, err := os.ReadFile(h.Path("/run/backup"))
	env.Must(err)
	return backup
}

func restore(env harness.Env, h *lab.Host, backup []byte) {
	env.T.Helper()
	env.Must(os.WriteFile(h.Path("/run/backup"), backup, 0o600))
	env.Heddle(h, "restore", "/run/backup", "--yes", "--advertise-addr", h.Addr().String())
}

// addState adds a host's state directory, without the copy of node.db.
func (a archive) addState(h *lab.Host) error {
	dir := os.DirFS(h.Path(harness.StateDir))
	return fs.WalkDir(dir, ".", func(path string, entry fs.DirEntry, err error) error {
		if path == "docker" { // the lab keeps Docker's own data here
			return fs.SkipDir
		}
		if err == nil && entry.Type().IsRegular() && path != "node.db.copy" {
			a[h.Name()+"/"+path], err = fs.ReadFile(dir, path)
		}
		return err
	})
}

// startHosts returns hosts whose daemons have never run, with the heddle in the directory bin. It omits the
// harness's final checks, which need a cluster that is still running.
func startHosts(t *testing.T, hosts int, bin string) harness.Env {
	t.Helper()
	harness.NeedRoot(t)
	l, err := lab.New(t.Context(), t.Name(), lab.Config{Hosts: hosts, Bin: bin})
	if err != nil {
		t.Fatal(err)
	}
	env := harness.NewEnv(t, &cluster.Cluster{Lab: l})
	t.Cleanup(func() {
		env.DumpLogsOnFailure()
		env.Must(l.Close())
	})
	return env
}
