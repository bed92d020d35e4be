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

// way leads a cluster to steps, one after the other, in the cluster as the ways before have left it.
type way struct {
	steps string        // their names, or the word that these begin with
	begin func(w *walk) // once, or nil
	to    func(w *walk) // each time; it returns when that is over, though a daemon has ended amid it
	apart bool          // each manager goes by itself, all at the same time
}

var ways = []way{
	{steps: "write", to: (*walk).create},
	{steps: "snapshot", to: (*walk).createMany},
	{steps: "start", to: func(w *walk) { w.again(w.Host(1)) }},
	{steps: "promote", to: (*walk).promote},
	{steps: "forward", begin: (*walk).three, to: (*walk).forward},
	{steps: "rotate", to: (*walk).rotate},
	{steps: "return", to: (*walk).forget},
	{steps: "recover snapshot/written snapshot/kept", begin: (*walk).part, to: (*walk).recover, apart: true},
	{steps: "restore", begin: (*walk).backUp, to: (*walk).restore},
}

// walk is a cluster on its way through all failpoints: a manager, two hosts that become managers,
// and a worker.
type walk struct {
	world
	hosts []*lab.Host       // where a daemon may end
	made  map[string]string // IDs of the networks that were acknowledged, by name
	saved map[string]string // those in a backup
	armed string            // the file of the step at which a daemon ends
	over  atomic.Bool       // one has
}

const failpoints = "/run/failpoints" // on each host

// A daemon ends at every step that the source names, and starts again: nothing that was acknowledged
// is missing, nothing is given twice, and the cluster takes the next write.
func TestEveryFailpoint(t *testing.T) {
	t.Parallel()
	needRoot(t)
	steps := named(t)
	c, err := cluster.NewHosts(t.Context(), t.Name(), cluster.Config{Managers: 1, Workers: 3, Lab: lab.Config{Bin: withFailpoints(t)}})
	if err != nil {
		t.Fatal(err)
	}
	w := &walk{world: world{c, t, newJudges()}, hosts: c.Hosts(), made: map[string]string{}}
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
	for _, way := range ways {
		if way.begin != nil {
			way.begin(w)
		}
		w.follow(way, slices.DeleteFunc(slices.Clone(steps), func(name string) bool { return !way.has(name) }))
		if t.Failed() {
			return
		}
	}
	for _, name := range steps {
		if !slices.ContainsFunc(ways, func(way way) bool { return way.has(name) }) {
			t.Errorf("nothing leads to %s: add a way", name)
		}
	}
}

func (way way) has(name string) bool {
	word, _, _ := strings.Cut(name, "/")
	all := strings.Fields(way.steps)
	return slices.Contains(all, name) || slices.Contains(all, word)
}

// follow has a daemon end at each of the steps to which a way leads.
func (w *walk) follow(way way, names []string) {
	for len(names) > 0 && !w.t.Failed() {
		if !way.apart {
			w.end(names[0], way)
			names = names[1:]
			continue
		}
		var all sync.WaitGroup
		for i, name := range names[:min(3, len(names))] {
			alone := &walk{world: w.world, hosts: w.Hosts()[i : i+1], made: maps.Clone(w.made)}
			all.Go(func() { alone.end(name, way) })
		}
		all.Wait()
		names = names[min(3, len(names)):]
	}
}

