//go:build linux

package e2e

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
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// failpointScenario drives the cluster to a group of failpoints. Each scenario starts from the
// state that the previous one left.
type failpointScenario struct {
	steps    string                // failpoint names, or their prefixes before the slash
	setup    func(w *failpointRun) // optional setup, run once
	trigger  func(w *failpointRun) // run for each failpoint; must complete even if a daemon crashes
	parallel bool                  // the managers run independently and in parallel
}

var failpointScenarios = []failpointScenario{
	{steps: "write", trigger: (*failpointRun).create},
	{steps: "snapshot", trigger: (*failpointRun).createMany},
	{steps: "start", trigger: func(w *failpointRun) { w.killAndStart(w.Host(1)) }},
	{steps: "promote", trigger: (*failpointRun).promote},
	{steps: "forward", setup: (*failpointRun).growToThreeManagers, trigger: (*failpointRun).forward},
	{steps: "rotate", trigger: (*failpointRun).rotate},
	{steps: "return", trigger: (*failpointRun).truncateLog},
	{steps: "recover snapshot/written snapshot/kept", setup: (*failpointRun).isolate, trigger: (*failpointRun).recover, parallel: true},
	{steps: "restore", setup: (*failpointRun).backUp, trigger: (*failpointRun).restore},
}

// failpointRun is the cluster that goes through all failpoints: a manager, two hosts that become
// managers, and a worker.
type failpointRun struct {
	world
	hosts []*lab.Host       // hosts on which a daemon may crash
	made  map[string]string // IDs of the acknowledged networks, by name
	saved map[string]string // the networks in the backup
	armed string            // file name of the armed failpoint
	over  atomic.Bool       // whether a daemon has crashed at it
}

const failpoints = "/run/failpoints" // on each host

