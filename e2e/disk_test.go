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

// smallDisk restarts a host's daemon with its state on a 16 MiB file system. full fills the file
// system, and free frees the space again.
func (w world) smallDisk(h *lab.Host) (full, free func()) {
	w.t.Helper()
	if err := h.StopDaemon(); err != nil {
		w.t.Fatal(err)
	}
	w.sh(h, "mount -t tmpfs -o size=16m tmpfs /var/lib/heddle")
	if err := h.StartDaemon(); err != nil {
		w.t.Fatal(err)
	}
	full = func() { w.sh(h, "head -c 64M /dev/zero > /var/lib/heddle/filler 2>/dev/null || true") }
	return full, func() { w.sh(h, "rm /var/lib/heddle/filler") }
}

// A worker with a full disk rejects changes that it cannot persist, without leaving partial state.
// Existing traffic and the API keep working, and it recovers automatically when space is freed.
func TestAWorkersDiskIsFull(t *testing.T) {
	t.Parallel()
	w := startHosts(t, cluster.Config{Managers: 1, Workers: 2})
	m, a, b := w.Host(1), w.Host(2), w.Host(3)
	full, free := w.smallDisk(b)
	w.ok(m, "init", "--advertise-addr", m.Addr().String())
	token := w.ok(m, "token", "create", "worker", "-q")
	for _, h := range []*lab.Host{a, b} {
		w.ok(h, "join", m.Addr().String(), "--token", token)
	}
	w.ok(m, "network", "create", "net", "--ipv6")
	w.attach(a, "a", "net")
	e := w.attach(b, "b", "net")
	done := w.stream(a, "a", e.IPv4.Addr())
	full()
	var err error
	name := ""
	for i := 0; err == nil && i < 50; i++ { // the database's free pages have room for a few more
		name = fmt.Sprint("w", i)
		_, err = w.Do(t.Context(), b, "attach", name, "--network", "net")
	}
	w.isRefusal(err, 1, []string{"no space left", "/var/lib/heddle/node.db", "free some disk space"})
	if row := w.endpoint(b, name); row.Name != "" {
		t.Errorf("the failed attach of %s left an endpoint: %+v", name, row)
	}
	if out, _ := b.Output(t.Context(), "ls", "/run/netns"); strings.Contains(out, name+"\n") {
		t.Errorf("the failed attach of %s left its namespace: %s", name, out)
	}
	w.reaches(a, "a", e)
	w.ok(b, "status")
	w.ok(b, "network", "ls")
	if err := errors.Join(b.StopDaemon(), b.StartDaemon()); err != nil { // the daemon must also start on a full disk
		t.Fatal(err)
	}
	if err := w.SetMTU(b, 1400); err != nil {
		t.Fatal(err)
	}
	w.soon(testenv.Timeout, "peers learn the MTU change that could not be persisted", func(ctx context.Context) error {
		out, err := a.Output(ctx, in("a", []string{"cat", "/sys/class/net/eth0/mtu"})...)
		if err == nil && strings.TrimSpace(out) != "1350" {
			err = fmt.Errorf("the MTU is %s, want 1350", strings.TrimSpace(out))
		}
		return err
	})
	free()
	w.reaches(a, "a", w.attach(b, name, "net"))
	done()
}

// A manager with a full disk stops its Raft node and reports it. The other managers take over, and
// its workloads keep running. It resumes automatically when space is freed.
func TestAManagersDiskIsFull(t *testing.T) {
	t.Parallel()
	w := startHosts(t, cluster.Config{Managers: 3})
	m := w.Host(1)
	full, free := w.smallDisk(m)
	w.ok(m, "init", "--advertise-addr", m.Addr().String())
	for _, h := range w.Managers()[1:] {
		w.ok(h, "join", m.Addr().String(), "--token", w.ok(m, "token", "create", "manager", "-q"))
	}
	for _, h := range w.Managers() {
		w.role(m, h.Name(), "manager")
	}
	w.ok(m, "network", "create", "net")
	e := w.attach(m, "on-it", "net")
	w.attach(w.Host(2), "peer", "net")
	done := w.stream(w.Host(2), "peer", e.IPv4.Addr())
	full()
	created := map[string]bool{}
	w.soon(20*time.Second, "the manager stops", func(ctx context.Context) error {
		name := fmt.Sprint("n", len(created))
		if _, err := w.Do(ctx, w.Host(2), "network", "create", name); err == nil {
			created[name] = true
		}
		out, err := w.Do(ctx, m, "status")
		if err == nil && !strings.Contains(out, "the manager on this node is not running: ") {
			err = errors.New(out)
		}
		return err
	})
	if out := w.ok(m, "status"); !strings.Contains(out, "no space left") {
		t.Errorf("status does not report the full disk: %s", out)
	}
	w.soon(testenv.Timeout, "a write through the stopped manager's node", func(ctx context.Context) error {
		_, err := w.Do(ctx, m, "network", "create", "after")
		return err
	})
	created["after"] = true
	done()
	free()
	w.soon(testenv.Timeout, "the manager resumes and has all acknowledged networks", func(ctx context.Context) error {
		out, err := w.Do(ctx, m, "network", "ls", "--stale", "--format", "{{.Name}}")
		for name := range created {
			if err == nil && !strings.Contains(out+"\n", name+"\n") {
				err = fmt.Errorf("%s is not in %q", name, out)
			}
		}
		return err
	})
	w.role(w.Host(2), m.Name(), "manager")
	w.awaitManagerRunning(m)
}