// named are the failpoints in the source.
func named(t *testing.T) (all []string) {
	t.Helper()
	call, good := regexp.MustCompile(`failpoint\.At\((.*?)\)`), regexp.MustCompile(`^"[a-z]+/[a-z-]+"$`)
	err := filepath.WalkDir("..", func(path string, _ os.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		src, err := os.ReadFile(path)
		for _, found := range call.FindAllSubmatch(src, -1) {
			if !good.Match(found[1]) {
				t.Fatalf("%s: the name of a failpoint is \"word/step\", not %s", path, found[1])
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

// withFailpoints builds a heddle that has them, and returns its directory.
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

// end has a daemon end at a step, whichever comes there first, and starts it again.
func (w *walk) end(name string, way way) {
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
	go func() { defer close(over); way.to(w) }()
	w.soon(testenv.Timeout, "the step "+name, func(context.Context) error {
		for _, h := range w.hosts {
			if w.reached(h) {
				w.over.Store(true)
				return nil
			}
		}
		return errors.New("nothing comes there")
	})
	for _, h := range w.hosts {
		if os.Remove(filepath.Join(h.Path(failpoints), file)); w.reached(h) {
			w.restart(h)
		}
	}
	<-over
	w.intact()
	w.t.Logf("%s: %v", name, time.Since(begun).Round(time.Millisecond))
}

// passed says whether a daemon has ended at the step.
func (w *walk) passed() bool { return slices.ContainsFunc(w.hosts, w.reached) || w.over.Load() }

func (w *walk) reached(h *lab.Host) bool {
	_, err := os.Stat(filepath.Join(h.Path(failpoints), w.armed+".reached"))
	return err == nil
}

// restart starts a daemon that has ended, or ends.
func (w *walk) restart(h *lab.Host) {
	w.t.Helper()
	if p := h.Daemon(); p != nil {
		<-p.Done()
	}
	if err := errors.Join(os.Remove(filepath.Join(h.Path(failpoints), w.armed+".reached")), h.StartDaemon()); err != nil {
		w.t.Error(err)
	}
}

// failWrite has a write to the managers' log fail, after which the kernel may show what is not on the
// disk: the manager goes on with a new file.
func (w *walk) failWrite() {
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
		w.t.Error("after a write that failed the manager goes on with the same file")
	}
}

// create has the worker make a network, which must be answered: daemons that end begin again.
func (w *walk) create() { w.createBy(w.Host(4)) }

// createMany goes on until there are so many that a snapshot is taken.
func (w *walk) createMany() {
	for i := 0; i < 30 && !w.passed(); i++ {
		w.create()
	}
}

func (w *walk) createBy(h *lab.Host) {
	w.t.Helper()
	name := fmt.Sprint("n", len(w.made))
	b, err := cluster.Daemon(h).Call(w.t.Context(), "POST", "/v1/networks", map[string]any{"name": name, "driver": "overlay", "ipv4": true})
	var row cluster.Network
	if err == nil {
		err = json.Unmarshal(b, &row)
	}
	if err != nil {
		w.t.Errorf("%s makes network %s: %v", h.Name(), name, err)
		return
	}
	w.made[name] = row.ID
}

// intact makes a network on each host, and looks whether all are there, each once.
func (w *walk) intact() {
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

// again ends a daemon, and starts it.
func (w *walk) again(h *lab.Host) {
	if err := h.KillDaemon(); err != nil {
		w.t.Error(err)
	}
	_ = h.StartDaemon() // which may end amid that
}

// promote makes a worker of the second host, then a manager again.
func (w *walk) promote() {
	for _, to := range []struct{ do, role string }{{"demote", "worker"}, {"promote", "manager"}} {
		w.soon(testenv.Timeout, to.do, func(ctx context.Context) error {
			if _, err := w.Do(ctx, w.Host(1), "node", to.do, "n2"); err != nil {
				return err
			}
			var s cluster.Status
			err := cluster.Daemon(w.Host(2)).Get(ctx, "/v1/status", &s)
			if err == nil && s.Role != to.role {
				err = errors.New("it has not heard of that")
			}
			return err
		})
	}
	w.votes("n2")
}

// votes waits until a manager has its vote.
func (w *walk) votes(name string) {
	w.soon(testenv.Timeout, name+" votes", func(ctx context.Context) error {
		var rows []cluster.Node
		err := w.JSON(ctx, w.Host(1), &rows, "node", "inspect", name)
		if err == nil && rows[0].ManagerStatus != "Leader" && rows[0].ManagerStatus != "Reachable" {
			err = fmt.Errorf("%+v", rows)
		}
		return err
	})
}

// three makes managers of the first three hosts.
func (w *walk) three() {
	w.ok(w.Host(1), "node", "promote", "n3")
	w.votes("n2")
	w.votes("n3")
}

// forward has the worker ask a manager that does not lead: when it starts it asks the first that it
// knows, and where that one leads another takes over.
func (w *walk) forward() {
	for range 3 {
		w.again(w.Host(4))
		w.create()
		if w.passed() {
			return
		}
		leader, err := w.Leader(w.t.Context(), w.Host(4))
		if err != nil {
			w.t.Error(err)
			return
		}
		w.again(leader)
	}
}

// rotate has the managers replace all keys.
func (w *walk) rotate() {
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

// forget has the second host lose the managers' log.
func (w *walk) forget() {
	h := w.Host(2)
	if err := h.KillDaemon(); err != nil {
		w.t.Error(err)
	}
	w.sh(h, "truncate -s 5000 /var/lib/heddle/raft/raft.db")
	_ = h.StartDaemon() // which may end amid that
	w.soon(testenv.Timeout, "the step, and a manager again", func(ctx context.Context) error {
		var st cluster.Status
		err := cluster.Daemon(h).Get(ctx, "/v1/status", &st)
		if said := strings.Join(st.Problems, "\n"); err == nil && (!w.passed() || strings.Contains(said, "should be one")) {
			err = errors.New(said)
		}
		return err
	})
	w.votes("n2")
}

// part ends the worker, has no manager reach another, and takes an image of their disks.
func (w *walk) part() {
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

// recover has a manager, as it was when the others were lost, go on alone.
func (w *walk) recover() {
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
	w.soon(30*time.Second, h.Name()+" goes on alone", func(ctx context.Context) error {
		_, err := w.Do(ctx, h, "recover", "--yes")
		if err != nil && strings.Contains(err.Error(), "have a quorum") { // it went on before it ended
			return nil
		}
		return err
	})
}

// backUp has the last host, which reaches no other, get a backup that the first has made.
func (w *walk) backUp() {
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

// restore has that host, in no cluster any more, make one of the backup.
func (w *walk) restore() {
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
	w.soon(30*time.Second, h.Name()+" makes a cluster of the backup", func(ctx context.Context) error {
		_, err := w.Do(ctx, h, "restore", "/run/cluster", "--yes")
		if err != nil && strings.Contains(err.Error(), "is in cluster") { // it had before it ended
			return nil
		}
		return err
	})
}
