//go:build linux

package upgrades

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"
	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
	"github.com/heddle-net/heddle/overlay/disk/autolock"
)

// Whatever an earlier version has stored opens whole in this build.
func TestStoredFormat(t *testing.T) {
	harness.Parallel(t)
	harness.NeedRoot(t)
	paths, err := filepath.Glob("testdata/*.tar.gz")
	if len(paths) == 0 {
		t.Fatalf("found no archives: %v", err)
	}
	for _, path := range paths {
		t.Run(strings.TrimSuffix(filepath.Base(path), ".tar.gz"), func(t *testing.T) {
			harness.Parallel(t)
			a, err := readArchive(path)
			if err != nil {
				t.Fatal(err)
			}
			openArchive(t, a, thisBuild(t))
		})
	}
}

// A cluster can return to the latest release with everything that this build has stored.
func TestReleaseOpensStoredData(t *testing.T) {
	harness.Parallel(t)
	harness.NeedRoot(t)
	release := filepath.Dir(harness.Release(t))
	openArchive(t, createArchive(t, thisBuild(t), false), release)
}

// thisBuild returns the directory of the heddle under test.
func thisBuild(t *testing.T) string {
	t.Helper()
	dir, err := cluster.Bin()
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// archiveEnv has hosts that run another version on the data of an archive.
type archiveEnv struct {
	harness.Env
	archive archive
	reports map[string]map[string]any
}

// openArchive checks that the heddle in the directory bin opens every part of an archive.
func openArchive(t *testing.T, a archive, bin string) {
	env := archiveEnv{Env: startHosts(t, 5, bin), archive: a}
	managers, worker, fresh := env.Hosts()[:3], env.Host(4), env.Host(5)
	stored, err := time.Parse(time.RFC3339, string(a[timeFile]))
	env.Must(err)
	env.reports, err = a.reports()
	env.Must(err)

	for _, h := range env.Hosts() {
		// Certificates, tokens and devices expire, so the daemons start a minute after the data was stored.
		env.Must(errors.Join(h.UseClock(probe.Args("clock")), h.SetClock(time.Until(stored.Add(time.Minute)))))
		env.Must(a.install(h))
		env.SimulateReboot(h)
	}

	// The worker starts first, so that no manager can supply what it has lost.
	env.StartDaemons(worker)
	env.checkReports(worker)

	others := slices.DeleteFunc(slices.Clone(env.Hosts()), func(h *lab.Host) bool {
		return h == worker || a[h.Name()+"/node.db"] == nil
	})
	var starts errgroup.Group
	for _, h := range others {
		starts.Go(func() error { return errors.Join(h.StartDaemon(), env.unlock(h)) })
	}
	env.Must(starts.Wait())

	env.awaitLevel(managers[0])
	env.checkReports(managers[0])
	env.checkClusterFile(managers[0])
	env.checkReachable(worker, managers[0])
	env.Heddle(managers[1], "network", "create", "after")
	env.checkDigests(append(others, worker))
	env.checkDockerState(worker)

	if a[backupFile] != nil { // no other node runs, so none can supply what the backup lacks
		env.StartDaemons(fresh)
		restore(env.Env, fresh, a[backupFile])
		env.awaitLevel(fresh)
		env.checkRestored(fresh)
	}
}

func (env archiveEnv) unlock(h *lab.Host) error {
	key := env.archive[unlockKeyFile]
	if key == nil {
		return nil
	}
	return h.Run(env.T.Context(), "sh", "-c", `echo "$0" | heddle unlock`, string(key))
}

// await ends the test unless step succeeds in time.
func (env archiveEnv) await(what string, step func(context.Context) error) {
	env.T.Helper()
	if err := harness.Eventually(env.T.Context(), 2*harness.SlowTimeout, step); err != nil {
		env.T.Fatalf("%s: %v", what, err)
	}
}

// awaitLevel waits until the cluster has a leader, and the feature level of the version that it runs.
func (env archiveEnv) awaitLevel(h *lab.Host) {
	env.T.Helper()
	env.await("the feature level rises", func(ctx context.Context) error {
		var nodes []cluster.Node
		var status struct{ Level int }
		err := errors.Join(cluster.Daemon(h).Get(ctx, "/v1/nodes", &nodes), cluster.Daemon(h).Get(ctx, "/v1/status", &status))
		if err == nil && status.Level != overlay.Level {
			err = fmt.Errorf("got level %d, want %d", status.Level, overlay.Level)
		}
		return err
	})
}

// checkReports compares the output of a host with what the archived version printed there.
func (env archiveEnv) checkReports(h *lab.Host) {
	env.T.Helper()
	for command, before := range env.reports[h.Name()] {
		env.checkReport(h, command, before)
	}
}

func (env archiveEnv) checkReport(h *lab.Host, command string, before any) {
	env.T.Helper()
	args := append(strings.Fields(command), "--format", "json")
	env.WaitFor(harness.SlowTimeout, h.Name()+": "+command, func(ctx context.Context) error {
		var now any
		if err := env.JSON(ctx, h, &now, args...); err != nil {
			return err
		}
		return compareReports(command, now, before, volatileFields[args[0]])
	})
}

// checkRestored checks a manager that was restored from the backup. The restore has removed the
// other managers, so the nodes differ.
func (env archiveEnv) checkRestored(h *lab.Host) {
	env.T.Helper()
	for command, before := range env.reports["n1"] {
		if command != "status" && command != "node ls" {
			env.checkReport(h, command, before)
		}
	}
	env.checkClusterFile(h)
}

// checkClusterFile fails the test if applying the archived cluster file would change anything.
func (env archiveEnv) checkClusterFile(h *lab.Host) {
	env.T.Helper()
	if file := env.archive[clusterFile]; file != nil {
		env.Must(os.WriteFile(h.Path("/run/cluster.toml"), file, 0o600))
		if out, err := env.Do(env.T.Context(), h, "apply", "--dry-run", "/run/cluster.toml"); err != nil {
			env.T.Errorf("the cluster file differs from the state of %s: %v\n%s", h.Name(), err, out)
		}
	}
}

// checkReachable checks that a restored workload in the network front reaches one on another host.
func (env archiveEnv) checkReachable(from, to *lab.Host) {
	env.T.Helper()
	env.await(from.Name()+" reaches "+to.Name(), func(ctx context.Context) error {
		var ends []cluster.Endpoint
		for _, h := range []*lab.Host{from, to} {
			var status cluster.Status
			if err := cluster.Daemon(h).Get(ctx, "/v1/status", &status); err != nil {
				return err
			}
			i := slices.IndexFunc(status.Endpoints, func(e cluster.Endpoint) bool { return e.Network == "front" && e.State == "ready" })
			if i < 0 {
				return fmt.Errorf("%s has no ready workload in the network front", h.Name())
			}
			ends = append(ends, status.Endpoints[i])
		}
		return env.Ping(from, ends[0].Name, harness.EndpointAddrs(ends[1])...)
	})
}

// checkDigests stops the nodes, and checks that they have saved the same history. Each manager computes
// the digest from its own Raft log.
func (env archiveEnv) checkDigests(nodes []*lab.Host) {
	env.T.Helper()
	env.await("the nodes have the same revision", func(ctx context.Context) error {
		var revisions []uint64
		for _, h := range nodes {
			var cached struct{ Revision uint64 }
			if err := cluster.Daemon(h).Get(ctx, "/v1/copy", &cached); err != nil {
				return err
			}
			revisions = append(revisions, cached.Revision)
		}
		if slices.Min(revisions) != slices.Max(revisions) {
			return fmt.Errorf("got the revisions %d", revisions)
		}
		return nil
	})
	for _, h := range nodes {
		env.Must(h.PauseDaemon())
	}

	digests := map[uint64]string{}
	for _, h := range nodes {
		env.Must(h.KillDaemon())
		if strings.Contains(h.DaemonLog(), "diverged") {
			env.T.Errorf("%s replayed its log to another history than the archived version did", h.Name())
		}
		state := env.savedState(h)
		if other, ok := digests[state.Revision]; state.Digest == "" || ok && other != state.Digest {
			env.T.Errorf("%s has the digest %q at revision %d, and another node has %q", h.Name(), state.Digest, state.Revision, other)
		}
		digests[state.Revision] = state.Digest
	}
}

// savedState reads a stopped node's cluster state from its disk, because no command prints the digest.
func (env archiveEnv) savedState(h *lab.Host) *overlay.ClusterState {
	env.T.Helper()
	db, err := store.Open(h.Path(harness.StateDir+"/node.db"), "")
	env.Must(err)
	defer db.Close()

	var identity pki.Identity
	text, err := os.ReadFile(h.Path(harness.StateDir + "/identity.json"))
	env.Must(errors.Join(err, json.Unmarshal(text, &identity)))
	if identity.Locked() {
		key, err := autolock.ParseKey(string(env.archive[unlockKeyFile]))
		env.Must(err)
		lock, err := autolock.Open(identity.Lock, key)
		env.Must(err)
		db.UseLock(lock)
	}

	state, err := db.LoadClusterState()
	env.Must(err)
	return state
}

// checkDockerState checks that a stopped node has kept what its Docker plugin had stored, and that this
// build decodes all of it. No command shows that without the containers.
func (env archiveEnv) checkDockerState(h *lab.Host) {
	env.T.Helper()
	path := filepath.Join(env.T.TempDir(), "node.db")
	env.Must(os.WriteFile(path, env.archive[h.Name()+"/node.db"], 0o600))
	original, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true})
	env.Must(err)
	defer original.Close()

	var before, now map[string]any
	env.Must(original.View(func(tx *bbolt.Tx) error {
		if stored := tx.Bucket([]byte("single")).Get([]byte("docker")); stored != nil {
			return json.Unmarshal(stored, &before)
		}
		return nil
	}))

	db, err := store.Open(h.Path(harness.StateDir+"/node.db"), "")
	env.Must(err)
	defer db.Close()
	state, err := db.LoadDocker()
	env.Must(err)
	encoded, err := json.Marshal(state)
	env.Must(errors.Join(err, json.Unmarshal(encoded, &now)))
	env.Must(compareReports("docker", now, before, nil))
}