// A daemon crashes at every failpoint in the source and restarts. No acknowledged write is lost,
// nothing is allocated twice, and the cluster accepts the next write.
func TestEveryFailpoint(t *testing.T) {
	t.Parallel()
	needRoot(t)
	steps := failpointNames(t)
	c, err := cluster.NewHosts(t.Context(), t.Name(), cluster.Config{Managers: 1, Workers: 3, Lab: lab.Config{Bin: withFailpoints(t)}})
	if err != nil {
		t.Fatal(err)
	}
	w := &failpointRun{world: world{c, t, newJudges()}, hosts: c.Hosts(), made: map[string]string{}}
	t.Cleanup(func() {
		w.logs()
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	if err := c.Form(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.failWrite()
	for _, sc := range failpointScenarios {
		if sc.setup != nil {
			sc.setup(w)
		}
		w.crashAtEach(sc, slices.DeleteFunc(slices.Clone(steps), func(name string) bool { return !sc.has(name) }))
		if t.Failed() {
			return
		}
	}
	for _, name := range steps {
		if !slices.ContainsFunc(failpointScenarios, func(sc failpointScenario) bool { return sc.has(name) }) {
			t.Errorf("no scenario reaches failpoint %s; add one", name)
		}
	}
}

func (sc failpointScenario) has(name string) bool {
	word, _, _ := strings.Cut(name, "/")
	all := strings.Fields(sc.steps)
	return slices.Contains(all, name) || slices.Contains(all, word)
}

// crashAtEach runs a scenario once for each of the named failpoints.
func (w *failpointRun) crashAtEach(sc failpointScenario, names []string) {
	for len(names) > 0 && !w.t.Failed() {
		if !sc.parallel {
			w.crashAt(names[0], sc)
			names = names[1:]
			continue
		}
		var all sync.WaitGroup
		for i, name := range names[:min(3, len(names))] {
			alone := &failpointRun{world: w.world, hosts: w.Hosts()[i : i+1], made: maps.Clone(w.made)}
			all.Go(func() { alone.crashAt(name, sc) })
		}
		all.Wait()
		names = names[min(3, len(names)):]
	}
}

// failpointNames returns the names of all failpoints in the source.
func failpointNames(t *testing.T) (all []string) {
	t.Helper()
	call, good := regexp.MustCompile(`failpoint\.At\((.*?)\)`), regexp.MustCompile(`^"[a-z]+/[a-z-]+"$`)
	err := filepath.WalkDir("..", func(path string, _ os.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		src, err := os.ReadFile(path)
		for _, found := range call.FindAllSubmatch(src, -1) {
			if !good.Match(found[1]) {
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

// withFailpoints builds heddle with failpoints enabled and returns the binary's directory.
func withFailpoints(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	program := filepath.Join(dir, "program")
	c := exec.CommandContext(t.Context(), "go", "build", "-trimpath", "-tags", "failpoint", "-ldflags", "-s -w", "-o", program, "../cmd/heddle")
	c.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := c.CombinedOutput(); err != nil {
		t.Fatalf("build: %v\n%s", err, out)
	}
	script := fmt.Sprintf("#!/bin/sh\nHEDDLE_FAILPOINTS=%s exec %s \"$@\"\n", failpoints, program)
	if err := os.WriteFile(filepath.Join(dir, "heddle"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	return dir
}

// crashAt arms a failpoint, runs the scenario, and restarts the daemons that crashed.
func (w *failpointRun) crashAt(name string, sc failpointScenario) {
	w.t.Helper()
	begun := time.Now()
	file := strings.ReplaceAll(name, "/", "+")
	w.armed = file
	w.over.Store(false)
	for _, h := range w.hosts {
		dir := h.Path(failpoints)
		if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, file), []byte("end"), 0o600)); err != nil {
			w.t.Fatal(err)
		}
	}
	over := make(chan struct{})
	go func() { defer close(over); sc.trigger(w) }()
	w.soon(testenv.Timeout, "failpoint "+name, func(context.Context) error {
		for _, h := range w.hosts {
			if w.reached(h) {
				w.over.Store(true)
				return nil
			}
		}
		return errors.New("no daemon has reached it")
	})
	for _, h := range w.hosts {
		if os.Remove(filepath.Join(h.Path(failpoints), file)); w.reached(h) {
			w.restart(h)
		}
	}
	<-over
	w.checkIntact()
	w.t.Logf("%s: %v", name, time.Since(begun).Round(time.Millisecond))
}

// passed reports whether a daemon has crashed at the armed failpoint.
func (w *failpointRun) passed() bool { return slices.ContainsFunc(w.hosts, w.reached) || w.over.Load() }

func (w *failpointRun) reached(h *lab.Host) bool {
	_, err := os.Stat(filepath.Join(h.Path(failpoints), w.armed+".reached"))
	return err == nil
}

// restart waits for a crashing daemon to exit, and starts it again.
func (w *failpointRun) restart(h *lab.Host) {
	w.t.Helper()
	if p := h.Daemon(); p != nil {
		<-p.Done()
	}
	if err := errors.Join(os.Remove(filepath.Join(h.Path(failpoints), w.armed+".reached")), h.StartDaemon()); err != nil {
		w.t.Error(err)
	}
}

// failWrite makes a write to the Raft log fail. The page cache may then hold data that is not on
// disk, so the manager must switch to a new file.
func (w *failpointRun) failWrite() {
	w.t.Helper()
	h := w.Host(1)
	log := func() os.FileInfo {
		f, err := os.Stat(h.Path("/var/lib/heddle/raft/raft.db"))
		if err != nil {
			w.t.Fatal(err)
		}
		return f
	}
	before := log()
	if err := errors.Join(os.MkdirAll(h.Path(failpoints), 0o700), os.WriteFile(filepath.Join(h.Path(failpoints), "write+stored"), []byte("fail"), 0o600)); err != nil {
		w.t.Fatal(err)
	}
	w.create()
	if err := os.Remove(filepath.Join(h.Path(failpoints), "write+stored.reached")); err != nil {
		w.t.Fatal(err)
	}
	if os.SameFile(before, log()) {
		w.t.Error("the manager kept its log file after a failed write")
	}
}

// create creates a network through the worker. The request must succeed, because crashed daemons
// are restarted.
func (w *failpointRun) create() { w.createBy(w.Host(4)) }

// createMany creates networks until a snapshot reaches the failpoint.
func (w *failpointRun) createMany() {
	for i := 0; i < 30 && !w.passed(); i++ {
		w.create()
	}
}

func (w *failpointRun) createBy(h *lab.Host) {
	w.t.Helper()
	name := fmt.Sprint("n", len(w.made))
	b, err := cluster.Daemon(h).Call(w.t.Context(), "POST", "/v1/networks", map[string]any{"name": name, "driver": "overlay", "ipv4": true})
	var row cluster.Network
	if err == nil {
		err = json.Unmarshal(b, &row)
	}
	if err != nil {
		w.t.Errorf("%s failed to create network %s: %v", h.Name(), name, err)
		return
	}
	w.made[name] = row.ID
}

// checkIntact creates a network on each host, and checks that every acknowledged network exists
// exactly once.
func (w *failpointRun) checkIntact() {
	w.t.Helper()
	for _, h := range w.hosts {
		w.createBy(h)
		var rows []cluster.Network
		if err := cluster.Daemon(h).Get(w.t.Context(), "/v1/networks", &rows); err != nil {
			w.t.Errorf("%s: %v", h.Name(), err)
		}
		w.once(rows, w.made)
	}
}

// killAndStart kills a daemon and starts it again.
func (w *failpointRun) killAndStart(h *lab.Host) {
	if err := h.KillDaemon(); err != nil {
		w.t.Error(err)
	}
	_ = h.StartDaemon() // it may crash during startup
}

// promote demotes the second host and promotes it again.
func (w *failpointRun) promote() {
	for _, to := range []struct{ do, role string }{{"demote", "worker"}, {"promote", "manager"}} {
		w.soon(testenv.Timeout, to.do, func(ctx context.Context) error {
			if _, err := w.Do(ctx, w.Host(1), "node", to.do, "n2"); err != nil {
				return err
			}
			var s cluster.Status
			err := cluster.Daemon(w.Host(2)).Get(ctx, "/v1/status", &s)
			if err == nil && s.Role != to.role {
				err = errors.New("the node has not learned its new role")
			}
			return err
		})
	}
	w.awaitVoter("n2")
}

// awaitVoter waits until a manager is a Raft voter.
func (w *failpointRun) awaitVoter(name string) {
	w.soon(testenv.Timeout, name+" is a voter", func(ctx context.Context) error {
		var rows []cluster.Node
		err := w.JSON(ctx, w.Host(1), &rows, "node", "inspect", name)
		if err == nil && rows[0].ManagerStatus != "Leader" && rows[0].ManagerStatus != "Reachable" {
			err = fmt.Errorf("%+v", rows)
		}
		return err
	})
}

// growToThreeManagers makes the first three hosts managers.
func (w *failpointRun) growToThreeManagers() {
	w.ok(w.Host(1), "node", "promote", "n3")
	w.awaitVoter("n2")
	w.awaitVoter("n3")
}

// forward makes the worker send a request to a follower. A restarted worker connects to the first
// manager that it knows, so the leader is restarted until that manager is a follower.
func (w *failpointRun) forward() {
	for range 3 {
		w.killAndStart(w.Host(4))
		w.create()
		if w.passed() {
			return
		}
		leader, err := w.Leader(w.t.Context(), w.Host(4))
		if err != nil {
			w.t.Error(err)
			return
		}
		w.killAndStart(leader)
	}
}

// rotate rotates the CA and all keys.
func (w *failpointRun) rotate() {
	m, begun := cluster.Daemon(w.Host(1)), false
	w.soon(30*time.Second, "new keys", func(ctx context.Context) error {
		if !begun {
			_, err := m.Call(ctx, "POST", "/v1/cluster/keys", map[string]bool{"ca": true, "keys": true})
			if err != nil {
				return err
			}
			begun = true
		}
		return w.replaced(ctx, w.Host(1))
	})
}

// truncateLog corrupts the second host's Raft log, and waits until the host has rejoined.
func (w *failpointRun) truncateLog() {
	h := w.Host(2)
	if err := h.KillDaemon(); err != nil {
		w.t.Error(err)
	}
	w.sh(h, "truncate -s 5000 /var/lib/heddle/raft/raft.db")
	_ = h.StartDaemon() // it may crash during startup
	w.soon(testenv.Timeout, "the failpoint is passed and the manager runs again", func(ctx context.Context) error {
		var st cluster.Status
		err := cluster.Daemon(h).Get(ctx, "/v1/status", &st)
		if said := strings.Join(st.Problems, "\n"); err == nil && (!w.passed() || strings.Contains(said, "the manager on this node is not running")) {
			err = errors.New(said)
		}
		return err
	})
	w.awaitVoter("n2")
}

// isolate kills all daemons, copies their state and partitions the hosts from each other.
func (w *failpointRun) isolate() {
	for _, h := range w.Hosts() {
		if err := h.KillDaemon(); err != nil {
			w.t.Fatal(err)
		}
		w.sh(h, "cp -a /var/lib/heddle /run/image")
		for _, other := range w.Hosts() {
			if other != h {
				w.sh(h, "ip route add unreachable "+other.Addr().String())
			}
		}
	}
}

// recover resets a manager to the state that isolate copied, and forces a new single-manager
// cluster.
func (w *failpointRun) recover() {
	h := w.hosts[0]
	if h.Daemon() != nil {
		if err := h.KillDaemon(); err != nil {
			w.t.Error(err)
		}
	}
	w.sh(h, "rm -r /var/lib/heddle/* && cp -a /run/image/. /var/lib/heddle")
	if err := h.StartDaemon(); err != nil {
		w.t.Error(err)
	}
	w.soon(30*time.Second, h.Name()+" recovers", func(ctx context.Context) error {
		_, err := w.Do(ctx, h, "recover", "--yes")
		if err != nil && strings.Contains(err.Error(), "have a quorum") { // recovery completed before the crash
			return nil
		}
		return err
	})
}

// backUp copies a backup from the first host to the last, which is isolated.
func (w *failpointRun) backUp() {
	from, to := w.Host(1), w.Host(4)
	w.ok(from, "backup", "/run/cluster", "--plain")
	b, err := os.ReadFile(from.Path("/run/cluster"))
	if err == nil {
		err = os.WriteFile(to.Path("/run/cluster"), b, 0o600)
	}
	if err != nil {
		w.t.Fatal(err)
	}
	var rows []cluster.Network
	w.decode(from, &rows, "network", "ls", "--format", "json")
	w.hosts, w.saved = []*lab.Host{to}, map[string]string{}
	for _, n := range rows {
		w.saved[n.Name] = n.ID
	}
}

// restore wipes the last host's state and restores the backup there.
func (w *failpointRun) restore() {
	h := w.hosts[0]
	if h.Daemon() != nil {
		if err := h.KillDaemon(); err != nil {
			w.t.Error(err)
		}
	}
	w.made = maps.Clone(w.saved)
	w.sh(h, "rm -r /var/lib/heddle/*")
	if err := h.StartDaemon(); err != nil {
		w.t.Error(err)
	}
	w.soon(30*time.Second, h.Name()+" restores the backup", func(ctx context.Context) error {
		_, err := w.Do(ctx, h, "restore", "/run/cluster", "--yes")
		if err != nil && strings.Contains(err.Error(), "is already in cluster") { // the restore completed before the crash
			return nil
		}
		return err
	})
}
