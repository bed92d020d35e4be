//go:build linux

package containers

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// hostBinaryMounts are the flags with which a container can run the host's dynamically linked
// binaries.
var hostBinaryMounts = strings.Fields("-v /usr:/usr:ro -v /lib:/lib:ro -v /lib64:/lib64:ro -v /etc/passwd:/etc/passwd:ro -v /etc/group:/etc/group:ro")

// inContainer returns a command line that runs a probe in a container's network namespace.
func inContainer(env harness.DockerEnv, h *lab.Host, container string, args []string) []string {
	env.T.Helper()
	c, err := env.Engines[h].Container(env.T.Context(), container)
	env.Must(err)
	return append([]string{"nsenter", "--net=" + c.NetworkSettings.SandboxKey}, args...)
}

// dnsmasq binds the wildcard addresses in a new container, and in one that predates an upgrade.
func TestDNSServerInContainer(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	testenv.NeedTools(t, "dnsmasq", "nft")
	current, err := cluster.Bin()
	if err != nil {
		t.Fatal(err)
	}
	old := filepath.Dir(harness.Release(t))
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{Bin: old}})
	env := hosts.StartEngines(hosts.Workers())
	m, a := env.Host(1), env.Host(2)
	env.CreateSharedNetwork("app", "--ipv6")
	far := env.Attach(m, "far", "app").IPv4.Addr()
	const local = "old.app.heddle.internal" // a restarted daemon knows it before it has heard from other nodes
	awaitResolves(env, a, "old", local, env.RunContainer(a, "old", "app", hostBinaryMounts...))

	// One UDP socket sends queries throughout, and must get every answer.
	args := inContainer(env, a, "old", probe.Args("ask", "-server", "127.0.0.11", "-every", "20ms", "-wait", "20s", local))
	report, err := os.Create(filepath.Join(t.TempDir(), "report"))
	env.Must(err)
	defer report.Close()
	client, err := a.Start(lab.Command{Args: args, Stderr: report})
	env.Must(err)
	env.AwaitShell(a, "docker exec old netstat -un | grep -F 127.0.0.11:53")
	env.Must(a.StopDaemon())
	a.Install(filepath.Join(current, "heddle"))
	env.Must(a.StartDaemon())
	env.AwaitShell(a, "! docker exec old netstat -ltun | grep ':53 '")

	const dnsmasq = "/usr/sbin/dnsmasq --pid-file --host-record=printer.test,192.0.2.7"
	env.Sh(a, "docker exec old "+dnsmasq)
	env.Sh(a, "docker run -d --name new --network app --stop-signal KILL "+strings.Join(hostBinaryMounts, " ")+" busybox "+dnsmasq+" -k")
	serve := func() {
		t.Helper()
		for _, name := range []string{"old", "new"} {
			env.AwaitShell(a, "test $(docker exec "+name+" netstat -ltun | grep -cE ' (0.0.0.0|::):53 ') = 4")
			for _, ip := range harness.EndpointAddrs(awaitContainerEndpoint(env, a, name)) {
				for _, tcp := range []string{"-tcp=false", "-tcp"} {
					ask := strings.Join(harness.InNetns("far", probe.Args("ask", "-server", ip.String(), tcp)), " ")
					env.AwaitShell(m, ask+" printer.test | grep -F 192.0.2.7")
					env.AwaitShell(m, ask+" far.heddle.internal | grep -F "+far.String()) // forwarded to 127.0.0.11
				}
			}
		}
	}
	serve()
	env.Must(client.Signal(unix.SIGINT))
	if err := client.Wait(t.Context()); err != nil {
		output, _ := os.ReadFile(report.Name())
		t.Errorf("queries were lost: %s", output)
	}
	env.RestartDaemon(a)
	serve()

	// Docker's resolver takes over when a container leaves its last heddle network.
	env.Docker(a, "network", "create", "plain")
	env.Docker(a, "network", "connect", "plain", "new")
	env.Docker(a, "network", "disconnect", "app", "new")
	env.AwaitShell(a, "test $(docker exec new netstat -lun | grep -cF 127.0.0.11:) = 1")
	awaitResolves(env, a, "new", "new", env.ContainerAddr(a, "new", "plain"))
	env.Docker(a, "rm", "-f", "old", "new")
	env.Docker(a, "network", "rm", "plain")

	// A macvlan workload has heddle's resolver in its namespace, too.
	lan := env.CreateNetwork(a, "--driver", "macvlan", "--subnet", "10.77.0.0/24")
	self := env.Attach(a, "pihole", lan).IPv4.Addr()
	server, err := a.Start(lab.Command{Args: harness.InNetns("pihole", strings.Fields(dnsmasq+" -k"))})
	env.Must(err)
	defer func() { _ = server.Kill() }()
	ask := strings.Join(harness.InNetns("pihole", probe.Args("ask", "-tcp", "-server", self.String())), " ")
	env.AwaitShell(a, ask+" pihole.heddle.internal | grep -F "+self.String())
	env.Sh(a, "ip netns exec pihole nft delete table inet heddle-names")
	env.AwaitShell(a, "ip netns exec pihole nft list table inet heddle-names")
	env.AwaitShell(a, ask+" pihole.heddle.internal | grep -F "+self.String())
}

