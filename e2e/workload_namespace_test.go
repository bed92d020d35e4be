//go:build linux

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// holdsPort53 is a release whose resolver listens on port 53 inside workloads.
const holdsPort53 = "70a99a4426e9b68d84ed04ff94dc8e83bf4bf8a2"

// hostPrograms are the flags with which a container can run the host's dynamically linked binaries.
var hostPrograms = strings.Fields("-v /usr:/usr:ro -v /lib:/lib:ro -v /lib64:/lib64:ro -v /etc/passwd:/etc/passwd:ro -v /etc/group:/etc/group:ro")

// inContainer returns a command line that runs a probe in a container's network namespace.
func (w engines) inContainer(h *lab.Host, container string, args []string) []string {
	w.t.Helper()
	c, err := w.on[h].Container(w.t.Context(), container)
	w.must(err)
	return append([]string{"nsenter", "--net=" + c.NetworkSettings.SandboxKey}, args...)
}

// dnsmasq binds the wildcard addresses in a new container, and in one that predates an upgrade.
func TestDNSServerInContainer(t *testing.T) {
	t.Parallel()
	needDocker(t)
	testenv.NeedTools(t, "dnsmasq", "nft")
	current, err := cluster.Bin()
	if err != nil {
		t.Fatal(err)
	}
	old := filepath.Dir(build(t, holdsPort53))
	hosts := start(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{Bin: old}})
	w := hosts.dock(hosts.Workers())
	m, a := w.Host(1), w.Host(2)
	w.shown("app", "--ipv6")
	far := w.attach(m, "far", "app").IPv4.Addr()
	const local = "old.app.heddle.internal" // a restarted daemon knows it before it has heard from other nodes
	w.resolves(a, "old", local, w.runs(a, "old", "app", hostPrograms...))

	// One UDP socket sends queries throughout, and must get every answer.
	args := w.inContainer(a, "old", probe.Args("ask", "-server", "127.0.0.11", "-every", "20ms", "-wait", "20s", local))
	report, err := os.Create(filepath.Join(t.TempDir(), "report"))
	w.must(err)
	defer report.Close()
	client, err := a.Start(lab.Command{Args: args, Stderr: report})
	w.must(err)
	w.awaitShell(a, "docker exec old netstat -un | grep -F 127.0.0.11:53")
	w.must(a.StopDaemon())
	a.Install(filepath.Join(current, "heddle"))
	w.must(a.StartDaemon())
	w.awaitShell(a, "! docker exec old netstat -ltun | grep ':53 '")

	const dnsmasq = "/usr/sbin/dnsmasq --pid-file --host-record=printer.test,192.0.2.7"
	w.sh(a, "docker exec old "+dnsmasq)
	w.sh(a, "docker run -d --name new --network app --stop-signal KILL "+strings.Join(hostPrograms, " ")+" busybox "+dnsmasq+" -k")
	serve := func() {
		t.Helper()
		for _, name := range []string{"old", "new"} {
			w.awaitShell(a, "test $(docker exec "+name+" netstat -ltun | grep -cE ' (0.0.0.0|::):53 ') = 4")
			for _, ip := range addrs(w.endpointAt(a, name)) {
				for _, tcp := range []string{"-tcp=false", "-tcp"} {
					ask := strings.Join(in("far", probe.Args("ask", "-server", ip.String(), tcp)), " ")
					w.awaitShell(m, ask+" printer.test | grep -F 192.0.2.7")
					w.awaitShell(m, ask+" far.heddle.internal | grep -F "+far.String()) // forwarded to 127.0.0.11
				}
			}
		}
	}
	serve()
	w.must(client.Signal(unix.SIGINT))
	if err := client.Wait(t.Context()); err != nil {
		said, _ := os.ReadFile(report.Name())
		t.Errorf("queries were lost: %s", said)
	}
	w.restartDaemon(a)
	serve()

	// Docker's resolver takes over when a container leaves its last heddle network.
	w.docker(a, "network", "create", "plain")
	w.docker(a, "network", "connect", "plain", "new")
	w.docker(a, "network", "disconnect", "app", "new")
	w.awaitShell(a, "test $(docker exec new netstat -lun | grep -cF 127.0.0.11:) = 1")
	w.resolves(a, "new", "new", w.addr(a, "new", "plain"))
	w.docker(a, "rm", "-f", "old", "new")
	w.docker(a, "network", "rm", "plain")

	// A macvlan workload has heddle's resolver in its namespace, too.
	lan := w.network(a, "--driver", "macvlan", "--subnet", "10.77.0.0/24")
	self := w.attach(a, "pihole", lan).IPv4.Addr()
	server, err := a.Start(lab.Command{Args: in("pihole", strings.Fields(dnsmasq+" -k"))})
	w.must(err)
	defer func() { _ = server.Kill() }()
	ask := strings.Join(in("pihole", probe.Args("ask", "-tcp", "-server", self.String())), " ")
	w.awaitShell(a, ask+" pihole.heddle.internal | grep -F "+self.String())
	w.sh(a, "ip netns exec pihole nft delete table inet heddle-names")
	w.awaitShell(a, "ip netns exec pihole nft list table inet heddle-names")
	w.awaitShell(a, ask+" pihole.heddle.internal | grep -F "+self.String())
}

