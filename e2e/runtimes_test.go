//go:build linux

package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/oracle"
)

// newer is where tools/setup.sh installs programs whose Debian 12 versions are too old.
const newer = "/opt/heddle-tests"

// prints runs a shell command and fails the test unless its output contains all of words.
func (w world) prints(h *lab.Host, line string, words ...string) {
	w.t.Helper()
	out := w.shell(h.Name(), line)
	for _, word := range words {
		if !strings.Contains(out, word) {
			w.t.Errorf("%s\ndoes not print %q:\n%s", line, word, out)
		}
	}
}

// put writes a file on a host.
func (w world) put(h *lab.Host, file, text string) {
	w.t.Helper()
	w.touch(h)
	if err := os.WriteFile(h.Path(file), []byte(text), 0o755); err != nil {
		w.t.Fatal(err)
	}
}

// forRuntimes gives a host private plugin directories and a busybox root file system at /run/root.
func (w world) forRuntimes(h *lab.Host) {
	w.t.Helper()
	w.sh(h, `set -e
		for d in /opt /usr/local; do
			mkdir -p /run/lab/layer$d/upper /run/lab/layer$d/work
			mount -t overlay -o lowerdir=$d,upperdir=/run/lab/layer$d/upper,workdir=/run/lab/layer$d/work overlay $d
		done
		mount -t tmpfs shm /dev/shm # Podman's locks
		mkdir -p /run/root/bin /run/root/etc; cp $(command -v busybox) /run/root/bin/; chroot /run/root /bin/busybox --install -s /bin
		echo hello > /run/root/index.html`)
	w.t.Cleanup(func() { _ = h.Run(context.Background(), "rm", "-rf", "/etc/cni/net.d") })
}

// usePodman sets up `podman` on a host and imports a busybox image. It uses Debian's Podman for the
// cni backend and a newer one for netavark.
func (w world) usePodman(h *lab.Host, backend string) {
	w.t.Helper()
	prefix := map[string]string{"cni": "/usr", "netavark": newer}[backend]
	dir := "/run/lab/podman-" + backend
	w.put(h, dir+".conf", fmt.Sprintf(`
		containers = {default_capabilities = ["NET_RAW", "NET_BIND_SERVICE"], default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]}
		network = {network_backend = %q, firewall_driver = "none"}
		engine = {helper_binaries_dir = ["%[2]s/lib/podman"], conmon_path = ["%[2]s/bin/conmon"], runtime = "runc", cgroup_manager = "cgroupfs", events_logger = "file"}
		`, backend, prefix))
	w.put(h, "/usr/local/bin/podman", fmt.Sprintf(`#!/bin/sh
		CONTAINERS_CONF=%[1]s.conf TMPDIR=/run exec %[2]s/bin/podman --log-level error --root %[1]s/store --runroot %[1]s/run --tmpdir %[1]s/tmp --storage-driver vfs "$@"
		`, dir, prefix))
	w.t.Cleanup(func() { _ = h.Run(context.Background(), "podman", "rm", "-af", "-t", "0") })
	w.sh(h, "tar -C /run/root -c . | podman import -q - busybox")
}

// useContainerd starts containerd on a host.
func (w world) useContainerd(h *lab.Host) {
	w.t.Helper()
	w.sh(h, "rm -f /etc/cni/net.d/*podman*") // ctr uses the first configuration
	w.put(h, "/run/lab/containerd.toml", "version = 2\ndisabled_plugins = [\"io.containerd.grpc.v1.cri\"]\n")
	p, err := h.Start(lab.Command{Args: []string{"containerd", "-c", "/run/lab/containerd.toml"}, Notify: true})
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { _ = p.Signal(unix.SIGTERM); <-p.Done() })
	if err := p.WaitReady(w.t.Context()); err != nil {
		w.t.Fatal(err)
	}
}

