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

// toolsPrefix is where tools/setup.sh installs programs whose Debian 12 versions are too old.
const toolsPrefix = "/opt/heddle-tests"

// checkOutput runs a shell command and fails the test unless its output contains all of words.
func (env testEnv) checkOutput(h *lab.Host, line string, words ...string) {
	env.t.Helper()
	out := env.shell(h.Name(), line)
	for _, word := range words {
		if !strings.Contains(out, word) {
			env.t.Errorf("%s\ndoes not print %q:\n%s", line, word, out)
		}
	}
}

// writeFile writes a file on a host.
func (env testEnv) writeFile(h *lab.Host, file, text string) {
	env.t.Helper()
	env.markModified(h)
	if err := os.WriteFile(h.Path(file), []byte(text), 0o755); err != nil {
		env.t.Fatal(err)
	}
}

// prepareForRuntimes gives a host private plugin directories and a busybox root file system at
// /run/root.
func (env testEnv) prepareForRuntimes(h *lab.Host) {
	env.t.Helper()
	env.sh(h, `set -e
		for d in /opt /usr/local; do
			mkdir -p /run/lab/layer$d/upper /run/lab/layer$d/work
			mount -t overlay -o lowerdir=$d,upperdir=/run/lab/layer$d/upper,workdir=/run/lab/layer$d/work overlay $d
		done
		mount -t tmpfs shm /dev/shm # Podman's locks
		mkdir -p /run/root/bin /run/root/etc; cp $(command -v busybox) /run/root/bin/; chroot /run/root /bin/busybox --install -s /bin
		echo hello > /run/root/index.html`)
	env.t.Cleanup(func() { _ = h.Run(context.Background(), "rm", "-rf", "/etc/cni/net.d") })
}

// usePodman sets up `podman` on a host and imports a busybox image. It uses Debian's Podman for the
// cni backend and a newer one for netavark.
func (env testEnv) usePodman(h *lab.Host, backend string) {
	env.t.Helper()
	prefix := map[string]string{"cni": "/usr", "netavark": toolsPrefix}[backend]
	dir := "/run/lab/podman-" + backend
	env.writeFile(h, dir+".conf", fmt.Sprintf(`
		containers = {default_capabilities = ["NET_RAW", "NET_BIND_SERVICE"], default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]}
		network = {network_backend = %q, firewall_driver = "none"}
		engine = {helper_binaries_dir = ["%[2]s/lib/podman"], conmon_path = ["%[2]s/bin/conmon"], runtime = "runc", cgroup_manager = "cgroupfs", events_logger = "file"}
		`, backend, prefix))
	env.writeFile(h, "/usr/local/bin/podman", fmt.Sprintf(`#!/bin/sh
		CONTAINERS_CONF=%[1]s.conf TMPDIR=/run exec %[2]s/bin/podman --log-level error --root %[1]s/store --runroot %[1]s/run --tmpdir %[1]s/tmp --storage-driver vfs "$@"
		`, dir, prefix))
	env.t.Cleanup(func() { _ = h.Run(context.Background(), "podman", "rm", "-af", "-t", "0") })
	env.sh(h, "tar -C /run/root -c . | podman import -q - busybox")
}

// useContainerd starts containerd on a host.
func (env testEnv) useContainerd(h *lab.Host) {
	env.t.Helper()
	env.sh(h, "rm -f /etc/cni/net.d/*podman*") // ctr uses the first configuration
	env.writeFile(h, "/run/lab/containerd.toml", "version = 2\ndisabled_plugins = [\"io.containerd.grpc.v1.cri\"]\n")
	p, err := h.Start(lab.Command{Args: []string{"containerd", "-c", "/run/lab/containerd.toml"}, Notify: true})
	if err != nil {
		env.t.Fatal(err)
	}
	env.t.Cleanup(func() { _ = p.Signal(unix.SIGTERM); <-p.Done() })
	if err := p.WaitReady(env.t.Context()); err != nil {
		env.t.Fatal(err)
	}
}

