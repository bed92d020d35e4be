//go:build linux

package networks

import (
	"context"
	"os"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// Each invalid request fails with a one-line error that names the problem and the remedy, and
// creates nothing.
//
//heddle:tier core
func TestBadInput(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	h := env.Host(4)
	net := env.CreateNetwork(h, "--subnet", "10.30.0.0/24")
	env.Attach(h, "taken", net)
	far := env.Attach(env.Host(5), "far", net)
	if err := h.Run(t.Context(), "ip", "netns", "add", "occupied"); err != nil {
		t.Fatal(err)
	}
	defer h.Run(context.Background(), "ip", "netns", "del", "occupied")
	if err := h.Run(t.Context(), harness.InNetns("occupied", []string{"ip", "link", "add", "eth0", "type", "bridge"})...); err != nil {
		t.Fatal(err)
	}
	long := strings.Repeat("n", 64)
	before := describeHost(env, h)
	for _, c := range []struct {
		name string
		code int
		args string
		want []string
	}{
		{"attach to an unknown network", 1, "attach a --network nowhere", []string{"nowhere", "network (ls|create)"}},
		{"attach without a network", 2, "attach a", []string{"--network"}},
		{"inspect an unknown network", 1, "network inspect nowhere", []string{"nowhere"}},
		{"remove an unknown network", 1, "network rm nowhere", []string{"nowhere"}},
		{"detach an unknown workload", 1, "detach nobody", []string{"nobody"}},
		{"duplicate network name", 1, "network create " + net, []string{net, "another name|taken|exists"}},
		{"malformed CIDR", 2, "network create n --subnet 10.1.0.0/33", []string{"10.1.0.0/33"}},
		{"subnet with host bits", 2, "network create n --subnet 10.1.0.1/24", []string{"10.1.0.0/24"}},
		{"overlapping subnets", 2, "network create n --subnet 10.1.0.0/16 --subnet 10.1.2.0/24", []string{"overlap"}},
		{"unknown driver", 1, "network create n -d swarm", []string{"swarm", "overlay"}},
		{"unknown option", 2, "network create n -o speed=9", []string{"speed"}},
		{"invalid MTU", 2, "network create n -o mtu=big", []string{"mtu"}},
		{"no address family", 2, "network create n --ipv4=false", []string{"--ipv6"}},
		{"network name of 64 characters", 2, "network create " + long, []string{"63"}},
		{"network name with a slash", 2, "network create a/b", []string{"a/b"}},
		{"workload name of 64 characters", 2, "attach " + long + " --network " + net, []string{"63"}},
		{"workload name with an invalid character", 2, "attach a!b --network " + net, []string{"a!b"}},
		{"address outside the subnet", 1, "attach a --network " + net + " --ip 203.0.113.9", []string{"203.0.113.9"}},
		{"address in another node's lease", 1, "attach a --network " + net + " --ip " + far.IPv4.Addr().String(), []string{far.IPv4.Addr().String(), "n5"}},
		{"malformed address", 2, "attach a --network " + net + " --ip 10.1", []string{"10.1"}},
		{"IPv6 address in an IPv4 network", 1, "attach a --network " + net + " --ip6 fd00::7", []string{"fd00::7|IPv6"}},
		{"multicast MAC", 2, "attach a --network " + net + " --mac 01:00:5e:00:00:01", []string{"01:00:5e:00:00:01"}},
		{"gateway's MAC", 1, "attach a --network " + net + " --mac 02:68:65:64:00:01", []string{"gateway"}},
		{"missing namespace", 1, "attach a --network " + net + " --netns /run/netns/none", []string{"/run/netns/none"}},
		{"file that is not a namespace", 1, "attach a --network " + net + " --netns /etc/hostname", []string{"/etc/hostname"}},
		{"missing process", 1, "attach a --network " + net + " --pid 999999", []string{"999999"}},
		{"process in the host namespace", 1, "attach a --network " + net + " --pid 1", []string{"--host"}},
		{"interface name in use", 1, "attach a --network " + net + " --netns /run/netns/occupied --ifname eth0", []string{"eth0"}},
		{"two targets", 2, "attach a --network " + net + " --netns occupied --pid 1", []string{"--netns", "--pid"}},
		{"second init", 1, "init", []string{"cluster", "leave"}},
		{"second join", 1, "join 192.168.77.1 --token HDL1-x", []string{""}},
		{"unknown command", 2, "netwrok ls", []string{"netwrok"}},
		{"unknown flag", 2, "network ls --frmat json", []string{"frmat"}},
		{"unknown node", 1, "node inspect nobody", []string{"nobody"}},
		{"invalid token role", 2, "token create king", []string{"king"}},
		{"run without a command", 2, "run --network " + net, []string{"--"}},
		{"run a missing executable", 127, "run --network " + net + " -- no-such-program", []string{"no-such-program"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			env := env
			env.T = t
			env.HeddleFails(h, c.code, c.want, strings.Fields(c.args)...)
			if after := describeHost(env, h); after != before {
				t.Errorf("the failed request changed the host:\nbefore\n%s\nafter\n%s", before, after)
			}
		})
	}
}

// describeHost returns a host's networks, endpoints, nodes, namespaces and interfaces as text.
func describeHost(env harness.Env, h *lab.Host) string {
	env.T.Helper()
	var b strings.Builder
	for _, args := range [][]string{{"network", "ls", "-q"}, {"endpoint", "ls", "-q"}, {"node", "ls", "-q"}} {
		b.WriteString(env.Heddle(h, args...) + "\n")
	}
	names, err := os.ReadDir(h.Path("/run/netns"))
	if err != nil {
		env.T.Fatal(err)
	}
	for _, n := range names {
		links, _ := h.Output(env.T.Context(), "ip", "-n", n.Name(), "-br", "link")
		b.WriteString(n.Name() + "\n" + links)
	}
	return b.String()
}

func TestRemoveNetworkInUse(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	net := env.CreateNetwork(env.Host(1))
	env.Attach(env.Host(4), "holder-a", net)
	env.Attach(env.Host(5), "holder-b", net)
	env.HeddleFails(env.Host(2), 1, []string{"n4/holder-a", "n5/holder-b"}, "network", "rm", net)
}

func TestNonRootErrors(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	h := env.Host(4)
	for _, args := range [][]string{{"heddle", "status"}, {"heddle", "network", "ls"}} {
		_, err := h.Output(t.Context(), probe.Args("as", append([]string{"65534"}, args...)...)...)
		env.CheckFailure(err, 1, []string{"root", "permission"})
	}
	_, err := h.Output(t.Context(), probe.Args("as", "65534", "heddle", "daemon")...)
	env.CheckFailure(err, 1, []string{"root"})
}

func TestErrorsWithoutDaemon(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.HeddleFails(h, 1, []string{"not in a cluster", "heddle init"}, "node", "ls")
	if err := h.StopDaemon(); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"status"}, {"init"}, {"network", "ls"}, {"attach", "a", "--network", "b"}} {
		env.HeddleFails(h, 1, []string{"cannot connect to the heddle daemon", "systemctl start heddle"}, args...)
	}
}
