//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/released"
	"github.com/heddle-net/heddle/internal/testenv"
	"github.com/heddle-net/heddle/overlay"
)

// release is a released commit and the highest feature level that it supports.
type release struct {
	commit string
	level  int
}

// releases are the versions from which a rolling upgrade must work.
var releases = []release{{format1, 5}, {released.Commit, released.Level}}

// build compiles heddle at a commit and returns the path of the binary.
func build(t *testing.T, commit string) string {
	t.Helper()
	dir := t.TempDir()
	run := func(where, line string, args ...string) {
		t.Helper()
		c := exec.CommandContext(t.Context(), "sh", append([]string{"-c", line, "sh"}, args...)...)
		c.Dir = where
		if out, err := c.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", line, err, out)
		}
	}
	if exec.Command("git", "cat-file", "-e", commit+"^{commit}").Run() != nil {
		t.Skipf("requires commit %s; run `git fetch --unshallow`", commit)
	}
	src, file := filepath.Join(dir, "src"), filepath.Join(dir, "bin", "heddle")
	run("..", `mkdir "$2" && git archive "$1" | tar -x -C "$2"`, commit, src)
	run(src, `CGO_ENABLED=0 go build -trimpath -tags hashicorpmetrics -ldflags "-s -w -X main.version=$1" -o "$2" ./cmd/heddle`, commit[:7], file)
	return file
}

// upgrading is a cluster whose hosts are upgraded to this build one at a time, while they all
// create networks and attach workloads.
type upgrading struct {
	world
	from    release
	program string
	busy    map[*lab.Host]*sync.Mutex // held while the host's daemon is stopped
	done    map[*lab.Host]int         // completed rounds of churn
	end     func()
	stage   int
}

// During a rolling upgrade (workers, then followers, then the leader) everything that worked
// before keeps working, and afterwards the new features work.
func TestMixedVersions(t *testing.T) {
	t.Parallel()
	needRoot(t)
	for _, from := range releases {
		t.Run(from.commit[:7], func(t *testing.T) {
			t.Parallel()
			rollingUpgrade(t, from)
		})
	}
}