// Runtimes that execute a plugin for each call attach containers on the second host to network app.
// The first host has a workload named far in that network.
func TestRuntimes(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, a := env.Host(1), env.Host(2)
	env.prepareForRuntimes(a)
	env.heddle(m, "network", "create", "app", "--ipv6", "--subnet", "10.70.0.0/24")
	env.attach(m, "far", "app")
	env.heddleFails(a, 1, []string{"missing"}, "cni", "install", "--network", "missing")
	env.heddle(a, "cni", "install", "--network", "app")
	env.heddle(a, "cni", "install", "--network", "app")
	env.sh(a, "sed -i /bandwidth/d /etc/cni/net.d/heddle-app.conflist") // as earlier versions wrote it
	env.heddle(a, "cni", "install", "--network", "app")
	env.sh(a, "echo >> /etc/cni/net.d/heddle-app.conflist")
	env.heddleFails(a, 1, []string{"--force"}, "cni", "install", "--network", "app")
	env.heddle(a, "cni", "install", "--network", "app", "--force")
	for _, c := range []struct {
		name string
		run  func(env testEnv, m, a *lab.Host)
	}{
		{"cnitool", testCNITool},
		{"chain", testCNIChain},
		{"faults", testCNIFaults},
		{"same-name", testCNISameName},
		{"rounds", testCNILeaks},
		{"rootless", testRootless},
		{"containerd", testContainerd},
		{"podman-cni", testPodmanWithCNI},
		{"podman-netavark", testPodmanWithNetavark},
	} {
		t.Run(c.name, func(t *testing.T) {
			env := testEnv{env.Cluster, t, env.finalChecks}
			c.run(env, m, a)
			if left := env.heddle(a, "endpoint", "ls", "--local", "--format", "{{.Name}}"); left != "" {
				t.Errorf("leftover endpoints: %s", left)
			}
		})
	}
}

// cnitool returns a shell command that calls the plugins of a configuration for a namespace in
// /run/netns.
func cnitool(verb, config, workload string) string {
	return fmt.Sprintf("CNI_PATH=/opt/cni/bin:/usr/lib/cni CNI_ARGS='IgnoreUnknown=1;HEDDLE_NAME=%[4]s' %[1]s/go/cnitool %[2]s %[3]s /run/netns/%[4]s", toolsPrefix, verb, config, workload)
}

func testCNITool(env testEnv, m, a *lab.Host) {
	env.sh(a, "ip netns add job && "+cnitool("status", "app", "job")+" && "+cnitool("del", "app", "job"))
	out := env.shell(a.Name(), cnitool("add", "app", "job"))
	var result struct {
		CNIVersion string
		IPs        []struct{ Address netip.Prefix }
	}
	e := env.endpoint(a, "job")
	if json.Unmarshal([]byte(out), &result) != nil || result.CNIVersion != "1.1.0" || len(result.IPs) != 2 || result.IPs[0].Address != e.IPv4 || result.IPs[1].Address != e.IPv6 {
		env.t.Fatalf("the endpoint is %+v, but ADD returned %s", e, out)
	}
	env.checkReachable(m, "far", e)
	env.checkOutput(a, cnitool("add", "app", "job"), out)
	env.sh(a, cnitool("check", "app", "job")+" && heddle detach job")
	env.checkOutput(a, cnitool("check", "app", "job"), "has no interface eth0")
	env.sh(a, `CAP_ARGS='{"bandwidth": {"ingressRate": 5000000, "ingressBurst": 4294967295, "egressRate": 1000000, "egressBurst": 100000}}' `+cnitool("add", "app", "job"))
	env.checkShapers(a, "job", "5Mbit", "1Mbit")
	env.sh(a, cnitool("del", "app", "job"))
	env.sh(a, "ip -n job link add eth0 type bridge")
	env.checkOutput(a, cnitool("add", "app", "job"), "already has an interface eth0")
	env.sh(a, cnitool("del", "app", "job")+" && ip -n job link del eth0 && ip netns del job")
}

