//go:build linux

package harness

import (
	"context"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
)

// ToolsPrefix is where tools/setup.sh installs programs whose Debian 12 versions are too old.
const ToolsPrefix = "/opt/heddle-tests"

// PrepareForRuntimes gives a host private plugin directories and a busybox root file system at
// /run/root.
func (env Env) PrepareForRuntimes(h *lab.Host) {
	env.T.Helper()
	env.Sh(h, `set -e
		for d in /opt /usr/local; do
			mkdir -p /run/lab/layer$d/upper /run/lab/layer$d/work
			mount -t overlay -o lowerdir=$d,upperdir=/run/lab/layer$d/upper,workdir=/run/lab/layer$d/work overlay $d
		done
		mount -t tmpfs shm /dev/shm # Podman's locks
		mkdir -p /run/root/bin /run/root/etc; cp $(command -v busybox) /run/root/bin/; chroot /run/root /bin/busybox --install -s /bin
		echo hello > /run/root/index.html`)
	env.T.Cleanup(func() { _ = h.Run(context.Background(), "rm", "-rf", "/etc/cni/net.d") })
}

// UsePodman sets up `podman` on a host and imports a busybox image. It uses Debian's Podman for the
// cni backend and a newer one for netavark.
func (env Env) UsePodman(h *lab.Host, backend string) {
	env.T.Helper()
	prefix := map[string]string{"cni": "/usr", "netavark": ToolsPrefix}[backend]
	dir := "/run/lab/podman-" + backend
	env.WriteFile(h, dir+".conf", fmt.Sprintf(`
		containers = {default_capabilities = ["NET_RAW", "NET_BIND_SERVICE"], default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]}
		network = {network_backend = %q, firewall_driver = "none"}
		engine = {helper_binaries_dir = ["%[2]s/lib/podman"], conmon_path = ["%[2]s/bin/conmon"], runtime = "runc", cgroup_manager = "cgroupfs", events_logger = "file"}
		`, backend, prefix))
	env.WriteFile(h, "/usr/local/bin/podman", fmt.Sprintf(`#!/bin/sh
		CONTAINERS_CONF=%[1]s.conf TMPDIR=/run exec %[2]s/bin/podman --log-level error --root %[1]s/store --runroot %[1]s/run --tmpdir %[1]s/tmp --storage-driver vfs "$@"
		`, dir, prefix))
	env.T.Cleanup(func() { _ = h.Run(context.Background(), "podman", "rm", "-af", "-t", "0") })
	env.Sh(h, "tar -C /run/root -c . | podman import -q - busybox")
}

// UseContainerd starts containerd on a host.
func (env Env) UseContainerd(h *lab.Host) {
	env.T.Helper()
	env.Sh(h, "rm -f /etc/cni/net.d/*podman*") // ctr uses the first configuration
	env.WriteFile(h, "/run/lab/containerd.toml", "version = 2\ndisabled_plugins = [\"io.containerd.grpc.v1.cri\"]\n")
	p, err := h.Start(lab.Command{Args: []string{"containerd", "-c", "/run/lab/containerd.toml"}, Notify: true})
	if err != nil {
		env.T.Fatal(err)
	}
	env.T.Cleanup(func() { _ = p.Signal(unix.SIGTERM); <-p.Done() })
	if err := p.WaitReady(env.T.Context()); err != nil {
		env.T.Fatal(err)
	}
}
