//go:build linux

package containers

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/oracle"
)

// Runtimes that execute a plugin for each call attach containers on the second host to network app.
// The first host has a workload named far in that network.
func TestRuntimes(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, a := env.Host(1), env.Host(2)
	env.PrepareForRuntimes(a)
	env.Heddle(m, "network", "create", "app", "--ipv6", "--subnet", "10.70.0.0/24")
	env.Attach(m, "far", "app")
	env.HeddleFails(a, 1, []string{"missing"}, "cni", "install", "--network", "missing")
	env.Heddle(a, "cni", "install", "--network", "app")
	env.Heddle(a, "cni", "install", "--network", "app")
	env.Sh(a, "sed -i /bandwidth/d /etc/cni/net.d/heddle-app.conflist") // as earlier versions wrote it
	env.Heddle(a, "cni", "install", "--network", "app")
	env.Sh(a, "echo >> /etc/cni/net.d/heddle-app.conflist")
	env.HeddleFails(a, 1, []string{"--force"}, "cni", "install", "--network", "app")
	env.Heddle(a, "cni", "install", "--network", "app", "--force")
	for _, c := range []struct {
		name string
		run  func(env harness.Env, m, a *lab.Host)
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
			env := env.InSubtest(t)
			c.run(env, m, a)
			if left := env.Heddle(a, "endpoint", "ls", "--local", "--format", "{{.Name}}"); left != "" {
				t.Errorf("leftover endpoints: %s", left)
			}
		})
	}
}

// cnitool returns a shell command that calls the plugins of a configuration for a namespace in
// /run/netns.
func cnitool(verb, config, workload string) string {
	return fmt.Sprintf("CNI_PATH=/opt/cni/bin:/usr/lib/cni CNI_ARGS='IgnoreUnknown=1;HEDDLE_NAME=%[4]s' %[1]s/go/cnitool %[2]s %[3]s /run/netns/%[4]s", harness.ToolsPrefix, verb, config, workload)
}

func testCNITool(env harness.Env, m, a *lab.Host) {
	env.Sh(a, "ip netns add job && "+cnitool("status", "app", "job")+" && "+cnitool("del", "app", "job"))
	out := env.Shell(a.Name(), cnitool("add", "app", "job"))
	var result struct {
		CNIVersion string
		IPs        []struct{ Address netip.Prefix }
	}
	e := env.Endpoint(a, "job")
	if json.Unmarshal([]byte(out), &result) != nil || result.CNIVersion != "1.1.0" || len(result.IPs) != 2 || result.IPs[0].Address != e.IPv4 || result.IPs[1].Address != e.IPv6 {
		env.T.Fatalf("the endpoint is %+v, but ADD returned %s", e, out)
	}
	env.CheckReachable(m, "far", e)
	env.CheckOutput(a, cnitool("add", "app", "job"), out)
	env.Sh(a, cnitool("check", "app", "job")+" && heddle detach job")
	env.CheckOutput(a, cnitool("check", "app", "job"), "has no interface eth0")
	env.Sh(a, `CAP_ARGS='{"bandwidth": {"ingressRate": 5000000, "ingressBurst": 4294967295, "egressRate": 1000000, "egressBurst": 100000}}' `+cnitool("add", "app", "job"))
	env.CheckShapers(a, "job", "5Mbit", "1Mbit")
	env.Sh(a, cnitool("del", "app", "job"))
	env.Sh(a, "ip -n job link add eth0 type bridge")
	env.CheckOutput(a, cnitool("add", "app", "job"), "already has an interface eth0")
	env.Sh(a, cnitool("del", "app", "job")+" && ip -n job link del eth0 && ip netns del job")
}