// testCNIChain uses a plugin list like the one in Nomad's documentation.
func testCNIChain(env testEnv, m, a *lab.Host) {
	env.writeFile(a, "/etc/cni/net.d/zz.conflist", `{"cniVersion": "1.0.0", "name": "chain", "plugins": [
		{"type": "loopback"},
		{"type": "heddle-cni", "network": "app", "capabilities": {"portMappings": true, "ips": true, "mac": true}},
		{"type": "portmap", "capabilities": {"portMappings": true}, "snat": true},
		{"type": "bandwidth", "capabilities": {"bandwidth": true}},
		{"type": "tuning", "sysctl": {"net.core.somaxconn": "777"}}]}`)
	const capArgs = `CAP_ARGS='{"ips": ["10.70.0.200/24"], "mac": "02:00:00:00:00:c8", "portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]}' `
	env.sh(a, "ip netns add job && "+capArgs+cnitool("add", "chain", "job"))
	env.checkOutput(a, "ip -n job addr; ip netns exec job cat /proc/sys/net/core/somaxconn", "10.70.0.200/24", "02:00:00:00:00:c8", "777")
	p, err := a.Start(lab.Command{Args: inNetns("job", []string{"busybox", "httpd", "-f", "-h", "/run/root"})})
	if err != nil {
		env.t.Fatal(err)
	}
	env.awaitIndexPage(m, a, 8080)
	_ = p.Signal(unix.SIGKILL)
	<-p.Done()
	env.sh(a, capArgs+cnitool("del", "chain", "job"))
	env.checkOutput(a, `CAP_ARGS='{"bandwidth": {"egressRate": 1000000, "egressBurst": 100000}}' `+cnitool("add", "chain", "job"), `type="bandwidth" failed`)
	env.sh(a, cnitool("del", "chain", "job")+" && ip netns del job && rm /etc/cni/net.d/zz.conflist")
}

// awaitIndexPage waits until a published port on a host serves /run/root/index.html.
func (env testEnv) awaitIndexPage(from, at *lab.Host, port uint16) {
	env.t.Helper()
	env.waitFor(slowTimeout, "the published port answers", func(ctx context.Context) error {
		out, err := from.Output(ctx, "curl", "-sS", "-m", "2", "http://"+netip.AddrPortFrom(at.Addr(), port).String())
		if err == nil && out != "hello\n" {
			err = errors.New(out)
		}
		return err
	})
}

func testCNIFaults(env testEnv, _, a *lab.Host) {
	env.checkOutput(a, cnitool("add", "app", "job"), "failed (add)", "/run/netns/job")
	env.sh(a, "ip netns add job && "+cnitool("add", "app", "job")+" && ip netns del job && "+cnitool("del", "app", "job"))
	env.awaitWorkloadRemoved(a, "job")

	env.sh(a, "ip netns add job && "+cnitool("add", "app", "job"))
	if err := a.StopDaemon(); err != nil {
		env.t.Fatal(err)
	}
	env.checkOutput(a, cnitool("status", "app", "job"), "cannot connect to the heddle daemon")
	env.checkOutput(a, cnitool("del", "app", "job"), "cannot connect to the heddle daemon")
	if err := a.StartDaemon(); err != nil {
		env.t.Fatal(err)
	}
	env.waitFor(slowTimeout, "the attachment is unchanged", func(ctx context.Context) error {
		return a.Run(ctx, "sh", "-c", cnitool("check", "app", "job"))
	})
	// Without its cache cnitool has no DEL to repeat.
	env.sh(a, "rm -r /var/lib/cni/results/* && "+cnitool("gc", "app", "job")+" && ! ip -n job link show eth0 && ip netns del job")
}

// testCNISameName checks that pods with the same name in two Kubernetes namespaces both start and
// get distinct DNS names.
func testCNISameName(env testEnv, m, a *lab.Host) {
	call := func(verb, namespace string) string {
		return fmt.Sprintf(`echo '{"cniVersion": "1.1.0", "name": "app", "network": "app"}' |
			CNI_COMMAND=%s CNI_CONTAINERID=id-%[2]s CNI_NETNS=/run/netns/%[2]s CNI_IFNAME=eth0 \
			CNI_ARGS='K8S_POD_NAME=heddle-db;K8S_POD_NAMESPACE=%[2]s' /opt/cni/bin/heddle-cni`, verb, namespace)
	}
	namespaces := []string{"staging", "prod"}
	for _, ns := range namespaces {
		env.sh(a, "ip netns add "+ns+" && "+call("ADD", ns)+" && "+call("ADD", ns))
	}
	for _, ns := range namespaces {
		var result struct {
			IPs []struct{ Address netip.Prefix }
		}
		if out := env.shell(a.Name(), call("ADD", ns)); json.Unmarshal([]byte(out), &result) != nil || len(result.IPs) == 0 {
			env.t.Fatalf("ADD returned %s", out)
		}
		env.checkOutput(m, "heddle resolve heddle-db."+ns+" --network app", result.IPs[0].Address.Addr().String())
		env.sh(a, call("DEL", ns)+" && ip netns del "+ns)
	}
}

