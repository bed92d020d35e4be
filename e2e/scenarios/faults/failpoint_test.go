//go:build linux

package faults

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// failpointScenario drives the cluster to a group of failpoints. Each scenario starts from the
// state that the previous one left.
type failpointScenario struct {
	names    string                  // failpoint names, or their prefixes before the slash
	setup    func(env *failpointRun) // optional setup, run once
	trigger  func(env *failpointRun) // run for each failpoint; must complete even if a daemon crashes
	parallel bool                    // the managers run independently and in parallel
}

var failpointScenarios = []failpointScenario{
	{names: "write", trigger: (*failpointRun).create},
	{names: "snapshot", trigger: (*failpointRun).createMany},
	{names: "start", trigger: func(env *failpointRun) { env.killAndStart(env.Host(1)) }},
	{names: "promote", trigger: (*failpointRun).promote},
	{names: "forward", setup: (*failpointRun).growToThreeManagers, trigger: (*failpointRun).forward},
	{names: "rotate", trigger: (*failpointRun).rotate},
	{names: "return", trigger: (*failpointRun).truncateLog},
	{names: "recover snapshot/written snapshot/kept", setup: (*failpointRun).isolate, trigger: (*failpointRun).recover, parallel: true},
	{names: "restore", setup: (*failpointRun).backUp, trigger: (*failpointRun).restore},
}

// failpointRun is the cluster on which all failpoints are tested: a manager, two hosts that become
// managers, and a worker.
type failpointRun struct {
	harness.Env
	hosts   []*lab.Host       // hosts on which a daemon may crash
	acked   map[string]string // IDs of the acknowledged networks, by name
	saved   map[string]string // the networks in the backup
	armed   string            // file name of the armed failpoint
	crashed atomic.Bool       // whether a daemon has crashed at it
}

const failpointDir = "/run/failpoints" // on each host

// A daemon crashes at every failpoint in the source and restarts. No acknowledged write is lost,
// nothing is allocated twice, and the cluster accepts the next write.
func TestEveryFailpoint(t *testing.T) {
	harness.Parallel(t)
	harness.NeedRoot(t)
	names := failpointNames(t)
	c, err := cluster.NewHosts(t.Context(), t.Name(), cluster.Config{Managers: 1, Workers: 3, Lab: lab.Config{Bin: buildWithFailpoints(t)}})
	if err != nil {
		t.Fatal(err)
	}
	env := &failpointRun{Env: harness.NewEnv(t, c), hosts: c.Hosts(), acked: map[string]string{}}
	t.Cleanup(func() {
		env.DumpLogsOnFailure()
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	if err := c.Form(t.Context()); err != nil {
		t.Fatal(err)
	}
	env.failWrite()
	for _, sc := range failpointScenarios {
		if sc.setup != nil {
			sc.setup(env)
		}
		env.crashAtEach(sc, slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !sc.covers(name) }))
		if t.Failed() {
			return
		}
	}
	for _, name := range names {
		if !slices.ContainsFunc(failpointScenarios, func(sc failpointScenario) bool { return sc.covers(name) }) {
			t.Errorf("no scenario reaches failpoint %s; add one", name)
		}
	}
}

func (sc failpointScenario) covers(name string) bool {
	word, _, _ := strings.Cut(name, "/")
	all := strings.Fields(sc.names)
	return slices.Contains(all, name) || slices.Contains(all, word)
}

// crashAtEach runs a scenario once for each of the named failpoints.
func (env *failpointRun) crashAtEach(sc failpointScenario, names []string) {
	for len(names) > 0 && !env.T.Failed() {
		if !sc.parallel {
			env.crashAt(names[0], sc)
			names = names[1:]
			continue
		}
		var all sync.WaitGroup
		for i, name := range names[:min(3, len(names))] {
			run := &failpointRun{Env: env.Env, hosts: env.Hosts()[i : i+1], acked: maps.Clone(env.acked)}
			all.Go(func() { run.crashAt(name, sc) })
		}
		all.Wait()
		names = names[min(3, len(names)):]
	}
}