// Runtimes that execute a plugin for each call attach containers on the second host to network app.
// The first host has a workload named far in that network.
func TestRuntimes(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 1, Workers: 1})
	m, a := w.Host(1), w.Host(2)
	w.forRuntimes(a)
	w.ok(m, "network", "create", "app", "--ipv6", "--subnet", "10.70.0.0/24")
	w.attach(m, "far", "app")
	w.refused(a, 1, []string{"missing"}, "cni", "install", "--network", "missing")
	w.ok(a, "cni", "install", "--network", "app")
	w.ok(a, "cni", "install", "--network", "app")
	w.sh(a, "echo >> /etc/cni/net.d/heddle-app.conflist")
	w.refused(a, 1, []string{"--force"}, "cni", "install", "--network", "app")
	w.ok(a, "cni", "install", "--network", "app", "--force")
	for _, c := range []struct {
		name string
		run  func(w world, m, a *lab.Host)
	}{
		{"cnitool", testCNITool},
		{"chain", testCNIChain},
		{"faults", cniFaults},
		{"same-name", cniSameName},
		{"rounds", cniRounds},
		{"rootless", testRootless},
		{"containerd", testContainerd},
		{"podman-cni", testPodmanWithCNI},
		{"podman-netavark", testPodmanWithNetavark},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := world{w.Cluster, t, w.judges}
			c.run(w, m, a)
			if left := w.ok(a, "endpoint", "ls", "--local", "--format", "{{.Name}}"); left != "" {
				t.Errorf("leftover endpoints: %s", left)
			}
		})
	}
}

// cnitool returns a shell command that calls the plugins of a configuration for a namespace in
// /run/netns.
func cnitool(verb, config, workload string) string {
	return fmt.Sprintf("CNI_PATH=/opt/cni/bin:/usr/lib/cni CNI_ARGS='IgnoreUnknown=1;HEDDLE_NAME=%[4]s' %[1]s/go/cnitool %[2]s %[3]s /run/netns/%[4]s", newer, verb, config, workload)
}

func testCNITool(w world, m, a *lab.Host) {
	w.sh(a, "ip netns add job && "+cnitool("status", "app", "job")+" && "+cnitool("del", "app", "job"))
	out := w.shell(a.Name(), cnitool("add", "app", "job"))
	var result struct {
		CNIVersion string
		IPs        []struct{ Address netip.Prefix }
	}
	e := w.endpoint(a, "job")
	if json.Unmarshal([]byte(out), &result) != nil || result.CNIVersion != "1.1.0" || len(result.IPs) != 2 || result.IPs[0].Address != e.IPv4 || result.IPs[1].Address != e.IPv6 {
		w.t.Fatalf("the endpoint is %+v, but ADD returned %s", e, out)
	}
	w.reaches(m, "far", e)
	w.prints(a, cnitool("add", "app", "job"), out)
	w.sh(a, cnitool("check", "app", "job")+" && heddle detach job")
	w.prints(a, cnitool("check", "app", "job"), "has no interface eth0")
	w.sh(a, "ip -n job link add eth0 type bridge")
	w.prints(a, cnitool("add", "app", "job"), "already has an interface eth0")
	w.sh(a, cnitool("del", "app", "job")+" && ip -n job link del eth0 && ip netns del job")
}

// testCNIChain uses a plugin list like the one in Nomad's documentation.
func testCNIChain(w world, m, a *lab.Host) {
	w.put(a, "/etc/cni/net.d/zz.conflist", `{"cniVersion": "1.0.0", "name": "chain", "plugins": [
		{"type": "loopback"},
		{"type": "heddle-cni", "network": "app", "capabilities": {"portMappings": true, "ips": true, "mac": true}},
		{"type": "portmap", "capabilities": {"portMappings": true}, "snat": true},
		{"type": "bandwidth", "capabilities": {"bandwidth": true}},
		{"type": "tuning", "sysctl": {"net.core.somaxconn": "777"}}]}`)
	const asked = `CAP_ARGS='{"ips": ["10.70.0.200/24"], "mac": "02:00:00:00:00:c8", "portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]}' `
	w.sh(a, "ip netns add job && "+asked+cnitool("add", "chain", "job"))
	w.prints(a, "ip -n job addr; ip netns exec job cat /proc/sys/net/core/somaxconn", "10.70.0.200/24", "02:00:00:00:00:c8", "777")
	p, err := a.Start(lab.Command{Args: in("job", []string{"busybox", "httpd", "-f", "-h", "/run/root"})})
	if err != nil {
		w.t.Fatal(err)
	}
	w.servesRoot(m, a, 8080)
	_ = p.Signal(unix.SIGKILL)
	<-p.Done()
	w.sh(a, asked+cnitool("del", "chain", "job"))
	w.prints(a, `CAP_ARGS='{"bandwidth": {"egressRate": 1000000, "egressBurst": 100000}}' `+cnitool("add", "chain", "job"), `type="bandwidth" failed`)
	w.sh(a, cnitool("del", "chain", "job")+" && ip netns del job && rm /etc/cni/net.d/zz.conflist")
}