// testCNIChain uses a plugin list like the one in Nomad's documentation.
func testCNIChain(env harness.Env, m, a *lab.Host) {
	env.WriteFile(a, "/etc/cni/net.d/zz.conflist", `{"cniVersion": "1.0.0", "name": "chain", "plugins": [
		{"type": "loopback"},
		{"type": "heddle-cni", "network": "app", "capabilities": {"portMappings": true, "ips": true, "mac": true}},
		{"type": "portmap", "capabilities": {"portMappings": true}, "snat": true},
		{"type": "bandwidth", "capabilities": {"bandwidth": true}},
		{"type": "tuning", "sysctl": {"net.core.somaxconn": "777"}}]}`)
	const capArgs = `CAP_ARGS='{"ips": ["10.70.0.200/24"], "mac": "02:00:00:00:00:c8", "portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]}' `
	env.Sh(a, "ip netns add job && "+capArgs+cnitool("add", "chain", "job"))
	env.CheckOutput(a, "ip -n job addr; ip netns exec job cat /proc/sys/net/core/somaxconn", "10.70.0.200/24", "02:00:00:00:00:c8", "777")
	p, err := a.Start(lab.Command{Args: harness.InNetns("job", []string{"busybox", "httpd", "-f", "-h", "/run/root"})})
	if err != nil {
		env.T.Fatal(err)
	}
	awaitIndexPage(env, m, a, 8080)
	_ = p.Signal(unix.SIGKILL)
	<-p.Done()
	env.Sh(a, capArgs+cnitool("del", "chain", "job"))
	env.CheckOutput(a, `CAP_ARGS='{"bandwidth": {"egressRate": 1000000, "egressBurst": 100000}}' `+cnitool("add", "chain", "job"), `type="bandwidth" failed`)
	env.Sh(a, cnitool("del", "chain", "job")+" && ip netns del job && rm /etc/cni/net.d/zz.conflist")
}

// awaitIndexPage waits until a published port on a host serves /run/root/index.html.
func awaitIndexPage(env harness.Env, from, at *lab.Host, port uint16) {
	env.T.Helper()
	env.WaitFor(harness.SlowTimeout, "the published port answers", func(ctx context.Context) error {
		out, err := from.Output(ctx, "curl", "-sS", "-m", "2", "http://"+netip.AddrPortFrom(at.Addr(), port).String())
		if err == nil && out != "hello\n" {
			err = errors.New(out)
		}
		return err
	})
}

func testCNIFaults(env harness.Env, _, a *lab.Host) {
	env.CheckOutput(a, cnitool("add", "app", "job"), "failed (add)", "/run/netns/job")
	env.Sh(a, "ip netns add job && "+cnitool("add", "app", "job")+" && ip netns del job && "+cnitool("del", "app", "job"))
	env.AwaitWorkloadRemoved(a, "job")

	env.Sh(a, "ip netns add job && "+cnitool("add", "app", "job"))
	if err := a.StopDaemon(); err != nil {
		env.T.Fatal(err)
	}
	env.CheckOutput(a, cnitool("status", "app", "job"), "cannot connect to the heddle daemon")
	env.CheckOutput(a, cnitool("del", "app", "job"), "cannot connect to the heddle daemon")
	if err := a.StartDaemon(); err != nil {
		env.T.Fatal(err)
	}
	env.WaitFor(harness.SlowTimeout, "the attachment is unchanged", func(ctx context.Context) error {
		return a.Run(ctx, "sh", "-c", cnitool("check", "app", "job"))
	})
	// Without its cache cnitool has no DEL to repeat.
	env.Sh(a, "rm -r /var/lib/cni/results/* && "+cnitool("gc", "app", "job")+" && ! ip -n job link show eth0 && ip netns del job")
}

