//go:build linux

package vm_test

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/vm"
)

// containers starts Docker on a host with a busybox image named "box". Docker and its data are
// removed when the test ends.
func (w world) containers(h *vm.Host) {
	w.t.Helper()
	w.ok(h, "sh", "-ec", `mkdir -p /etc/docker
		echo '{"storage-driver": "vfs", "data-root": "/var/lib/heddle/docker", "bridge": "none"}' >/etc/docker/daemon.json
		systemctl enable --now docker
		tar -C / -c bin/busybox | docker import -c 'ENTRYPOINT ["/bin/busybox"]' - box`)
	w.t.Cleanup(func() {
		ctx := context.Background()
		if w.t.Failed() {
			said, _ := h.Output(ctx, "journalctl", "-u", "docker", "-n", "40", "-o", "cat", "--no-pager")
			w.t.Log(said)
		}
		if err := h.Run(ctx, "sh", "-ec", `docker ps -aq | xargs -r docker rm -f
			systemctl disable --now docker.service docker.socket containerd
			iptables -P FORWARD ACCEPT # Docker leaves it at DROP
			rm -r /etc/docker /var/lib/heddle/docker`); err != nil {
			w.t.Error(err)
		}
	})
}

// Containers that Docker restarts after a reboot keep their addresses, whether static or dynamic. A
// container that is not restarted leaves no endpoint.
func TestContainersAfterAReboot(t *testing.T) {
	w := common(t)
	b := w.attach(w.two, "b")
	w.containers(w.one)
	w.soon(time.Minute, "Docker has the cluster's network", func(ctx context.Context) error {
		return w.one.Run(ctx, "docker", "network", "inspect", network)
	})
	run := func(name string, flags ...string) {
		begin := time.Now()
		defer func() { t.Log("docker run", name, time.Since(begin).Round(time.Second)) }()
		w.ok(w.one, append(append([]string{"docker", "run", "-d", "--name", name, "--network", network}, flags...), "box", "sleep", "100000")...)
	}
	named := func(last byte) []string {
		v4, v6 := b.IPv4.Addr().As4(), b.IPv6.Addr().As16()
		v4[3], v6[15] = last, last
		return []string{"--ip", netip.AddrFrom4(v4).String(), "--ip6", netip.AddrFrom16(v6).String()}
	}
	run("web", "--restart=always")
	run("db", append(named(200), "--restart=always")...)
	run("once", append(named(201), "--rm")...)
	before := [2]string{w.addresses("web"), w.addresses("db")}

	if err := w.one.Reboot(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"web", "db"} {
		w.soon(2*time.Minute, name+" reaches the other host", func(ctx context.Context) error {
			return w.one.Run(ctx, "docker", "exec", name, "busybox", "ping", "-c", "1", "-W", "2", b.IPv4.Addr().String())
		})
		w.awaitReachable(w.two, "b", w.endpoint(w.one, name))
	}
	if after := [2]string{w.addresses("web"), w.addresses("db")}; after != before {
		t.Errorf("the containers' addresses changed from %q to %q", before, after)
	}
	w.soon(time.Minute, "only the two restarted containers have endpoints", func(ctx context.Context) error {
		said, err := w.one.Output(ctx, "heddle", "endpoint", "ls", "--local", "-q")
		if n := len(strings.Fields(said)); err == nil && n != 2 {
			err = fmt.Errorf("got %d endpoints:\n%s", n, said)
		}
		return err
	})
}

// addresses returns a container's addresses on the common network, as reported by Docker.
func (w world) addresses(container string) string {
	w.t.Helper()
	return w.ok(w.one, "docker", "inspect", "-f", "{{with .NetworkSettings.Networks."+network+"}}{{.IPAddress}} {{.GlobalIPv6Address}}{{end}}", container)
}
