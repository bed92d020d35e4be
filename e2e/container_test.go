//go:build linux

package e2e

import (
	"context"
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A running container can be attached to a network. Until it is removed, it keeps its addresses
// across restarts of the container, the engine and the daemon.
func TestAttachDockerContainer(t *testing.T) {
	t.Parallel()
	w := docked(t, "--live-restore")
	m, a := w.Host(1), w.Host(2)
	w.ok(m, "network", "create", "net", "--ipv6")
	w.attach(m, "far", "net")
	e := w.on[a]
	do := func(args ...string) { t.Helper(); w.docker(a, args...) }
	do("run", "-d", "--name", "job", "--network", "none", dockerd.Busybox, "sleep", "1000")
	do("create", "--name", "idle", dockerd.Busybox, "true")
	w.refused(a, 1, []string{"container none not found on this host"}, "attach", "--container", "none", "--network", "net")
	w.refused(a, 1, []string{"container idle is not running; start it first"}, "attach", "--container", "idle", "--network", "net")

	w.ok(a, "attach", "--container", "job", "--network", "net", "--alias", "work")
	first := w.endpoint(a, "job")
	meets := func(after string) {
		t.Helper()
		w.soon(testenv.Timeout, "the container is attached after "+after, func(ctx context.Context) error {
			c, err := e.Container(ctx, "job")
			want := first
			want.Namespace = fmt.Sprintf("/proc/%d/ns/net", c.State.Pid)
			if is := w.endpoint(a, "job"); err == nil && is != want {
				err = fmt.Errorf("got endpoint %+v, want %+v", is, want)
			}
			return err
		})
		w.reaches(m, "far", first)
	}
	meets("the attach")
	do("restart", "-t", "0", "job")
	meets("a restart")
	if err := e.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := e.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	meets("a crash of dockerd")
	do("kill", "job")
	if err := a.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := a.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	do("start", "job")
	meets("a daemon restart while it was stopped")
	do("rm", "-f", "job")
	w.isGone(a, "job")
}

// A container can be connected to networks through Docker and through heddle at the same time, in
// either order.
func TestConnectThroughDockerAndHeddle(t *testing.T) {
	t.Parallel()
	hosts := start(t, cluster.Config{Managers: 1, Workers: 1})
	w := hosts.dock(hosts.Workers())
	m, a := w.Host(1), w.Host(2)
	for _, n := range []string{"blue", "green", "red"} {
		w.shown(n)
		w.attach(m, "in-"+n, n)
	}
	has := func(networks ...string) {
		t.Helper()
		w.isIn(a, "job", networks...)
		for _, n := range networks {
			w.resolves(a, "job", "in-"+n, w.endpoint(m, "in-"+n).IPv4.Addr())
			w.docker(a, "exec", "job", "ping", "-c", "1", "-W", "5", "in-"+n)
		}
	}
	w.docker(a, "network", "create", "--internal", "dockers")
	w.runs(a, "job", "dockers")
	w.ok(a, "attach", "--container", "job", "--network", "blue")
	w.docker(a, "network", "connect", "green", "job")
	has("blue", "green")
	w.refused(a, 1, []string{"already attached to network green"}, "attach", "twice", "--container", "job", "--network", "green")
	w.ok(a, "network", "connect", "red", "job")
	has("blue", "green", "red")
	w.docker(a, "stop", "job")
	w.docker(a, "start", "job")
	has("blue", "green", "red")
	w.docker(a, "network", "disconnect", "green", "job")
	w.docker(a, "network", "connect", "blue", "job") // replaces the manual attachment
	w.soon(patience, "the workload has Docker's address", func(context.Context) error {
		if e := w.endpoint(a, "job"); e.IPv4.Addr() != w.addr(a, "job", "blue") {
			return fmt.Errorf("got endpoint %+v", e)
		}
		return nil
	})
	has("blue", "red")
	w.ok(a, "network", "disconnect", "red", "job")
	has("blue")
	w.ok(a, "network", "connect", "green", "job")
	w.sh(a, "docker stop job && docker network connect green job && docker start job")
	has("blue", "green")
	w.docker(a, "rm", "-f", "job")
	w.isIn(a, "job")
}

// podman returns a Podman command line that keeps all state in the host's /run.
func podman(args ...string) []string {
	return append([]string{
		"env", "TMPDIR=/run", "podman", "--root", "/run/podman/store", "--runroot", "/run/podman/run", "--storage-driver", "vfs", "--events-backend", "file",
		"--cgroup-manager", "cgroupfs", "--runtime", "runc",
	}, args...)
}

// Podman containers can be attached too, through Podman's Docker-compatible API.
func TestAttachPodmanContainer(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 1, Workers: 1})
	m, a := w.Host(1), w.Host(2)
	w.touch(a)
	w.ok(m, "network", "create", "net", "--ipv6")
	w.attach(m, "far", "net")
	w.sh(a, "mkdir -p /run/podman/root/bin && cp $(command -v busybox) /run/podman/root/bin/ && ln -s busybox /run/podman/root/bin/sleep")
	p, err := a.Start(lab.Command{Args: podman("system", "service", "--time=0", "unix:///run/podman/podman.sock")})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = p.Signal(unix.SIGTERM); <-p.Done() })
	do := func(args ...string) {
		t.Helper()
		if err := a.Run(t.Context(), podman(args...)...); err != nil {
			t.Fatal(err)
		}
	}
	do("run", "-d", "--name", "job", "--network", "none", "--ulimit", "nofile=1024:1024", "--ulimit", "nproc=1024:1024", "--rootfs", "/run/podman/root", "sleep", "1000")
	t.Cleanup(func() { _ = a.Run(context.Background(), podman("rm", "-f", "-t", "0", "job")...) })
	w.soon(testenv.Timeout, "the container is attached", func(ctx context.Context) error { // retry until the API socket is up
		_, err := w.Do(ctx, a, "attach", "--container", "job", "--network", "net")
		return err
	})
	first := w.endpoint(a, "job")
	w.reaches(m, "far", first)
	do("restart", "-t", "0", "job")
	w.soon(testenv.Timeout, "the container is reattached", func(context.Context) error {
		if is := w.endpoint(a, "job"); is.State != "ready" || is.Namespace == first.Namespace || is.IPv4 != first.IPv4 || is.IPv6 != first.IPv6 {
			return fmt.Errorf("got endpoint %+v; before the restart: %+v", is, first)
		}
		return nil
	})
	w.reaches(m, "far", first)
	do("rm", "-f", "-t", "0", "job")
	w.isGone(a, "job")
}