// testCNISameName checks that pods with the same name in two Kubernetes namespaces both start and
// get distinct DNS names.
func testCNISameName(env harness.Env, m, a *lab.Host) {
	call := func(verb, namespace string) string {
		return fmt.Sprintf(`echo '{"cniVersion": "1.1.0", "name": "app", "network": "app"}' |
			CNI_COMMAND=%s CNI_CONTAINERID=id-%[2]s CNI_NETNS=/run/netns/%[2]s CNI_IFNAME=eth0 \
			CNI_ARGS='K8S_POD_NAME=heddle-db;K8S_POD_NAMESPACE=%[2]s' /opt/cni/bin/heddle-cni`, verb, namespace)
	}
	namespaces := []string{"staging", "prod"}
	for _, ns := range namespaces {
		env.Sh(a, "ip netns add "+ns+" && "+call("ADD", ns)+" && "+call("ADD", ns))
	}
	for _, ns := range namespaces {
		var result struct {
			IPs []struct{ Address netip.Prefix }
		}
		if out := env.Shell(a.Name(), call("ADD", ns)); json.Unmarshal([]byte(out), &result) != nil || len(result.IPs) == 0 {
			env.T.Fatalf("ADD returned %s", out)
		}
		env.CheckOutput(m, "heddle resolve heddle-db."+ns+" --network app", result.IPs[0].Address.Addr().String())
		env.Sh(a, call("DEL", ns)+" && ip netns del "+ns)
	}
}

// testCNILeaks adds and deletes 20 containers per round.
func testCNILeaks(env harness.Env, _, a *lab.Host) {
	env.Heddle(a, "attach", "stays", "--network", "app") // keeps the network on this host
	defer env.Heddle(a, "detach", "stays")
	env.WaitFor(harness.SlowTimeout, "the uplink has its link-local address", func(ctx context.Context) error {
		return a.Run(ctx, "sh", "-c", "ip -6 route show table local | grep 'local fe80.* hd-' && ! ip -6 addr show tentative | grep .")
	})
	const inside = `for n in /run/netns/heddle-*; do nsenter --net=$n sh -c 'ip -o link; bridge fdb; nft -s list ruleset'; done | wc -w`
	before, words := env.Inventory(a), env.Shell(a.Name(), inside)
	env.Sh(a, fmt.Sprintf(`set -e; for i in $(seq %d); do
		ip netns add c$i
		for verb in ADD DEL; do
			echo '{"cniVersion": "1.1.0", "name": "app", "network": "app"}' |
				CNI_COMMAND=$verb CNI_CONTAINERID=c$i CNI_NETNS=/run/netns/c$i CNI_IFNAME=eth0 /opt/cni/bin/heddle-cni >&2
		done
		ip netns del c$i
	done`, 20**harness.Rounds))
	env.WaitFor(harness.SlowTimeout, "nothing is left", func(context.Context) error {
		if now := env.Shell(a.Name(), inside); now != words {
			return fmt.Errorf("the listing of the network's namespace has %s words, want %s", now, words)
		}
		return harness.LinesError(oracle.Leftovers(before, env.Inventory(a)), nil)
	})
}

// testRootless checks that rootless Podman gets a workaround, and that the workaround succeeds for
// a namespace created by an unprivileged user.
func testRootless(env harness.Env, m, a *lab.Host) {
	const nobody = "setpriv --reuid 65534 --regid 65534 --clear-groups "
	env.Sh(a, lab.PublicBin+"/heddle podman install && install -d -m 700 -o 65534 -g 65534 /run/nobody")
	env.CheckOutput(a, "cd /; HOME=/run/nobody XDG_RUNTIME_DIR=/run/nobody PATH=$PATH:"+harness.ToolsPrefix+"/bin "+nobody+harness.ToolsPrefix+
		"/bin/podman --storage-driver vfs --network-backend netavark --network-config-dir /run/nobody/networks network create -d heddle app", "rootless Podman", "--pid")
	env.Sh(a, "kill $(cat /run/nobody/libpod/tmp/pause.pid)") // the pause process holds the user namespace open
	env.Sh(a, "heddle attach job --network app --pid $("+nobody+"unshare -Urn sh -c 'sleep 1000 >/dev/null & echo $!')")
	env.CheckReachable(m, "far", env.Endpoint(a, "job"))
	env.Heddle(a, "detach", "job")
}

