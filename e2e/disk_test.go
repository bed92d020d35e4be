//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// useSmallDisk restarts a host's daemon with its state on a 16 MiB file system. fill fills the file
// system, and free frees the space again.
func (env testEnv) useSmallDisk(h *lab.Host) (fill, free func()) {
	env.t.Helper()
	if err := h.StopDaemon(); err != nil {
		env.t.Fatal(err)
	}
	env.sh(h, "mount -t tmpfs -o size=16m tmpfs /var/lib/heddle")
	if err := h.StartDaemon(); err != nil {
		env.t.Fatal(err)
	}
	fill = func() { env.sh(h, "head -c 64M /dev/zero > /var/lib/heddle/filler 2>/dev/null || true") }
	return fill, func() { env.sh(h, "rm /var/lib/heddle/filler") }
}

// A worker with a full disk rejects changes that it cannot persist, without leaving partial state.
// Existing traffic and the API keep working, and it recovers automatically when space is freed.
func TestWorkerDiskFull(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1, Workers: 2})
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	fill, free := env.useSmallDisk(b)
	env.heddle(m, "init", "--advertise-addr", m.Addr().String())
	token := env.heddle(m, "token", "create", "worker", "-q")
	for _, h := range []*lab.Host{a, b} {
		env.heddle(h, "join", m.Addr().String(), "--token", token)
	}
	env.heddle(m, "network", "create", "net", "--ipv6")
	env.attach(a, "a", "net")
	e := env.attach(b, "b", "net")
	done := env.startPing(a, "a", e.IPv4.Addr())
	fill()
	var err error
	name := ""
	for i := 0; err == nil && i < 50; i++ { // the database's free pages have room for a few more
		name = fmt.Sprint("w", i)
		_, err = env.Do(t.Context(), b, "attach", name, "--network", "net")
	}
	env.checkFailure(err, 1, []string{"no space left", "/var/lib/heddle/node.db", "free some disk space"})
	if row := env.endpoint(b, name); row.Name != "" {
		t.Errorf("the failed attach of %s left an endpoint: %+v", name, row)
	}
	if out, _ := b.Output(t.Context(), "ls", "/run/netns"); strings.Contains(out, name+"\n") {
		t.Errorf("the failed attach of %s left its namespace: %s", name, out)
	}
	env.checkReachable(a, "a", e)
	env.heddle(b, "status")
	env.heddle(b, "network", "ls")
	if err := errors.Join(b.StopDaemon(), b.StartDaemon()); err != nil { // the daemon must also start on a full disk
		t.Fatal(err)
	}
	if err := env.SetMTU(b, 1400); err != nil {
		t.Fatal(err)
	}
	env.waitFor(testenv.Timeout, "peers learn the MTU change that could not be persisted", func(ctx context.Context) error {
		out, err := a.Output(ctx, inNetns("a", []string{"cat", "/sys/class/net/eth0/mtu"})...)
		if err == nil && strings.TrimSpace(out) != "1350" {
			err = fmt.Errorf("the MTU is %s, want 1350", strings.TrimSpace(out))
		}
		return err
	})
	free()
	env.checkReachable(a, "a", env.attach(b, name, "net"))
	done()
}

