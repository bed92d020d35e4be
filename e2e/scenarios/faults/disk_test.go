//go:build linux

package faults

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// useSmallDisk restarts a host's daemon with its state on a 16 MiB file system. fill fills the file
// system, and free frees the space again.
func useSmallDisk(env harness.Env, h *lab.Host) (fill, free func()) {
	env.T.Helper()
	if err := h.StopDaemon(); err != nil {
		env.T.Fatal(err)
	}
	env.Sh(h, "mount -t tmpfs -o size=16m tmpfs /var/lib/heddle")
	if err := h.StartDaemon(); err != nil {
		env.T.Fatal(err)
	}
	fill = func() { env.Sh(h, "head -c 64M /dev/zero > /var/lib/heddle/filler 2>/dev/null || true") }
	return fill, func() { env.Sh(h, "rm /var/lib/heddle/filler") }
}

// A worker with a full disk rejects changes that it cannot persist, without leaving partial state.
// Existing traffic and the API keep working, and it recovers automatically when space is freed.
func TestWorkerDiskFull(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 2})
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	fill, free := useSmallDisk(env, b)
	env.Heddle(m, "init", "--advertise-addr", m.Addr().String())
	token := env.Heddle(m, "token", "create", "worker", "-q")
	for _, h := range []*lab.Host{a, b} {
		env.Heddle(h, "join", m.Addr().String(), "--token", token)
	}
	env.Heddle(m, "network", "create", "net", "--ipv6")
	env.Attach(a, "a", "net")
	e := env.Attach(b, "b", "net")
	done := env.StartPing(a, "a", e.IPv4.Addr())
	fill()
	var err error
	name := ""
	for i := 0; err == nil && i < 50; i++ { // the database's free pages have room for a few more
		name = fmt.Sprint("w", i)
		_, err = env.Do(t.Context(), b, "attach", name, "--network", "net")
	}
	env.CheckFailure(err, 1, []string{"no space left", "/var/lib/heddle/node.db", "free some disk space"})
	if row := env.Endpoint(b, name); row.Name != "" {
		t.Errorf("the failed attach of %s left an endpoint: %+v", name, row)
	}
	if out, _ := b.Output(t.Context(), "ls", "/run/netns"); strings.Contains(out, name+"\n") {
		t.Errorf("the failed attach of %s left its namespace: %s", name, out)
	}
	env.CheckReachable(a, "a", e)
	env.Heddle(b, "status")
	env.Heddle(b, "network", "ls")
	if err := errors.Join(b.StopDaemon(), b.StartDaemon()); err != nil { // the daemon must also start on a full disk
		t.Fatal(err)
	}
	if err := env.SetMTU(b, 1400); err != nil {
		t.Fatal(err)
	}
	env.WaitFor(testenv.Timeout, "peers learn the MTU change that could not be persisted", func(ctx context.Context) error {
		out, err := a.Output(ctx, harness.InNetns("a", []string{"cat", "/sys/class/net/eth0/mtu"})...)
		if err == nil && strings.TrimSpace(out) != "1350" {
			err = fmt.Errorf("the MTU is %s, want 1350", strings.TrimSpace(out))
		}
		return err
	})
	free()
	env.CheckReachable(a, "a", env.Attach(b, name, "net"))
	done()
}

// A manager with a full disk stops its Raft node and reports it. The other managers take over, and
// its workloads keep running. It resumes automatically when space is freed.
func TestManagerDiskFull(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 3})
	m := env.Host(1)
	fill, free := useSmallDisk(env, m)
	env.Heddle(m, "init", "--advertise-addr", m.Addr().String())
	for _, h := range env.Managers()[1:] {
		env.Heddle(h, "join", m.Addr().String(), "--token", env.Heddle(m, "token", "create", "manager", "-q"))
	}
	for _, h := range env.Managers() {
		env.AwaitRole(m, h.Name(), "manager")
	}
	env.Heddle(m, "network", "create", "net")
	e := env.Attach(m, "on-it", "net")
	env.Attach(env.Host(2), "peer", "net")
	done := env.StartPing(env.Host(2), "peer", e.IPv4.Addr())
	fill()
	created := map[string]bool{}
	env.WaitFor(20*time.Second, "the manager stops", func(ctx context.Context) error {
		name := fmt.Sprint("n", len(created))
		if _, err := env.Do(ctx, env.Host(2), "network", "create", name); err == nil {
			created[name] = true
		}
		out, err := env.Do(ctx, m, "status")
		if err == nil && !strings.Contains(out, "the manager on this node is not running: ") {
			err = errors.New(out)
		}
		return err
	})
	if out := env.Heddle(m, "status"); !strings.Contains(out, "no space left") {
		t.Errorf("status does not report the full disk: %s", out)
	}
	env.WaitFor(testenv.Timeout, "a write through the stopped manager's node", func(ctx context.Context) error {
		_, err := env.Do(ctx, m, "network", "create", "after")
		return err
	})
	created["after"] = true
	done()
	free()
	env.WaitFor(testenv.Timeout, "the manager resumes and has all acknowledged networks", func(ctx context.Context) error {
		out, err := env.Do(ctx, m, "network", "ls", "--stale", "--format", "{{.Name}}")
		for name := range created {
			if err == nil && !strings.Contains(out+"\n", name+"\n") {
				err = fmt.Errorf("%s is not in %q", name, out)
			}
		}
		return err
	})
	env.AwaitRole(env.Host(2), m.Name(), "manager")
	awaitManagerRunning(env, m)
}