// awaitContainerEndpoint waits until a host lists a container's endpoint under the container's
// name.
func awaitContainerEndpoint(env harness.DockerEnv, h *lab.Host, container string) cluster.Endpoint {
	env.T.Helper()
	env.AwaitShell(h, "heddle endpoint inspect "+container)
	return env.Endpoint(h, container)
}

func TestWorkloadSysctls(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	testenv.NeedTools(t, "dockerd", "docker")
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
	m, current, system := hosts.Host(1), hosts.Host(2), hosts.Host(3)
	env := hosts.StartEnginesWith(hosts.Workers(), func(h *lab.Host) *dockerd.Engine {
		e := dockerd.New(h)
		e.System = h == system
		return e
	})
	env.CreateSharedNetwork("app", "--ipv6", "--allow-source", "192.168.50.0/24")
	far := env.Attach(m, "far", "app")
	const off = "--sysctl=net.ipv6.conf.all.disable_ipv6=1"
	type container struct {
		host *lab.Host
		name string
		ipv6 bool
	}
	var all []container
	for _, h := range env.Workers() {
		env.RunContainer(h, "off-"+h.Name(), "app", off)
		env.RunContainer(h, "none-"+h.Name(), "none")
		env.RunContainer(h, "none-off-"+h.Name(), "none", off)
		env.Heddle(h, "attach", "--container", "none-"+h.Name(), "--network", "app")
		env.Heddle(h, "attach", "--container", "none-off-"+h.Name(), "--network", "app")
		all = append(all, container{h, "off-" + h.Name(), false},
			container{h, "none-" + h.Name(), true}, container{h, "none-off-" + h.Name(), false})
	}
	env.RunContainer(current, "interface", "app")
	env.Must(current.Run(t.Context(), inContainer(env, current, "interface", []string{"sysctl", "-w", "net.ipv6.conf.eth0.disable_ipv6=1"})...))
	all = append(all, container{current, "interface", false})
	if e := awaitContainerEndpoint(env, current, "off-"+current.Name()); e.IPv6.IsValid() {
		t.Errorf("a container without IPv6 is published at %s", e.IPv6)
	}

	vpn := env.Attach(current, "vpn", "app", "--allow-source", "192.168.50.0/24")
	env.Sh(current, `set -e; ip netns add behind; ip netns exec vpn sysctl -qw net.ipv4.ip_forward=1
		ip -n vpn link add tun0 up type veth peer name eth0 netns behind; ip -n vpn addr add 192.168.50.1/24 dev tun0
		ip -n behind addr add 192.168.50.2/24 dev eth0; ip -n behind link set eth0 up; ip -n behind route add default via 192.168.50.1`)
	env.Sh(m, fmt.Sprintf("ip -n far route add 192.168.50.0/24 via %s", vpn.IPv4.Addr()))

	// A daemon reads and repairs everything when it starts, and an attach waits for that.
	for _, h := range env.Workers() {
		env.RestartDaemon(h)
		env.Attach(h, "later-"+h.Name(), "app")
	}
	env.AwaitShell(current, strings.Join(harness.InNetns("behind", probe.Args("ping", far.IPv4.Addr().String())), " "))
	env.Sh(current, "test $(ip netns exec vpn sysctl -n net.ipv4.ip_forward) = 1 && ip netns del behind")
	for _, c := range all {
		env.Docker(c.host, "exec", c.name, "ping", "-c", "1", "-W", "20", far.IPv4.Addr().String())
		if got := env.Docker(c.host, "exec", c.name, "ip", "addr", "show", "eth0"); strings.Contains(got, "inet6") != c.ipv6 {
			t.Errorf("%s: want IPv6 %v, got:\n%s", c.name, c.ipv6, got)
		}
		env.Docker(c.host, "rm", "-f", c.name)
	}
}