// A manager with a full disk stops its Raft node and reports it. The other managers take over, and
// its workloads keep running. It resumes automatically when space is freed.
func TestManagerDiskFull(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 3})
	m := env.Host(1)
	fill, free := env.useSmallDisk(m)
	env.heddle(m, "init", "--advertise-addr", m.Addr().String())
	for _, h := range env.Managers()[1:] {
		env.heddle(h, "join", m.Addr().String(), "--token", env.heddle(m, "token", "create", "manager", "-q"))
	}
	for _, h := range env.Managers() {
		env.awaitRole(m, h.Name(), "manager")
	}
	env.heddle(m, "network", "create", "net")
	e := env.attach(m, "on-it", "net")
	env.attach(env.Host(2), "peer", "net")
	done := env.startPing(env.Host(2), "peer", e.IPv4.Addr())
	fill()
	created := map[string]bool{}
	env.waitFor(20*time.Second, "the manager stops", func(ctx context.Context) error {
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
	if out := env.heddle(m, "status"); !strings.Contains(out, "no space left") {
		t.Errorf("status does not report the full disk: %s", out)
	}
	env.waitFor(testenv.Timeout, "a write through the stopped manager's node", func(ctx context.Context) error {
		_, err := env.Do(ctx, m, "network", "create", "after")
		return err
	})
	created["after"] = true
	done()
	free()
	env.waitFor(testenv.Timeout, "the manager resumes and has all acknowledged networks", func(ctx context.Context) error {
		out, err := env.Do(ctx, m, "network", "ls", "--stale", "--format", "{{.Name}}")
		for name := range created {
			if err == nil && !strings.Contains(out+"\n", name+"\n") {
				err = fmt.Errorf("%s is not in %q", name, out)
			}
		}
		return err
	})
	env.awaitRole(env.Host(2), m.Name(), "manager")
	env.awaitManagerRunning(m)
}

// awaitManagerRunning waits until a host's status no longer reports that its manager is stopped.
func (env testEnv) awaitManagerRunning(m *lab.Host) {
	env.t.Helper()
	env.waitFor(testenv.Timeout, m.Name()+" runs its manager again", func(ctx context.Context) error {
		out, err := env.Do(ctx, m, "status")
		if err == nil && strings.Contains(out, "the manager on this node is not running") {
			err = errors.New(out)
		}
		return err
	})
}

// A single manager resumes automatically when disk space is freed.
func TestSingleManagerDiskFull(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1})
	m := env.Host(1)
	fill, free := env.useSmallDisk(m)
	env.heddle(m, "init", "--advertise-addr", m.Addr().String())
	fill()
	created := 0
	env.waitFor(20*time.Second, "the manager stops", func(ctx context.Context) error {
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
	env.waitFor(testenv.Timeout, "a write after space was freed", func(ctx context.Context) error {
		_, err := env.Do(ctx, m, "network", "create", "after")
		return err
	})
	names := env.heddle(m, "network", "ls", "--format", "{{.Name}}") + "\n"
	for i := range created {
		if !strings.Contains(names, fmt.Sprintf("n%d\n", i)) {
			t.Errorf("network n%d was acknowledged but is missing", i)
		}
	}

	// After its Raft log is truncated, the manager is restored in place from a backup. It recovers
	// the changes since the backup from its cached cluster state.
	env.heddle(m, "backup", "/run/cluster", "--plain")
	env.heddle(m, "network", "create", "late")
	e := env.attach(m, "a", "late")
	if err := m.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	env.sh(m, "truncate -s 5000 /var/lib/heddle/raft/raft.db")
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	if out := env.heddle(m, "status"); !strings.Contains(out, "heddle restore FILE") {
		t.Errorf("status does not suggest a restore: %s", out)
	}
	env.heddle(m, "restore", "/run/cluster", "--yes")
	if other := env.attach(m, "b", "late"); other.IPv4 == e.IPv4 {
		t.Errorf("%s was allocated twice", e.IPv4)
	}
	env.checkReachable(m, "b", e)
	env.sh(m, "rm /run/cluster")
}

// A manager whose state files are all truncated keeps its workloads running, reports the corruption
// and gets the Raft log from the other managers. It also keeps reconciling on a read-only disk.
func TestTruncatedStateFiles(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 3})
	m, peer := env.Host(1), env.Host(2)
	env.useSmallDisk(m)
	env.heddle(m, "init", "--advertise-addr", m.Addr().String())
	for _, h := range env.Managers()[1:] {
		env.heddle(h, "join", m.Addr().String(), "--token", env.heddle(m, "token", "create", "manager", "-q"))
	}
	env.heddle(m, "network", "create", "net")
	e, p := env.attach(m, "on-it", "net"), env.attach(peer, "peer", "net")
	done := env.startPing(peer, "peer", e.IPv4.Addr())
	if err := m.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	env.sh(m, `cd /var/lib/heddle && for f in node.db identity.json raft/raft.db; do
		truncate -s $(($(stat -c %s $f) / 2)) $f; done`)
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.checkReachable(m, "on-it", p)
	env.awaitManagerRunning(m)
	env.awaitRole(peer, m.Name(), "manager")
	out := env.heddle(m, "status")
	for _, file := range []string{"node.db", "identity.json", "raft"} {
		if !strings.Contains(out, file+" was corrupt") {
			t.Errorf("status does not name %s: %s", file, out)
		}
	}

	if err := m.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	env.sh(m, "mount -o remount,ro /var/lib/heddle")
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.checkReachable(m, "on-it", env.attach(peer, "young", "net")) // an endpoint that it has not seen before
	done()
	env.sh(m, "mount -o remount,rw /var/lib/heddle")
	env.awaitManagerRunning(m)
}