// testCNILeaks adds and deletes 20 containers per round.
func testCNILeaks(env testEnv, _, a *lab.Host) {
	env.heddle(a, "attach", "stays", "--network", "app") // keeps the network on this host
	defer env.heddle(a, "detach", "stays")
	env.waitFor(slowTimeout, "the uplink has its link-local address", func(ctx context.Context) error {
		return a.Run(ctx, "sh", "-c", "ip -6 route show table local | grep 'local fe80.* hd-' && ! ip -6 addr show tentative | grep .")
	})
	const inside = `for n in /run/netns/heddle-*; do nsenter --net=$n sh -c 'ip -o link; bridge fdb; nft -s list ruleset'; done | wc -w`
	before, words := env.inventory(a), env.shell(a.Name(), inside)
	env.sh(a, fmt.Sprintf(`set -e; for i in $(seq %d); do
		ip netns add c$i
		for verb in ADD DEL; do
			echo '{"cniVersion": "1.1.0", "name": "app", "network": "app"}' |
				CNI_COMMAND=$verb CNI_CONTAINERID=c$i CNI_NETNS=/run/netns/c$i CNI_IFNAME=eth0 /opt/cni/bin/heddle-cni >&2
		done
		ip netns del c$i
	done`, 20**rounds))
	env.waitFor(slowTimeout, "nothing is left", func(context.Context) error {
		if now := env.shell(a.Name(), inside); now != words {
			return fmt.Errorf("the listing of the network's namespace has %s words, want %s", now, words)
		}
		return linesError(oracle.Leftovers(before, env.inventory(a)), nil)
	})
}

// testRootless checks that rootless Podman gets a workaround, and that the workaround succeeds for
// a namespace created by an unprivileged user.
func testRootless(env testEnv, m, a *lab.Host) {
	const nobody = "setpriv --reuid 65534 --regid 65534 --clear-groups "
	env.sh(a, "heddle podman install && install -d -m 700 -o 65534 -g 65534 /run/nobody")
	env.checkOutput(a, "cd /; HOME=/run/nobody XDG_RUNTIME_DIR=/run/nobody PATH=$PATH:"+toolsPrefix+"/bin "+nobody+toolsPrefix+
		"/bin/podman --storage-driver vfs --network-backend netavark --network-config-dir /run/nobody/networks network create -d heddle app", "rootless Podman", "--pid")
	env.sh(a, "kill $(cat /run/nobody/libpod/tmp/pause.pid)") // the pause process holds the user namespace open
	env.sh(a, "heddle attach job --network app --pid $("+nobody+"unshare -Urn sh -c 'sleep 1000 >/dev/null & echo $!')")
	env.checkReachable(m, "far", env.endpoint(a, "job"))
	env.heddle(a, "detach", "job")
}

func testContainerd(env testEnv, m, a *lab.Host) {
	env.useContainerd(a)
	env.sh(a, "ctr run --rm --cni --cgroup '' --rootfs /run/root job /bin/ping -c 1 -W 5 "+env.endpoint(m, "far").IPv4.Addr().String())

	// A second container has the ID of the first, and must not get its updates.
	for range 2 {
		job, err := a.Start(lab.Command{Args: []string{"ctr", "run", "--rm", "--cni", "--cgroup", "", "--rootfs", "/run/root", "job", "/bin/sleep", "1000"}})
		env.must(err)
		env.awaitShell(a, "ctr task ls | grep RUNNING")
		name := env.heddle(a, "endpoint", "ls", "--local", "--format", "{{.Name}}")
		env.checkShapers(a, name, "", "")
		env.heddle(a, "endpoint", "update", name, "--rate-in", "7mbit")
		env.sh(a, "ctr task kill -s KILL job")
		<-job.Done()
	}
}