// failpointNames returns the names of all failpoints in the source.
func failpointNames(t *testing.T) (all []string) {
	t.Helper()
	call, valid := regexp.MustCompile(`failpoint\.At\((.*?)\)`), regexp.MustCompile(`^"[a-z]+/[a-z-]+"$`)
	err := filepath.WalkDir("../../..", func(path string, _ os.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		src, err := os.ReadFile(path)
		for _, found := range call.FindAllSubmatch(src, -1) {
			if !valid.Match(found[1]) {
				t.Fatalf("%s: invalid failpoint name %s, want \"word/step\"", path, found[1])
			}
			all = append(all, strings.Trim(string(found[1]), `"`))
		}
		return err
	})
	if err != nil || len(all) < 20 {
		t.Fatalf("only %d failpoints are in the source (%v)", len(all), err)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// buildWithFailpoints builds heddle with failpoints enabled and returns the binary's directory.
func buildWithFailpoints(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	program := filepath.Join(dir, "program")
	c := exec.CommandContext(t.Context(), "go", "build", "-trimpath", "-tags", "failpoint", "-ldflags", "-s -w", "-o", program, "../../../cmd/heddle")
	c.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := c.CombinedOutput(); err != nil {
		t.Fatalf("build: %v\n%s", err, out)
	}
	script := fmt.Sprintf("#!/bin/sh\nHEDDLE_FAILPOINTS=%s exec %s \"$@\"\n", failpointDir, program)
	if err := os.WriteFile(filepath.Join(dir, "heddle"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	return dir
}

// crashAt arms a failpoint, runs the scenario, and restarts the daemons that crashed.
func (env *failpointRun) crashAt(name string, sc failpointScenario) {
	env.T.Helper()
	start := time.Now()
	file := strings.ReplaceAll(name, "/", "+")
	env.armed = file
	env.crashed.Store(false)
	for _, h := range env.hosts {
		dir := h.Path(failpointDir)
		if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, file), []byte("end"), 0o600)); err != nil {
			env.T.Fatal(err)
		}
	}
	done := make(chan struct{})
	go func() { defer close(done); sc.trigger(env) }()
	env.WaitFor(testenv.Timeout, "failpoint "+name, func(context.Context) error {
		for _, h := range env.hosts {
			if env.reached(h) {
				env.crashed.Store(true)
				return nil
			}
		}
		return errors.New("no daemon has reached it")
	})
	for _, h := range env.hosts {
		if os.Remove(filepath.Join(h.Path(failpointDir), file)); env.reached(h) {
			env.restart(h)
		}
	}
	<-done
	env.checkIntact()
	env.T.Logf("%s: %v", name, time.Since(start).Round(time.Millisecond))
}

// hasCrashed reports whether a daemon has crashed at the armed failpoint.
func (env *failpointRun) hasCrashed() bool {
	return slices.ContainsFunc(env.hosts, env.reached) || env.crashed.Load()
}

func (env *failpointRun) reached(h *lab.Host) bool {
	_, err := os.Stat(filepath.Join(h.Path(failpointDir), env.armed+".reached"))
	return err == nil
}

// restart waits for a crashing daemon to exit, and starts it again.
func (env *failpointRun) restart(h *lab.Host) {
	env.T.Helper()
	if p := h.Daemon(); p != nil {
		<-p.Done()
	}
	if err := errors.Join(os.Remove(filepath.Join(h.Path(failpointDir), env.armed+".reached")), h.StartDaemon()); err != nil {
		env.T.Error(err)
	}
}

// failWrite makes a write to the Raft log fail. The page cache may then hold data that is not on
// disk, so the manager must switch to a new file.
func (env *failpointRun) failWrite() {
	env.T.Helper()
	h := env.Host(1)
	log := func() os.FileInfo {
		f, err := os.Stat(h.Path("/var/lib/heddle/raft/raft.db"))
		if err != nil {
			env.T.Fatal(err)
		}
		return f
	}
	before := log()
	if err := errors.Join(os.MkdirAll(h.Path(failpointDir), 0o700), os.WriteFile(filepath.Join(h.Path(failpointDir), "write+stored"), []byte("fail"), 0o600)); err != nil {
		env.T.Fatal(err)
	}
	env.create()
	if err := os.Remove(filepath.Join(h.Path(failpointDir), "write+stored.reached")); err != nil {
		env.T.Fatal(err)
	}
	if os.SameFile(before, log()) {
		env.T.Error("the manager kept its log file after a failed write")
	}
}

// create creates a network through the worker. The request must succeed, because crashed daemons
// are restarted.
func (env *failpointRun) create() { env.createVia(env.Host(4)) }

// createMany creates networks until a snapshot reaches the failpoint.
func (env *failpointRun) createMany() {
	for i := 0; i < 30 && !env.hasCrashed(); i++ {
		env.create()
	}
}

func (env *failpointRun) createVia(h *lab.Host) {
	env.T.Helper()
	name := fmt.Sprint("n", len(env.acked))
	b, err := cluster.Daemon(h).Call(env.T.Context(), "POST", "/v1/networks", map[string]any{"name": name, "driver": "overlay", "ipv4": true})
	var row cluster.Network
	if err == nil {
		err = json.Unmarshal(b, &row)
	}
	if err != nil {
		env.T.Errorf("%s failed to create network %s: %v", h.Name(), name, err)
		return
	}
	env.acked[name] = row.ID
}

// checkIntact creates a network on each host, and checks that every acknowledged network exists
// exactly once.
func (env *failpointRun) checkIntact() {
	env.T.Helper()
	for _, h := range env.hosts {
		env.createVia(h)
		var rows []cluster.Network
		if err := cluster.Daemon(h).Get(env.T.Context(), "/v1/networks", &rows); err != nil {
			env.T.Errorf("%s: %v", h.Name(), err)
		}
		checkAckedNetworks(env.Env, rows, env.acked)
	}
}

// killAndStart kills a daemon and starts it again.
func (env *failpointRun) killAndStart(h *lab.Host) {
	if err := h.KillDaemon(); err != nil {
		env.T.Error(err)
	}
	_ = h.StartDaemon() // it may crash during startup
}

// promote demotes the second host and promotes it again.
func (env *failpointRun) promote() {
	for _, to := range []struct{ do, role string }{{"demote", "worker"}, {"promote", "manager"}} {
		env.WaitFor(testenv.Timeout, to.do, func(ctx context.Context) error {
			if _, err := env.Do(ctx, env.Host(1), "node", to.do, "n2"); err != nil {
				return err
			}
			var s cluster.Status
			err := cluster.Daemon(env.Host(2)).Get(ctx, "/v1/status", &s)
			if err == nil && s.Role != to.role {
				err = errors.New("the node has not learned its new role")
			}
			return err
		})
	}
	env.awaitVoter("n2")
}

// awaitVoter waits until a manager is a Raft voter.
func (env *failpointRun) awaitVoter(name string) {
	env.WaitFor(testenv.Timeout, name+" is a voter", func(ctx context.Context) error {
		var rows []cluster.Node
		err := env.JSON(ctx, env.Host(1), &rows, "node", "inspect", name)
		if err == nil && rows[0].ManagerStatus != "Leader" && rows[0].ManagerStatus != "Reachable" {
			err = fmt.Errorf("%+v", rows)
		}
		return err
	})
}

// growToThreeManagers makes the first three hosts managers.
func (env *failpointRun) growToThreeManagers() {
	env.Heddle(env.Host(1), "node", "promote", "n3")
	env.awaitVoter("n2")
	env.awaitVoter("n3")
}

// forward makes the worker send a request to a follower. A restarted worker connects to the first
// manager that it knows, so the leader is restarted until that manager is a follower.
func (env *failpointRun) forward() {
	for range 3 {
		env.killAndStart(env.Host(4))
		env.create()
		if env.hasCrashed() {
			return
		}
		leader, err := env.Leader(env.T.Context(), env.Host(4))
		if err != nil {
			env.T.Error(err)
			return
		}
		env.killAndStart(leader)
	}
}

// rotate rotates the CA and all keys.
func (env *failpointRun) rotate() {
	m, start := cluster.Daemon(env.Host(1)), false
	env.WaitFor(30*time.Second, "new keys", func(ctx context.Context) error {
		if !start {
			_, err := m.Call(ctx, "POST", "/v1/cluster/keys", map[string]bool{"ca": true, "keys": true})
			if err != nil {
				return err
			}
			start = true
		}
		return env.CheckRotationDone(ctx, env.Host(1))
	})
}

// truncateLog corrupts the second host's Raft log, and waits until the host has rejoined.
func (env *failpointRun) truncateLog() {
	h := env.Host(2)
	if err := h.KillDaemon(); err != nil {
		env.T.Error(err)
	}
	env.Sh(h, "truncate -s 5000 /var/lib/heddle/raft/raft.db")
	_ = h.StartDaemon() // it may crash during startup
	env.WaitFor(testenv.Timeout, "the failpoint is passed and the manager runs again", func(ctx context.Context) error {
		var st cluster.Status
		err := cluster.Daemon(h).Get(ctx, "/v1/status", &st)
		if output := strings.Join(st.Problems, "\n"); err == nil && (!env.hasCrashed() || strings.Contains(output, "the manager on this node is not running")) {
			err = errors.New(output)
		}
		return err
	})
	env.awaitVoter("n2")
}

// isolate kills all daemons, copies their state and partitions the hosts from each other.
func (env *failpointRun) isolate() {
	for _, h := range env.Hosts() {
		if err := h.KillDaemon(); err != nil {
			env.T.Fatal(err)
		}
		env.Sh(h, "cp -a /var/lib/heddle /run/image")
		for _, other := range env.Hosts() {
			if other != h {
				env.Sh(h, "ip route add unreachable "+other.Addr().String())
			}
		}
	}
}

// recover resets a manager to the state that isolate copied, and forces a new single-manager
// cluster.
func (env *failpointRun) recover() {
	h := env.hosts[0]
	if h.Daemon() != nil {
		if err := h.KillDaemon(); err != nil {
			env.T.Error(err)
		}
	}
	env.Sh(h, "rm -r /var/lib/heddle/* && cp -a /run/image/. /var/lib/heddle")
	if err := h.StartDaemon(); err != nil {
		env.T.Error(err)
	}
	env.WaitFor(30*time.Second, h.Name()+" recovers", func(ctx context.Context) error {
		_, err := env.Do(ctx, h, "recover", "--yes")
		if err != nil && strings.Contains(err.Error(), "have a quorum") { // recovery completed before the crash
			return nil
		}
		return err
	})
}

// backUp copies a backup from the first host to the last, which is isolated.
func (env *failpointRun) backUp() {
	from, to := env.Host(1), env.Host(4)
	env.Heddle(from, "backup", "/run/cluster", "--plain")
	b, err := os.ReadFile(from.Path("/run/cluster"))
	if err == nil {
		err = os.WriteFile(to.Path("/run/cluster"), b, 0o600)
	}
	if err != nil {
		env.T.Fatal(err)
	}
	var rows []cluster.Network
	env.HeddleJSON(from, &rows, "network", "ls", "--format", "json")
	env.hosts, env.saved = []*lab.Host{to}, map[string]string{}
	for _, n := range rows {
		env.saved[n.Name] = n.ID
	}
}

// restore wipes the last host's state and restores the backup there.
func (env *failpointRun) restore() {
	h := env.hosts[0]
	if h.Daemon() != nil {
		if err := h.KillDaemon(); err != nil {
			env.T.Error(err)
		}
	}
	env.acked = maps.Clone(env.saved)
	env.Sh(h, "rm -r /var/lib/heddle/*")
	if err := h.StartDaemon(); err != nil {
		env.T.Error(err)
	}
	env.WaitFor(30*time.Second, h.Name()+" restores the backup", func(ctx context.Context) error {
		_, err := env.Do(ctx, h, "restore", "/run/cluster", "--yes")
		if err != nil && strings.Contains(err.Error(), "is already in cluster") { // the restore completed before the crash
			return nil
		}
		return err
	})
}

// checkAckedNetworks fails the test unless rows contains every acknowledged network exactly once,
// with its ID, and no two networks share a VNI or an automatic subnet.
func checkAckedNetworks(env harness.Env, rows []cluster.Network, acked map[string]string) {
	env.T.Helper()
	names, vnis, subnets := map[string]string{}, map[uint32]string{}, map[string]string{}
	for _, n := range rows {
		subnet := n.IPAM.Config[0].Subnet.String()
		if names[n.Name] != "" || vnis[n.VNI] != "" || subnets[subnet] != "" {
			env.T.Errorf("network %s (VNI %d, %s) has a duplicate name, VNI or subnet", n.Name, n.VNI, subnet)
		}
		names[n.Name], vnis[n.VNI], subnets[subnet] = n.ID, n.Name, n.Name
	}
	for name, id := range acked {
		if names[name] != id {
			env.T.Errorf("network %s was acknowledged with ID %s, but has ID %q", name, id, names[name])
		}
	}
}