func testContainerd(env harness.Env, m, a *lab.Host) {
	env.UseContainerd(a)
	env.Sh(a, "ctr run --rm --cni --cgroup '' --rootfs /run/root job /bin/ping -c 1 -W 5 "+env.Endpoint(m, "far").IPv4.Addr().String())

	// A second container has the ID of the first, and must not get its updates.
	for range 2 {
		job, err := a.Start(lab.Command{Args: []string{"ctr", "run", "--rm", "--cni", "--cgroup", "", "--rootfs", "/run/root", "job", "/bin/sleep", "1000"}})
		env.Must(err)
		env.AwaitShell(a, "ctr task ls | grep RUNNING")
		name := env.Heddle(a, "endpoint", "ls", "--local", "--format", "{{.Name}}")
		env.CheckShapers(a, name, "", "")
		env.Heddle(a, "endpoint", "update", name, "--rate-in", "7mbit")
		env.Sh(a, "ctr task kill -s KILL job")
		<-job.Done()
	}
}

func testPodmanWithCNI(env harness.Env, m, a *lab.Host) {
	env.UsePodman(a, "cni")
	env.Sh(a, "heddle network create back && heddle cni install --network back")
	testPodman(env, m, a, "back")
}

func testPodmanWithNetavark(env harness.Env, m, a *lab.Host) {
	env.UsePodman(a, "netavark")
	env.Sh(a, "heddle podman install && podman network create -d heddle app")
	env.Sh(a, "podman network create -d heddle --subnet 10.71.0.0/16 --ip-range 10.71.3.0/24 -o multicast=true made")
	env.CheckOutput(m, "heddle network inspect made", "10.71.0.0/16", "10.71.3.0/24", `"Multicast": true`)
	env.CheckOutput(a, "podman network create -d heddle -o colour=red bad", "Error", "colour")
	env.Sh(a, "podman run -d --name job --network app:service=store,heddle.tags=web+api,rate-in=5mbit,rate-out=1mbit --mac-address 02:00:00:00:00:07 busybox sleep 1000")
	env.CheckShapers(a, "job", "5Mbit", "1Mbit")
	env.CheckOutput(a, "heddle endpoint ls --local --format '{{.Service}} {{.MAC}} {{.Tags}}'; podman rm -f -t 0 job", "store 02:00:00:00:00:07 [api web]")
	testPodman(env, m, a, "made")
}

// testPodman runs a container in app and temporarily connects it to a second network.
func testPodman(env harness.Env, m, a *lab.Host, second string) {
	env.Sh(a, "podman run -d --name web --network app --network-alias shop --ip 10.70.0.201 -p 8080:80 busybox httpd -f")
	env.Sh(a, "podman exec web ping -c 1 -W 5 far")
	env.CheckOutput(a, "podman inspect web", `"IPAddress": "10.70.0.201"`)
	env.CheckOutput(m, "heddle resolve shop --network app", "10.70.0.201")
	awaitIndexPage(env, m, a, 8080)
	env.Heddle(a, "endpoint", "update", "web", "--network", "app", "--tag-add", "quarantine", "--rate-in", "7mbit")
	env.Sh(a, "heddle network connect "+second+" web && podman exec web ip link show heddle0")
	env.Sh(a, "podman stop -t 0 web && podman start web && heddle network disconnect "+second+" web")
	env.Sh(a, "podman network connect "+second+" web && podman stop -t 0 web && podman start web")
	env.AwaitNetworks(a, "web", "app", second)
	awaitIndexPage(env, m, a, 8080)
	env.Sh(a, "podman network disconnect "+second+" web")
	env.AwaitNetworks(a, "web", "app")
	env.CheckReachable(m, "far", env.Endpoint(a, "web"))
	env.Sh(a, "podman network reload web") // the ports may have been published through the other network
	awaitIndexPage(env, m, a, 8080)
	env.CheckOutput(a, "heddle endpoint ls --local --format '{{.Tags}}'", "[quarantine]")
	env.CheckShapers(a, "web", "7Mbit", "")
	env.Sh(a, "podman rm -f -t 0 web")

	env.Sh(a, "podman run -d --name web --network app --ip 10.70.0.201 busybox httpd -f")
	env.CheckShapers(a, "web", "", "")
	env.Sh(a, "podman rm -f -t 0 web")
}