func testPodmanWithCNI(env testEnv, m, a *lab.Host) {
	env.usePodman(a, "cni")
	env.sh(a, "heddle network create back && heddle cni install --network back")
	testPodman(env, m, a, "back")
}

func testPodmanWithNetavark(env testEnv, m, a *lab.Host) {
	env.usePodman(a, "netavark")
	env.sh(a, "heddle podman install && podman network create -d heddle app")
	env.sh(a, "podman network create -d heddle --subnet 10.71.0.0/16 --ip-range 10.71.3.0/24 -o multicast=true made")
	env.checkOutput(m, "heddle network inspect made", "10.71.0.0/16", "10.71.3.0/24", `"Multicast": true`)
	env.checkOutput(a, "podman network create -d heddle -o colour=red bad", "Error", "colour")
	env.sh(a, "podman run -d --name job --network app:service=store,heddle.tags=web+api,rate-in=5mbit,rate-out=1mbit --mac-address 02:00:00:00:00:07 busybox sleep 1000")
	env.checkShapers(a, "job", "5Mbit", "1Mbit")
	env.checkOutput(a, "heddle endpoint ls --local --format '{{.Service}} {{.MAC}} {{.Tags}}'; podman rm -f -t 0 job", "store 02:00:00:00:00:07 [api web]")
	testPodman(env, m, a, "made")
}

// testPodman runs a container in app and temporarily connects it to a second network.
func testPodman(env testEnv, m, a *lab.Host, second string) {
	env.sh(a, "podman run -d --name web --network app --network-alias shop --ip 10.70.0.201 -p 8080:80 busybox httpd -f")
	env.sh(a, "podman exec web ping -c 1 -W 5 far")
	env.checkOutput(a, "podman inspect web", `"IPAddress": "10.70.0.201"`)
	env.checkOutput(m, "heddle resolve shop --network app", "10.70.0.201")
	env.awaitIndexPage(m, a, 8080)
	env.heddle(a, "endpoint", "update", "web", "--network", "app", "--tag-add", "quarantine", "--rate-in", "7mbit")
	env.sh(a, "heddle network connect "+second+" web && podman exec web ip link show heddle0")
	env.sh(a, "podman stop -t 0 web && podman start web && heddle network disconnect "+second+" web")
	env.sh(a, "podman network connect "+second+" web && podman stop -t 0 web && podman start web")
	env.awaitNetworks(a, "web", "app", second)
	env.awaitIndexPage(m, a, 8080)
	env.sh(a, "podman network disconnect "+second+" web")
	env.awaitNetworks(a, "web", "app")
	env.checkReachable(m, "far", env.endpoint(a, "web"))
	env.sh(a, "podman network reload web") // the ports may have been published through the other network
	env.awaitIndexPage(m, a, 8080)
	env.checkOutput(a, "heddle endpoint ls --local --format '{{.Tags}}'", "[quarantine]")
	env.checkShapers(a, "web", "7Mbit", "")
	env.sh(a, "podman rm -f -t 0 web")

	env.sh(a, "podman run -d --name web --network app --ip 10.70.0.201 busybox httpd -f")
	env.checkShapers(a, "web", "", "")
	env.sh(a, "podman rm -f -t 0 web")
}

// awaitNetworks waits until a workload is ready in exactly these networks.
func (env testEnv) awaitNetworks(h *lab.Host, workload string, networks ...string) {
	env.t.Helper()
	env.waitFor(slowTimeout, fmt.Sprintf("%s is in %q", workload, networks), func(ctx context.Context) error {
		var all []cluster.Endpoint
		err := cluster.Daemon(h).Get(ctx, "/v1/endpoints?local=1", &all)
		own := slices.DeleteFunc(slices.Clone(all), func(e cluster.Endpoint) bool { return e.Name != workload })
		if !slices.EqualFunc(own, networks, func(e cluster.Endpoint, n string) bool { return e.Network == n && e.State == "ready" }) {
			return fmt.Errorf("the host has %+v, %v", all, err)
		}
		return err
	})
}