// servesRoot waits until a published port on a host serves /run/root/index.html.
func (w world) servesRoot(from, at *lab.Host, port uint16) {
	w.t.Helper()
	w.soon(patience, "the published port answers", func(ctx context.Context) error {
		out, err := from.Output(ctx, "curl", "-sS", "-m", "2", "http://"+netip.AddrPortFrom(at.Addr(), port).String())
		if err == nil && out != "hello\n" {
			err = errors.New(out)
		}
		return err
	})
}

func cniFaults(w world, _, a *lab.Host) {
	w.prints(a, cnitool("add", "app", "job"), "failed (add)", "/run/netns/job")
	w.sh(a, "ip netns add job && "+cnitool("add", "app", "job")+" && ip netns del job && "+cnitool("del", "app", "job"))
	w.isGone(a, "job")

	w.sh(a, "ip netns add job && "+cnitool("add", "app", "job"))
	if err := a.StopDaemon(); err != nil {
		w.t.Fatal(err)
	}
	w.prints(a, cnitool("status", "app", "job"), "cannot connect to the heddle daemon")
	w.prints(a, cnitool("del", "app", "job"), "cannot connect to the heddle daemon")
	if err := a.StartDaemon(); err != nil {
		w.t.Fatal(err)
	}
	w.soon(patience, "the attachment is unchanged", func(ctx context.Context) error {
		return a.Run(ctx, "sh", "-c", cnitool("check", "app", "job"))
	})
	// Without its cache cnitool has no DEL to repeat.
	w.sh(a, "rm -r /var/lib/cni/results/* && "+cnitool("gc", "app", "job")+" && ! ip -n job link show eth0 && ip netns del job")
}

// cniSameName checks that pods with the same name in two Kubernetes namespaces both start and get
// distinct DNS names.
func cniSameName(w world, m, a *lab.Host) {
	call := func(verb, namespace string) string {
		return fmt.Sprintf(`echo '{"cniVersion": "1.1.0", "name": "app", "network": "app"}' |
			CNI_COMMAND=%s CNI_CONTAINERID=id-%[2]s CNI_NETNS=/run/netns/%[2]s CNI_IFNAME=eth0 \
			CNI_ARGS='K8S_POD_NAME=heddle-db;K8S_POD_NAMESPACE=%[2]s' /opt/cni/bin/heddle-cni`, verb, namespace)
	}
	namespaces := []string{"staging", "prod"}
	for _, ns := range namespaces {
		w.sh(a, "ip netns add "+ns+" && "+call("ADD", ns)+" && "+call("ADD", ns))
	}
	for _, ns := range namespaces {
		var result struct {
			IPs []struct{ Address netip.Prefix }
		}
		if out := w.shell(a.Name(), call("ADD", ns)); json.Unmarshal([]byte(out), &result) != nil || len(result.IPs) == 0 {
			w.t.Fatalf("ADD returned %s", out)
		}
		w.prints(m, "heddle resolve heddle-db."+ns+" --network app", result.IPs[0].Address.Addr().String())
		w.sh(a, call("DEL", ns)+" && ip netns del "+ns)
	}
}

// cniRounds adds and deletes 20 containers per round.
func cniRounds(w world, _, a *lab.Host) {
	w.ok(a, "attach", "stays", "--network", "app") // keeps the network on this host
	defer w.ok(a, "detach", "stays")
	w.soon(patience, "the uplink has its link-local address", func(ctx context.Context) error {
		return a.Run(ctx, "sh", "-c", "ip -6 route show table local | grep 'local fe80.* hd-' && ! ip -6 addr show tentative | grep .")
	})
	const inside = `for n in /run/netns/heddle-*; do nsenter --net=$n sh -c 'ip -o link; bridge fdb; nft -s list ruleset'; done | wc -w`
	before, words := w.inventory(a), w.shell(a.Name(), inside)
	w.sh(a, fmt.Sprintf(`set -e; for i in $(seq %d); do
		ip netns add c$i
		for verb in ADD DEL; do
			echo '{"cniVersion": "1.1.0", "name": "app", "network": "app"}' |
				CNI_COMMAND=$verb CNI_CONTAINERID=c$i CNI_NETNS=/run/netns/c$i CNI_IFNAME=eth0 /opt/cni/bin/heddle-cni >&2
		done
		ip netns del c$i
	done`, 20**rounds))
	w.soon(patience, "nothing is left", func(context.Context) error {
		if now := w.shell(a.Name(), inside); now != words {
			return fmt.Errorf("the listing of the network's namespace has %s words, want %s", now, words)
		}
		return lines(oracle.Leftovers(before, w.inventory(a)), nil)
	})
}

