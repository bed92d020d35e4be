//go:build linux

package containers

import (
	"context"
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A running container can be attached to a network. Until it is removed, it keeps its addresses
// across restarts of the container, the engine and the daemon.
func TestAttachDockerContainer(t *testing.T) {
	harness.Parallel(t)
	env := startDockerCluster(t, "--live-restore")
	m, a := env.Host(1), env.Host(2)
	env.Heddle(m, "network", "create", "net", "--ipv6")
	env.Attach(m, "far", "net")
	e := env.Engines[a]
	do := func(args ...string) { t.Helper(); env.Docker(a, args...) }
	do("run", "-d", "--name", "job", "--network", "none", dockerd.Busybox, "sleep", "1000")
	do("create", "--name", "idle", dockerd.Busybox, "true")
	env.HeddleFails(a, 1, []string{"container none not found on this host"}, "attach", "--container", "none", "--network", "net")
	env.HeddleFails(a, 1, []string{"container idle is not running; start it first"}, "attach", "--container", "idle", "--network", "net")

	env.Heddle(a, "attach", "--container", "job", "--network", "net", "--alias", "work")
	first := env.Endpoint(a, "job")
	checkAttached := func(after string) {
		t.Helper()
		env.WaitFor(testenv.Timeout, "the container is attached after "+after, func(ctx context.Context) error {
			c, err := e.Container(ctx, "job")
			want := first
			want.Namespace = fmt.Sprintf("/proc/%d/ns/net", c.State.Pid)
			if got := env.Endpoint(a, "job"); err == nil && got != want {
				err = fmt.Errorf("got endpoint %+v, want %+v", got, want)
			}
			return err
		})
		env.CheckReachable(m, "far", first)
	}
	checkAttached("the attach")
	do("restart", "-t", "0", "job")
	checkAttached("a restart")
	if err := e.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := e.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	checkAttached("a crash of dockerd")
	do("kill", "job")
	if err := a.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if err := a.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	do("start", "job")
	checkAttached("a daemon restart while it was stopped")
	do("rm", "-f", "job")
	env.AwaitWorkloadRemoved(a, "job")
}

// A container can be connected to networks through Docker and through heddle at the same time, in
// either order.
func TestConnectThroughDockerAndHeddle(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	env := hosts.StartEngines(hosts.Workers())
	m, a := env.Host(1), env.Host(2)
	for _, n := range []string{"blue", "green", "red"} {
		env.CreateSharedNetwork(n)
		env.Attach(m, "in-"+n, n)
	}
	checkNetworks := func(networks ...string) {
		t.Helper()
		env.AwaitNetworks(a, "job", networks...)
		for _, n := range networks {
			awaitResolves(env, a, "job", "in-"+n, env.Endpoint(m, "in-"+n).IPv4.Addr())
			env.Docker(a, "exec", "job", "ping", "-c", "1", "-W", "5", "in-"+n)
		}
	}
	env.Docker(a, "network", "create", "--internal", "dockers")
	env.RunContainer(a, "job", "dockers")
	env.Heddle(a, "attach", "--container", "job", "--network", "blue")
	env.Docker(a, "network", "connect", "green", "job")
	checkNetworks("blue", "green")
	env.HeddleFails(a, 1, []string{"already attached to network green"}, "attach", "twice", "--container", "job", "--network", "green")
	env.Heddle(a, "network", "connect", "red", "job")
	checkNetworks("blue", "green", "red")
	env.Docker(a, "stop", "job")
	env.Docker(a, "start", "job")
	checkNetworks("blue", "green", "red")
	env.Docker(a, "network", "disconnect", "green", "job")
	env.Docker(a, "network", "connect", "blue", "job") // replaces the manual attachment
	env.WaitFor(harness.SlowTimeout, "the workload has Docker's address", func(context.Context) error {
		if e := env.Endpoint(a, "job"); e.IPv4.Addr() != env.ContainerAddr(a, "job", "blue") {
			return fmt.Errorf("got endpoint %+v", e)
		}
		return nil
	})
	checkNetworks("blue", "red")
	env.Heddle(a, "network", "disconnect", "red", "job")
	checkNetworks("blue")
	env.Heddle(a, "network", "connect", "green", "job")
	env.Sh(a, "docker stop job && docker network connect green job && docker start job")
	checkNetworks("blue", "green")
	env.Docker(a, "rm", "-f", "job")
	env.AwaitNetworks(a, "job")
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
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, a := env.Host(1), env.Host(2)
	env.MarkModified(a)
	env.Heddle(m, "network", "create", "net", "--ipv6")
	env.Attach(m, "far", "net")
	env.Sh(a, "mkdir -p /run/podman/root/bin && cp $(command -v busybox) /run/podman/root/bin/ && ln -s busybox /run/podman/root/bin/sleep")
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
	env.WaitFor(testenv.Timeout, "the container is attached", func(ctx context.Context) error { // retry until the API socket is up
		_, err := env.Do(ctx, a, "attach", "--container", "job", "--network", "net")
		return err
	})
	first := env.Endpoint(a, "job")
	env.CheckReachable(m, "far", first)
	do("restart", "-t", "0", "job")
	env.WaitFor(testenv.Timeout, "the container is reattached", func(context.Context) error {
		if got := env.Endpoint(a, "job"); got.State != "ready" || got.Namespace == first.Namespace || got.IPv4 != first.IPv4 || got.IPv6 != first.IPv6 {
			return fmt.Errorf("got endpoint %+v; before the restart: %+v", got, first)
		}
		return nil
	})
	env.CheckReachable(m, "far", first)
	do("rm", "-f", "-t", "0", "job")
	env.AwaitWorkloadRemoved(a, "job")
}