// awaitManagerRunning waits until a host's status no longer reports that its manager is stopped.
func awaitManagerRunning(env harness.Env, m *lab.Host) {
	env.T.Helper()
	env.WaitFor(testenv.Timeout, m.Name()+" runs its manager again", func(ctx context.Context) error {
		out, err := env.Do(ctx, m, "status")
		if err == nil && strings.Contains(out, "the manager on this node is not running") {
			err = errors.New(out)
		}
		return err
	})
}

// A single manager resumes automatically when disk space is freed.
func TestSingleManagerDiskFull(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1})
	m := env.Host(1)
	fill, free := useSmallDisk(env, m)
	env.Heddle(m, "init", "--advertise-addr", m.Addr().String())
	fill()
	created := 0
	env.WaitFor(20*time.Second, "the manager stops", func(ctx context.Context) error {
		if _, err := env.Do(ctx, m, "network", "create", fmt.Sprint("n", created)); err == nil {
			created++
		}
		out, err := env.Do(ctx, m, "status")
		if err == nil && !strings.Contains(out, "the manager on this node is not running") {
			err = errors.New(out)
		}
		return err
	})
	free()
	env.WaitFor(testenv.Timeout, "a write after space was freed", func(ctx context.Context) error {
		_, err := env.Do(ctx, m, "network", "create", "after")
		return err
	})
	names := env.Heddle(m, "network", "ls", "--format", "{{.Name}}") + "\n"
	for i := range created {
		if !strings.Contains(names, fmt.Sprintf("n%d\n", i)) {
			t.Errorf("network n%d was acknowledged but is missing", i)
		}
	}

	// After its Raft log is truncated, the manager is restored in place from a backup. It recovers
	// the changes since the backup from its cached cluster state.
	env.Heddle(m, "backup", "/run/cluster", "--plain")
	env.Heddle(m, "network", "create", "late")
	e := env.Attach(m, "a", "late")
	if err := m.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	env.Sh(m, "truncate -s 5000 /var/lib/heddle/raft/raft.db")
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	if out := env.Heddle(m, "status"); !strings.Contains(out, "heddle restore FILE") {
		t.Errorf("status does not suggest a restore: %s", out)
	}
	env.Heddle(m, "restore", "/run/cluster", "--yes")
	if other := env.Attach(m, "b", "late"); other.IPv4 == e.IPv4 {
		t.Errorf("%s was allocated twice", e.IPv4)
	}
	env.CheckReachable(m, "b", e)
	env.Sh(m, "rm /run/cluster")
}

// A manager whose state files are all truncated keeps its workloads running, reports the corruption
// and gets the Raft log from the other managers. It also keeps reconciling on a read-only disk.
func TestTruncatedStateFiles(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 3})
	m, peer := env.Host(1), env.Host(2)
	useSmallDisk(env, m)
	env.Heddle(m, "init", "--advertise-addr", m.Addr().String())
	for _, h := range env.Managers()[1:] {
		env.Heddle(h, "join", m.Addr().String(), "--token", env.Heddle(m, "token", "create", "manager", "-q"))
	}
	env.Heddle(m, "network", "create", "net")
	e, p := env.Attach(m, "on-it", "net"), env.Attach(peer, "peer", "net")
	done := env.StartPing(peer, "peer", e.IPv4.Addr())
	if err := m.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	env.Sh(m, `cd /var/lib/heddle && for f in node.db identity.json raft/raft.db; do
		truncate -s $(($(stat -c %s $f) / 2)) $f; done`)
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.CheckReachable(m, "on-it", p)
	awaitManagerRunning(env, m)
	env.AwaitRole(peer, m.Name(), "manager")
	out := env.Heddle(m, "status")
	for _, file := range []string{"node.db", "identity.json", "raft"} {
		if !strings.Contains(out, file+" was corrupt") {
			t.Errorf("status does not name %s: %s", file, out)
		}
	}

	if err := m.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	env.Sh(m, "mount -o remount,ro /var/lib/heddle")
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.CheckReachable(m, "on-it", env.Attach(peer, "young", "net")) // an endpoint that it has not seen before
	done()
	env.Sh(m, "mount -o remount,rw /var/lib/heddle")
	awaitManagerRunning(env, m)
}