// awaitManagerRunning waits until a host's status no longer reports that its manager is stopped.
func (w world) awaitManagerRunning(m *lab.Host) {
	w.t.Helper()
	w.soon(testenv.Timeout, m.Name()+" runs its manager again", func(ctx context.Context) error {
		out, err := w.Do(ctx, m, "status")
		if err == nil && strings.Contains(out, "the manager on this node is not running") {
			err = errors.New(out)
		}
		return err
	})
}

// A single manager resumes automatically when disk space is freed.
func TestTheOnlyManagersDiskIsFull(t *testing.T) {
	t.Parallel()
	w := startHosts(t, cluster.Config{Managers: 1})
	m := w.Host(1)
	full, free := w.smallDisk(m)
	w.ok(m, "init", "--advertise-addr", m.Addr().String())
	full()
	made := 0
	w.soon(20*time.Second, "the manager stops", func(ctx context.Context) error {
		if _, err := w.Do(ctx, m, "network", "create", fmt.Sprint("n", made)); err == nil {
			made++
		}
		out, err := w.Do(ctx, m, "status")
		if err == nil && !strings.Contains(out, "the manager on this node is not running") {
			err = errors.New(out)
		}
		return err
	})
	free()
	w.soon(testenv.Timeout, "a write after space was freed", func(ctx context.Context) error {
		_, err := w.Do(ctx, m, "network", "create", "after")
		return err
	})
	names := w.ok(m, "network", "ls", "--format", "{{.Name}}") + "\n"
	for i := range made {
		if !strings.Contains(names, fmt.Sprintf("n%d\n", i)) {
			t.Errorf("network n%d was acknowledged but is missing", i)
		}
	}

	// After its Raft log is truncated, the manager is restored in place from a backup. It recovers
	// the changes since the backup from its cached cluster state.
	w.ok(m, "backup", "/run/cluster", "--plain")
	w.ok(m, "network", "create", "late")
	e := w.attach(m, "a", "late")
	if err := m.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	w.sh(m, "truncate -s 5000 /var/lib/heddle/raft/raft.db")
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	if out := w.ok(m, "status"); !strings.Contains(out, "heddle restore FILE") {
		t.Errorf("status does not suggest a restore: %s", out)
	}
	w.ok(m, "restore", "/run/cluster", "--yes")
	if other := w.attach(m, "b", "late"); other.IPv4 == e.IPv4 {
		t.Errorf("%s was allocated twice", e.IPv4)
	}
	w.reaches(m, "b", e)
	w.sh(m, "rm /run/cluster")
}

// A manager whose state files are all truncated keeps its workloads running, reports the corruption
// and gets the Raft log from the other managers. It also keeps reconciling on a read-only disk.
func TestTornFiles(t *testing.T) {
	t.Parallel()
	w := startHosts(t, cluster.Config{Managers: 3})
	m, peer := w.Host(1), w.Host(2)
	w.smallDisk(m)
	w.ok(m, "init", "--advertise-addr", m.Addr().String())
	for _, h := range w.Managers()[1:] {
		w.ok(h, "join", m.Addr().String(), "--token", w.ok(m, "token", "create", "manager", "-q"))
	}
	w.ok(m, "network", "create", "net")
	e, p := w.attach(m, "on-it", "net"), w.attach(peer, "peer", "net")
	done := w.stream(peer, "peer", e.IPv4.Addr())
	if err := m.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	w.sh(m, `cd /var/lib/heddle && for f in node.db identity.json raft/raft.db; do
		truncate -s $(($(stat -c %s $f) / 2)) $f; done`)
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	w.reaches(m, "on-it", p)
	w.awaitManagerRunning(m)
	w.role(peer, m.Name(), "manager")
	out := w.ok(m, "status")
	for _, file := range []string{"node.db", "identity.json", "raft"} {
		if !strings.Contains(out, file+" was corrupt") {
			t.Errorf("status does not name %s: %s", file, out)
		}
	}

	if err := m.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	w.sh(m, "mount -o remount,ro /var/lib/heddle")
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	w.reaches(m, "on-it", w.attach(peer, "young", "net")) // an endpoint that it has not seen before
	done()
	w.sh(m, "mount -o remount,rw /var/lib/heddle")
	w.awaitManagerRunning(m)
}