// testRootless checks that rootless Podman gets a workaround, and that the workaround succeeds for
// a namespace created by an unprivileged user.
func testRootless(w world, m, a *lab.Host) {
	const nobody = "setpriv --reuid 65534 --regid 65534 --clear-groups "
	w.sh(a, "heddle podman install && install -d -m 700 -o 65534 -g 65534 /run/nobody")
	w.prints(a, "cd /; HOME=/run/nobody XDG_RUNTIME_DIR=/run/nobody PATH=$PATH:"+newer+"/bin "+nobody+newer+
		"/bin/podman --storage-driver vfs --network-backend netavark --network-config-dir /run/nobody/networks network create -d heddle app", "rootless Podman", "--pid")
	w.sh(a, "kill $(cat /run/nobody/libpod/tmp/pause.pid)") // the pause process holds the user namespace open
	w.sh(a, "heddle attach job --network app --pid $("+nobody+"unshare -Urn sh -c 'sleep 1000 >/dev/null & echo $!')")
	w.reaches(m, "far", w.endpoint(a, "job"))
	w.ok(a, "detach", "job")
}

func testContainerd(w world, m, a *lab.Host) {
	w.useContainerd(a)
	w.sh(a, "ctr run --rm --cni --cgroup '' --rootfs /run/root job /bin/ping -c 1 -W 5 "+w.endpoint(m, "far").IPv4.Addr().String())
}

func testPodmanWithCNI(w world, m, a *lab.Host) {
	w.usePodman(a, "cni")
	w.sh(a, "heddle network create back && heddle cni install --network back")
	testPodman(w, m, a, "back")
}

func testPodmanWithNetavark(w world, m, a *lab.Host) {
	w.usePodman(a, "netavark")
	w.sh(a, "heddle podman install && podman network create -d heddle app")
	w.sh(a, "podman network create -d heddle --subnet 10.71.0.0/16 --ip-range 10.71.3.0/24 made")
	w.prints(m, "heddle network inspect made", "10.71.0.0/16", "10.71.3.0/24")
	w.prints(a, "podman network create -d heddle -o colour=red bad", "Error", "colour")
	w.sh(a, "podman run -d --name job --network app:service=store --mac-address 02:00:00:00:00:07 busybox sleep 1000")
	w.prints(a, "heddle endpoint ls --local --format '{{.Service}} {{.MAC}}'; podman rm -f -t 0 job", "store 02:00:00:00:00:07")
	testPodman(w, m, a, "made")
}

// testPodman runs a container in app and temporarily connects it to a second network.
func testPodman(w world, m, a *lab.Host, second string) {
	w.sh(a, "podman run -d --name web --network app --network-alias shop --ip 10.70.0.201 -p 8080:80 busybox httpd -f")
	w.sh(a, "podman exec web ping -c 1 -W 5 far")
	w.prints(a, "podman inspect web", `"IPAddress": "10.70.0.201"`)
	w.prints(m, "heddle resolve shop --network app", "10.70.0.201")
	w.servesRoot(m, a, 8080)
	w.sh(a, "heddle network connect "+second+" web && podman exec web ip link show heddle0")
	w.sh(a, "podman stop -t 0 web && podman start web && heddle network disconnect "+second+" web")
	w.sh(a, "podman network connect "+second+" web && podman stop -t 0 web && podman start web")
	w.isIn(a, "web", "app", second)
	w.servesRoot(m, a, 8080)
	w.sh(a, "podman network disconnect "+second+" web")
	w.isIn(a, "web", "app")
	w.reaches(m, "far", w.endpoint(a, "web"))
	w.sh(a, "podman network reload web") // the ports may have been published through the other network
	w.servesRoot(m, a, 8080)
	w.sh(a, "podman rm -f -t 0 web")
}

// isIn waits until a workload is ready in exactly these networks.
func (w world) isIn(h *lab.Host, workload string, networks ...string) {
	w.t.Helper()
	w.soon(patience, fmt.Sprintf("%s is in %q", workload, networks), func(ctx context.Context) error {
		var all []cluster.Endpoint
		err := cluster.Daemon(h).Get(ctx, "/v1/endpoints?local=1", &all)
		own := slices.DeleteFunc(slices.Clone(all), func(e cluster.Endpoint) bool { return e.Name != workload })
		if !slices.EqualFunc(own, networks, func(e cluster.Endpoint, n string) bool { return e.Network == n && e.State == "ready" }) {
			return fmt.Errorf("the host has %+v, %v", all, err)
		}
		return err
	})
}
