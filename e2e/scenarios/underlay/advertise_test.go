//go:build linux

package underlay

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// awaitNodesAt waits until the manager lists the nodes as ready at the given addresses.
func awaitNodesAt(env harness.Env, manager *lab.Host, addrs ...string) {
	env.T.Helper()
	want := strings.Join(addrs, ":5377 ready\n") + ":5377 ready"
	env.WaitFor(testenv.Timeout, "node ls", func(ctx context.Context) error {
		out, err := env.Do(ctx, manager, "node", "ls", "--format", "{{.Addr}} {{.Status}}")
		if err == nil && out != want {
			err = fmt.Errorf("got %q, want %q", out, want)
		}
		return err
	})
}

// attachBothKinds creates the networks plain and secret, and attaches a workload with the network's
// name to each on every host.
func attachBothKinds(env harness.Env, hosts ...*lab.Host) {
	env.T.Helper()
	env.Heddle(hosts[0], "network", "create", "plain")
	env.Heddle(hosts[0], "network", "create", "secret", "--encrypted")
	for _, h := range hosts {
		env.Attach(h, "plain", "plain")
		env.Attach(h, "secret", "secret")
	}
}

// awaitBothKindsConnected waits until the workloads of attachBothKinds reach each other.
func awaitBothKindsConnected(env harness.Env, hosts ...*lab.Host) {
	env.T.Helper()
	for _, name := range []string{"plain", "secret"} {
		for i, from := range hosts {
			for _, to := range hosts[i+1:] {
				at := env.Endpoint(to, name).IPv4.Addr()
				env.WaitFor(testenv.Timeout, fmt.Sprintf("%s on %s reaches %s", name, from.Name(), to.Name()),
					func(context.Context) error { return env.Ping(from, name, at) })
			}
		}
	}
}

// A cluster runs over a VPN's tun devices. Its nodes do not fall back to their NICs while the VPN is
// down, and follow a new address on the tunnel.
func TestVPNUnderlay(t *testing.T) {
	harness.Parallel(t)
	disconnect := func() {}
	t.Cleanup(func() { disconnect() }) // after the nodes have left the cluster
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1})
	m, a := env.Host(1), env.Host(2)
	env.StartResolvers(a)
	connect := func(worker string) {
		remove, err := env.Tunnel("vpn0", m, a)
		if err != nil {
			t.Fatal(err)
		}
		disconnect = remove
		env.Sh(m, "ip link set vpn0 mtu 1420 && ip addr add 172.29.0.1/24 dev vpn0")
		env.Sh(a, "ip link set vpn0 mtu 1420 && ip addr add "+worker+"/24 dev vpn0")
	}
	connect("172.29.0.2")
	env.Heddle(m, "init", "--advertise-addr", "vpn0")
	env.Heddle(a, "join", "172.29.0.1", "--token", env.Heddle(m, "token", "create", "worker", "-q"))
	awaitNodesAt(env, m, "172.29.0.1", "172.29.0.2")
	attachBothKinds(env, m, a)
	awaitBothKindsConnected(env, m, a)
	if mtu, err := a.Output(t.Context(), harness.InNetns("plain", []string{"cat", "/sys/class/net/eth0/mtu"})...); strings.TrimSpace(mtu) != "1370" {
		t.Errorf("the MTU is %q, want 1370: %v", mtu, err)
	}
	env.AwaitHealthyWithin(testenv.Timeout, a, "over the VPN")

	disconnect()
	if err := errors.Join(a.StopDaemon(), a.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	if got := env.Heddle(a, "status", "--format", "{{.Addr}} {{.DataPath}}"); got != "172.29.0.2 172.29.0.2" {
		t.Errorf("while the VPN is down, the node uses %s", got)
	}
	connect("172.29.0.3")
	awaitNodesAt(env, m, "172.29.0.1", "172.29.0.3")
	awaitBothKindsConnected(env, m, a)
}

// Nodes advertise routed addresses on their loopback devices. The MTU is that of the NIC.
func TestLoopbackUnderlay(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1})
	m, a := env.Host(1), env.Host(2)
	env.StartResolvers(a)
	env.Sh(m, "ip addr add 172.29.0.1/32 dev lo && ip route add 172.29.0.2 via "+a.Addr().String())
	env.Sh(a, "ip addr add 172.29.0.2/32 dev lo && ip route add 172.29.0.1 via "+m.Addr().String())
	env.Heddle(m, "init", "--advertise-addr", "172.29.0.1")
	env.Heddle(a, "join", "172.29.0.1", "--advertise-addr", "lo", "--token", env.Heddle(m, "token", "create", "worker", "-q"))
	awaitNodesAt(env, m, "172.29.0.1", "172.29.0.2")
	attachBothKinds(env, m, a)
	awaitBothKindsConnected(env, m, a)
	awaitMTU(env, testenv.Timeout, m, a, "plain", 1450)
	env.AwaitHealthyWithin(testenv.Timeout, a, "on a loopback address")
}

// instance returns host number i as a cloud instance with the addresses 10.0.0.private and
// 203.0.113.i.
func instance(env harness.Env, i int, private byte) lab.Instance {
	env.MarkModified(env.Host(i))
	return lab.Instance{
		Host:    env.Host(i),
		Private: netip.AddrFrom4([4]byte{10, 0, 0, private}),
		Public:  netip.AddrFrom4([4]byte{203, 0, 113, byte(i)}),
	}
}

func createCloud(env harness.Env, router *lab.Host, instances ...lab.Instance) {
	env.T.Helper()
	env.MarkModified(router)
	if err := env.Cloud(router, instances...); err != nil {
		env.T.Fatal(err)
	}
}

// The first manager is behind 1:1 NAT, and so is a worker in another cloud. Unencrypted networks
// between them get a warning.
func TestInitBehindNAT(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1, Spare: 2})
	m, a := env.Host(1), env.Host(2)
	createCloud(env, env.Host(3), instance(env, 1, 1))
	createCloud(env, env.Host(4), instance(env, 2, 1))
	env.HeddleFails(m, 1, []string{"10.0.0.11", "not an address of this host"}, "init", "--advertise-addr", "10.0.0.11")
	warning := env.HeddleStderr(m, "init", "--advertise-addr", "203.0.113.11")
	if !strings.Contains(warning, "translated to 10.0.0.1 by 1:1 NAT") || !strings.Contains(warning, "heddle node update n1 --advertise-addr") {
		t.Errorf("init warned %q", warning)
	}
	env.Heddle(m, "node", "update", "n1", "--advertise-addr", "203.0.113.1")
	awaitNodesAt(env, m, "203.0.113.1")
	env.Heddle(m, "network", "create", "early")
	warning = env.HeddleStderr(a, "join", "203.0.113.1", "--advertise-addr", "203.0.113.2", "--token", env.Heddle(m, "token", "create", "worker", "-q"))
	if !strings.Contains(warning, "traffic in early is not encrypted") || !strings.Contains(warning, "n1 (203.0.113.1)") {
		t.Errorf("join warned %q", warning)
	}
	if note := env.HeddleStderr(m, "network", "create", "late"); !strings.Contains(note, "n2 (203.0.113.2)") {
		t.Errorf("network create noted %q", note)
	}
	if note := env.HeddleStderr(m, "network", "create", "safe", "--encrypted"); strings.Contains(note, "public") {
		t.Errorf("network create --encrypted noted %q", note)
	}
	attachBothKinds(env, m, a)
	awaitBothKindsConnected(env, m, a)
	env.RestartDaemon(m)
	awaitNodesAt(env, m, "203.0.113.1", "203.0.113.2")
	awaitBothKindsConnected(env, m, a)
}
