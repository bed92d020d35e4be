//go:build linux

package vm_test

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/vm"
)

// startDocker starts Docker on a host with a busybox image named "box". Docker and its data are
// removed when the test ends.
func (env testEnv) startDocker(h *vm.Host) {
	env.t.Helper()
	env.run(h, "sh", "-ec", `mkdir -p /etc/docker
		echo '{"storage-driver": "vfs", "data-root": "/var/lib/heddle/docker", "bridge": "none"}' >/etc/docker/daemon.json
		systemctl enable --now docker
		tar -C / -c bin/busybox | docker import -c 'ENTRYPOINT ["/bin/busybox"]' - box`)
	env.t.Cleanup(func() {
		ctx := context.Background()
		if env.t.Failed() {
			output, _ := h.Output(ctx, "journalctl", "-u", "docker", "-n", "40", "-o", "cat", "--no-pager")
			env.t.Log(output)
		}
		if err := h.Run(ctx, "sh", "-ec", `docker ps -aq | xargs -r docker rm -f
			systemctl disable --now docker.service docker.socket containerd
			iptables -P FORWARD ACCEPT # Docker leaves it at DROP
			rm -r /etc/docker /var/lib/heddle/docker`); err != nil {
			env.t.Error(err)
		}
	})
}

// Containers that Docker restarts after a reboot keep their addresses, whether static or dynamic. A
// container that is not restarted leaves no endpoint.
//
//heddle:tier systemd
func TestContainersAfterReboot(t *testing.T) {
	env := systemdCluster(t)
	b := env.attach(env.hostB, "b")
	env.startDocker(env.hostA)
	env.waitFor("Docker has the cluster's network", func(ctx context.Context) error {
		return env.hostA.Run(ctx, "docker", "network", "inspect", network)
	})
	run := func(name string, flags ...string) {
		// The host lacks CAP_MKNOD, so it cannot grant it.
		env.run(env.hostA, append(append([]string{"docker", "run", "-d", "--name", name, "--network", network, "--cap-drop", "MKNOD"}, flags...), "box", "sleep", "100000")...)
	}
	staticAddrs := func(last byte) []string {
		v4, v6 := b.IPv4.Addr().As4(), b.IPv6.Addr().As16()
		v4[3], v6[15] = last, last
		return []string{"--ip", netip.AddrFrom4(v4).String(), "--ip6", netip.AddrFrom16(v6).String()}
	}
	run("web", "--restart=always")
	run("db", append(staticAddrs(200), "--restart=always")...)
	run("once", append(staticAddrs(201), "--rm")...)
	before := [2]string{env.containerAddrs("web"), env.containerAddrs("db")}

	env.run(env.hostA, "sh", "-ec", "systemctl disable docker.service; systemctl enable docker.socket")
	if err := env.hostA.Reboot(t.Context()); err != nil {
		t.Fatal(err)
	}
	env.waitFor("heddle's connection starts Docker", func(ctx context.Context) error {
		return env.hostA.Run(ctx, "systemctl", "is-active", "docker.service")
	})
	for _, name := range []string{"web", "db"} {
		env.waitFor(name+" reaches the other host", func(ctx context.Context) error {
			return env.hostA.Run(ctx, "docker", "exec", name, "busybox", "ping", "-c", "1", "-W", "2", b.IPv4.Addr().String())
		})
		env.awaitReachable(env.hostB, "b", env.endpoint(env.hostA, name))
	}
	if after := [2]string{env.containerAddrs("web"), env.containerAddrs("db")}; after != before {
		t.Errorf("the containers' addresses changed from %q to %q", before, after)
	}
	env.waitFor("only the two restarted containers have endpoints", func(ctx context.Context) error {
		output, err := env.hostA.Output(ctx, "heddle", "endpoint", "ls", "--local", "-q")
		if n := len(strings.Fields(output)); err == nil && n != 2 {
			err = fmt.Errorf("got %d endpoints:\n%s", n, output)
		}
		return err
	})
}

// Docker stays stopped although systemd listens on its socket, and it does not wait for a daemon that
// cannot start.
//
//heddle:tier systemd
func TestDockerIsIndependent(t *testing.T) {
	env := systemdCluster(t)
	h := env.hostA
	await := func(what, script string) {
		t.Helper()
		env.waitFor(what, func(ctx context.Context) error { return h.Run(ctx, "sh", "-ec", script) })
	}
	env.startDocker(h)
	await("Docker has the cluster's network", "docker network inspect "+network)
	for name, in := range map[string]string{"web": network, "other": "none"} {
		env.run(h, "docker", "run", "-d", "--name", name, "--network", in, "--restart=always", "--stop-signal=KILL", "--cap-drop=MKNOD", "box", "sleep", "100000")
	}

	env.run(h, "systemctl", "stop", "docker.service")
	env.run(h, "systemctl", "restart", "heddle")
	await("Docker has been stopped for a while", "heddle status | grep engine-stopped")
	env.run(h, "sh", "-ec", `systemctl is-active docker.socket; test "$(systemctl is-active docker.service)" = inactive`)

	repair := func() error {
		return h.Run(context.Background(), "sed", "-i", "/^no-such-key/d; /^data-dir/d", "/etc/heddle/heddle.toml")
	}
	t.Cleanup(func() { _ = repair() })
	env.run(h, "sh", "-ec", `echo 'no-such-key = 1' >>/etc/heddle/heddle.toml
		if systemctl restart heddle; then exit 1; fi
		systemctl start docker
		docker exec other busybox true`)
	if failure := env.run(h, "docker", "inspect", "-f", "{{.State.Error}}", "web"); !strings.Contains(failure, "no-such-key") {
		t.Errorf("Docker's error is %q, want the daemon's", failure)
	}

	env.run(h, "sed", "-i", `s,^no-such-key.*,data-dir = "/dev/null/state",`, "/etc/heddle/heddle.toml")
	await("Docker is told that the state cannot be opened", "docker start web 2>&1 | grep /dev/null")

	if err := repair(); err != nil {
		t.Fatal(err)
	}
	await("the container runs under its name", "docker exec web busybox true; heddle endpoint ls --local | grep -w web")
}

// containerAddrs returns a container's addresses on the shared network, as reported by Docker.
func (env testEnv) containerAddrs(container string) string {
	env.t.Helper()
	return env.run(env.hostA, "docker", "inspect", "-f", "{{with .NetworkSettings.Networks."+network+"}}{{.IPAddress}} {{.GlobalIPv6Address}}{{end}}", container)
}