// volatileFields describe the running system, and not what it has stored. They are listed by the first word
// of the command.
var volatileFields = map[string][]string{
	"status":   {"Version", "Level", "Revision", "Managers", "Peers", "Endpoints", "Ports", "FastPath", "DataPaths", "Counters", "Problems", "ProblemList"},
	"node":     {"Version", "Level", "Status", "ManagerStatus", "FastPath", "Encryption", "Hostname"},
	"network":  {"Participants", "Endpoints", "InUse", "Leased", "Namespace", "Bridge", "Device", "MTU", "Notes"},
	"service":  {"Backends"},
	"endpoint": {"State", "Health"},
	"address":  {"Node", "Standby", "Problems"},
	"egress":   {"Gateways"},
}

// compareReports returns an error for each value of before that is missing from now or has changed.
// Objects may have gained fields.
func compareReports(path string, now, before any, volatile []string) error {
	var errs []error
	switch before := before.(type) {
	case map[string]any:
		now, _ := now.(map[string]any)
		for field, value := range before {
			if !slices.Contains(volatile, field) || value == "drained" { // the one kind of health that lasts
				errs = append(errs, compareReports(path+"."+field, now[field], value, volatile))
			}
		}
	case []any:
		now, _ := now.([]any)
		if len(now) != len(before) {
			return fmt.Errorf("%s: got %v, want %v", path, now, before)
		}
		for i, value := range before {
			errs = append(errs, compareReports(fmt.Sprintf("%s[%d]", path, i), now[i], value, volatile))
		}
	default:
		if now != before {
			return fmt.Errorf("%s: got %v, want %v", path, now, before)
		}
	}
	return errors.Join(errs...)
}