func rollingUpgrade(t *testing.T, from release) {
	dir, err := cluster.Bin()
	if err != nil {
		t.Fatal(err)
	}
	old := build(t, from.commit)
	w := &upgrading{
		world:   start(t, cluster.Config{Managers: 3, Workers: 1, Spare: 2, Lab: lab.Config{Bin: filepath.Dir(old)}}),
		from:    from,
		program: filepath.Join(dir, "heddle"), busy: map[*lab.Host]*sync.Mutex{}, done: map[*lab.Host]int{},
	}
	worker, late, last := w.Host(4), w.Host(5), w.Host(6)
	w.ok(w.Host(1), "network", "create", "blue")
	for _, h := range w.Hosts()[:4] {
		w.ok(h, "attach", "w-"+h.Name(), "--network", "blue")
	}
	quiet := w.stream(worker, "w-n4", w.endpoint(w.Host(1), "w-n1").IPv4.Addr())
	w.churn(w.Hosts()[:4])

	w.upgrade(worker)
	w.checkConnectivity("new worker, old managers", w.Hosts()[:4])
	w.upgrade(late)
	w.ok(late, "join", w.Host(1).Addr().String(), "--token", w.ok(w.Host(1), "token", "create", "worker", "-q"))
	w.ok(late, "attach", "w-n5", "--network", "blue", "--alias", strings.Repeat("long.", 20)+"example") // old versions cannot read an alias this long
	w.checkConnectivity("new node joined through old managers", w.Hosts()[:5])

	leader, followers := w.split()
	w.upgrade(followers[0])
	w.checkConnectivity("one new manager of three", w.Hosts()[:5])
	w.checkLevelBlockedBy(late, leader.Name(), followers[1].Name())
	w.upgrade(followers[1])
	w.checkConnectivity("two new managers, old leader", w.Hosts()[:5])
	w.checkLevelBlockedBy(followers[0], leader.Name())
	w.restart(leader) // without upgrading it
	if now, _ := w.split(); now == leader {
		t.Error("the old manager is the leader again")
	}
	w.checkConnectivity("one old manager, new leader", w.Hosts()[:5])
	w.checkLevelBlockedBy(followers[1], leader.Name())

	w.upgrade(leader)
	w.soon(testenv.Timeout, "the feature level rises automatically", func(ctx context.Context) error {
		_, err := w.Do(ctx, worker, "network", "create", "sealed", "--encrypted")
		return err
	})
	for _, h := range w.Hosts()[:5] {
		w.soon(testenv.Timeout, h.Name()+" reports no problems", func(ctx context.Context) error {
			var s cluster.Status
			if err := w.JSON(ctx, h, &s, "status", "--format", "json"); err != nil || len(s.Problems) == 0 {
				return err
			}
			return errors.New(strings.Join(s.Problems, "; "))
		})
	}
	w.checkConnectivity("all nodes upgraded", w.Hosts()[:5])
	w.soon(testenv.Timeout, "the CA is rotated before an old worker joins", func(ctx context.Context) error {
		_, err := w.Do(ctx, w.Host(1), "ca", "rotate")
		return err
	})

	via := w.Host(1).Addr().String()
	behind := []string{fmt.Sprintf("n6 .*supports level %d", from.level), "upgrade heddle on (it|n6)"}
	if from.level < overlay.Level {
		w.refused(last, 1, behind, "join", via, "--token", w.ok(w.Host(1), "token", "create", "manager", "-q"))
	}
	w.ok(last, "join", via, "--token", w.ok(w.Host(1), "token", "create", "worker", "-q"))
	w.ok(last, "attach", "w-n6", "--network", "blue")
	w.checkConnectivity("old worker, new managers", w.Hosts())
	w.soon(testenv.Timeout, "the managers know n6's version", func(ctx context.Context) error {
		version, err := w.Do(ctx, worker, "node", "ls", "--filter", "name=n6", "--format", "{{.Version}}")
		if err == nil && version != from.commit[:7] {
			err = fmt.Errorf("n6 runs %q", version)
		}
		return err
	})
	if from.level < overlay.Level {
		w.refused(w.Host(1), 1, behind, "node", "promote", "n6")
	}
	if from.level < overlay.KeysLevel {
		w.refused(w.Host(1), 1, behind, "ca", "rotate")
	}
	w.upgrade(last)
	w.checkConnectivity("last worker upgraded", w.Hosts())
	w.end()
	quiet()
}

// churn repeatedly creates networks and attaches workloads on each host.
func (w *upgrading) churn(hosts []*lab.Host) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var all sync.WaitGroup
	var mu sync.Mutex
	for _, h := range hosts {
		busy := &sync.Mutex{}
		w.busy[h] = busy
		all.Go(func() {
			tick := time.NewTicker(4 * time.Second) // a round is the most expensive part of the test
			defer tick.Stop()
			for i := 0; ctx.Err() == nil; i++ {
				busy.Lock()
				err := w.round(h, fmt.Sprintf("%s-%d", h.Name(), i))
				busy.Unlock()
				if err != nil {
					if w.t.Context().Err() == nil {
						w.t.Errorf("round %d: %v", i, err)
					}
					return
				}
				mu.Lock()
				w.done[h]++
				mu.Unlock()
				<-tick.C
			}
		})
	}
	w.end = sync.OnceFunc(func() {
		cancel()
		all.Wait()
		w.t.Logf("rounds of churn: %v", slices.Sorted(maps.Values(w.done)))
	})
	w.t.Cleanup(w.end)
}