// endpointAt waits until a host lists a container's endpoint under the container's name.
func (w engines) endpointAt(h *lab.Host, container string) cluster.Endpoint {
	w.t.Helper()
	w.awaitShell(h, "heddle endpoint inspect "+container)
	return w.endpoint(h, container)
}

func TestWorkloadSysctls(t *testing.T) {
	t.Parallel()
	needDocker(t)
	testenv.NeedTools(t, "dockerd", "docker")
	hosts := start(t, cluster.Config{Managers: 1, Workers: 2})
	m, current, system := hosts.Host(1), hosts.Host(2), hosts.Host(3)
	w := hosts.dockWith(hosts.Workers(), func(h *lab.Host) *dockerd.Engine {
		e := dockerd.New(h)
		e.System = h == system
		return e
	})
	w.shown("app", "--ipv6", "--allow-source", "192.168.50.0/24")
	far := w.attach(m, "far", "app")
	const off = "--sysctl=net.ipv6.conf.all.disable_ipv6=1"
	type container struct {
		host *lab.Host
		name string
		ipv6 bool
	}
	var all []container
	for _, h := range w.Workers() {
		w.runs(h, "off-"+h.Name(), "app", off)
		w.runs(h, "none-"+h.Name(), "none")
		w.runs(h, "none-off-"+h.Name(), "none", off)
		w.ok(h, "attach", "--container", "none-"+h.Name(), "--network", "app")
		w.ok(h, "attach", "--container", "none-off-"+h.Name(), "--network", "app")
		all = append(all, container{h, "off-" + h.Name(), false},
			container{h, "none-" + h.Name(), true}, container{h, "none-off-" + h.Name(), false})
	}
	w.runs(current, "interface", "app")
	w.must(current.Run(t.Context(), w.inContainer(current, "interface", []string{"sysctl", "-w", "net.ipv6.conf.eth0.disable_ipv6=1"})...))
	all = append(all, container{current, "interface", false})
	if e := w.endpointAt(current, "off-"+current.Name()); e.IPv6.IsValid() {
		t.Errorf("a container without IPv6 is published at %s", e.IPv6)
	}

	vpn := w.attach(current, "vpn", "app", "--allow-source", "192.168.50.0/24")
	w.sh(current, `set -e; ip netns add behind; ip netns exec vpn sysctl -qw net.ipv4.ip_forward=1
		ip -n vpn link add tun0 up type veth peer name eth0 netns behind; ip -n vpn addr add 192.168.50.1/24 dev tun0
		ip -n behind addr add 192.168.50.2/24 dev eth0; ip -n behind link set eth0 up; ip -n behind route add default via 192.168.50.1`)
	w.sh(m, fmt.Sprintf("ip -n far route add 192.168.50.0/24 via %s", vpn.IPv4.Addr()))

	// A daemon reads and repairs everything when it starts, and an attach waits for that.
	for _, h := range w.Workers() {
		w.restartDaemon(h)
		w.attach(h, "later-"+h.Name(), "app")
	}
	w.awaitShell(current, strings.Join(in("behind", probe.Args("ping", far.IPv4.Addr().String())), " "))
	w.sh(current, "test $(ip netns exec vpn sysctl -n net.ipv4.ip_forward) = 1 && ip netns del behind")
	for _, c := range all {
		w.docker(c.host, "exec", c.name, "ping", "-c", "1", "-W", "20", far.IPv4.Addr().String())
		if got := w.docker(c.host, "exec", c.name, "ip", "addr", "show", "eth0"); strings.Contains(got, "inet6") != c.ipv6 {
			t.Errorf("%s: want IPv6 %v, got:\n%s", c.name, c.ipv6, got)
		}
		w.docker(c.host, "rm", "-f", c.name)
	}
}