// round creates a network, attaches and detaches one workload there and one in the shared network,
// and removes the network.
func (w *upgrading) round(h *lab.Host, name string) error {
	ctx := w.t.Context()
	for _, args := range [][]string{
		{"network", "create", name}, {"attach", name, "--network", name}, {"attach", name + "b", "--network", "blue"}, {"detach", name}, {"detach", name + "b"},
	} {
		if _, err := w.Do(ctx, h, args...); err != nil {
			return err
		}
	}
	return eventually(ctx, testenv.Timeout, func(ctx context.Context) error { // the managers may not know yet that it is empty
		_, err := w.Do(ctx, h, "network", "rm", name)
		return err
	})
}

// restart stops a host's daemon, calls the before functions, and starts it again.
func (w *upgrading) restart(h *lab.Host, before ...func()) {
	w.t.Helper()
	if busy := w.busy[h]; busy != nil {
		busy.Lock()
		defer busy.Unlock()
	}
	if err := h.StopDaemon(); err != nil {
		w.t.Fatal(err)
	}
	for _, f := range before {
		f()
	}
	if err := h.StartDaemon(); err != nil {
		w.t.Fatal(err)
	}
}

func (w *upgrading) upgrade(h *lab.Host) {
	w.t.Helper()
	w.restart(h, func() { h.Install(w.program) })
}

// split returns the leader and the followers.
func (w *upgrading) split() (leader *lab.Host, followers []*lab.Host) {
	w.t.Helper()
	w.soon(testenv.Timeout, "a leader", func(ctx context.Context) (err error) {
		leader, err = w.Leader(ctx, w.Host(4))
		return err
	})
	return leader, slices.DeleteFunc(slices.Clone(w.Managers()), func(h *lab.Host) bool { return h == leader })
}

// checkConnectivity attaches a new workload on each host and checks that it can exchange pings with
// the original workloads on all hosts. The workload stays attached, because peers that cached its
// address are not notified if the address is reused some time later.
func (w *upgrading) checkConnectivity(stage string, hosts []*lab.Host) {
	w.t.Helper()
	begin := time.Now()
	w.stage++
	original := map[*lab.Host]cluster.Endpoint{}
	var all []netip.Addr
	for _, h := range hosts {
		original[h] = w.endpoint(h, "w-"+h.Name())
		all = append(all, original[h].IPv4.Addr())
	}
	for _, h := range hosts {
		name := fmt.Sprintf("s%d-%s", w.stage, h.Name())
		w.ok(h, "attach", name, "--network", "blue")
		e := w.endpoint(h, name)
		w.soon(testenv.Timeout, stage, func(context.Context) error { // a node that was too busy to acknowledge the attach catches up later
			err := w.ping(h, e.Name, all...)
			for _, other := range hosts {
				err = errors.Join(err, w.ping(other, original[other].Name, e.IPv4.Addr()))
			}
			return err
		})
	}
	var rows []cluster.Node
	w.decode(hosts[0], &rows, "node", "ls", "--format", "json")
	var who []string
	for _, r := range rows {
		who = append(who, r.Name+" "+r.Version+" "+r.ManagerStatus)
	}
	w.t.Logf("%s: %s (%s)", stage, strings.Join(who, ", "), time.Since(begin).Round(time.Millisecond))
}

// checkLevelBlockedBy fails the test unless a host's status reports that these managers hold back
// the new feature level.
func (w *upgrading) checkLevelBlockedBy(h *lab.Host, managers ...string) {
	w.t.Helper()
	if w.from.level == overlay.Level {
		return
	}
	words := []string{"upgrade heddle there"}
	for _, name := range managers {
		words = append(words, fmt.Sprintf(`%s \(heddle %s, supports level %d\)`, name, w.from.commit[:7], w.from.level))
	}
	var s cluster.Status
	w.decode(h, &s, "status", "--format", "json")
	for _, word := range append(words, fmt.Sprint("feature level ", overlay.Level)) {
		if output := strings.Join(s.Problems, "\n"); !regexp.MustCompile(word).MatchString(output) {
			w.t.Errorf("the status of %s does not match %q: %s", h.Name(), word, output)
		}
	}
}
