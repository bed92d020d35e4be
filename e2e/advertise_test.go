//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// heddleStderr runs heddle on a host and returns its standard error. The command must succeed.
func (env testEnv) heddleStderr(h *lab.Host, args ...string) string {
	env.t.Helper()
	out, err := h.Output(env.t.Context(), append([]string{"sh", "-c", `heddle "$@" 2>&1 >/dev/null`, "sh"}, args...)...)
	if err != nil {
		env.t.Fatalf("%v: %s", err, out)
	}
	return out
}

// awaitNodesAt waits until the manager lists the nodes as ready at the given addresses.
func (env testEnv) awaitNodesAt(manager *lab.Host, addrs ...string) {
	env.t.Helper()
	want := strings.Join(addrs, ":5377 ready\n") + ":5377 ready"
	env.waitFor(testenv.Timeout, "node ls", func(ctx context.Context) error {
		out, err := env.Do(ctx, manager, "node", "ls", "--format", "{{.Addr}} {{.Status}}")
		if err == nil && out != want {
			err = fmt.Errorf("got %q, want %q", out, want)
		}
		return err
	})
}

// attachBothKinds creates the networks plain and secret, and attaches a workload with the network's
// name to each on every host.
func (env testEnv) attachBothKinds(hosts ...*lab.Host) {
	env.t.Helper()
	env.heddle(hosts[0], "network", "create", "plain")
	env.heddle(hosts[0], "network", "create", "secret", "--encrypted")
	for _, h := range hosts {
		env.attach(h, "plain", "plain")
		env.attach(h, "secret", "secret")
	}
}

// awaitBothKindsConnected waits until the workloads of attachBothKinds reach each other.
func (env testEnv) awaitBothKindsConnected(hosts ...*lab.Host) {
	env.t.Helper()
	for _, name := range []string{"plain", "secret"} {
		for i, from := range hosts {
			for _, to := range hosts[i+1:] {
				at := env.endpoint(to, name).IPv4.Addr()
				env.waitFor(testenv.Timeout, fmt.Sprintf("%s on %s reaches %s", name, from.Name(), to.Name()),
					func(context.Context) error { return env.ping(from, name, at) })
			}
		}
	}
}

// A cluster runs over a VPN's tun devices. Its nodes do not fall back to their NICs while the VPN is
// down, and follow a new address on the tunnel.
func TestVPNUnderlay(t *testing.T) {
	t.Parallel()
	disconnect := func() {}
	t.Cleanup(func() { disconnect() }) // after the nodes have left the cluster
	env := startHosts(t, cluster.Config{Managers: 1, Workers: 1})
	m, a := env.Host(1), env.Host(2)
	env.startResolvers(a)
	connect := func(worker string) {
		remove, err := env.Tunnel("vpn0", m, a)
		if err != nil {
			t.Fatal(err)
		}
		disconnect = remove
		env.sh(m, "ip link set vpn0 mtu 1420 && ip addr add 172.29.0.1/24 dev vpn0")
		env.sh(a, "ip link set vpn0 mtu 1420 && ip addr add "+worker+"/24 dev vpn0")
	}
	connect("172.29.0.2")
	env.heddle(m, "init", "--advertise-addr", "vpn0")
	env.heddle(a, "join", "172.29.0.1", "--token", env.heddle(m, "token", "create", "worker", "-q"))
	env.awaitNodesAt(m, "172.29.0.1", "172.29.0.2")
	env.attachBothKinds(m, a)
	env.awaitBothKindsConnected(m, a)
	if mtu, err := a.Output(t.Context(), inNetns("plain", []string{"cat", "/sys/class/net/eth0/mtu"})...); strings.TrimSpace(mtu) != "1370" {
		t.Errorf("the MTU is %q, want 1370: %v", mtu, err)
	}
	env.awaitHealthyWithin(testenv.Timeout, a, "over the VPN")

	disconnect()
	if err := errors.Join(a.StopDaemon(), a.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	if got := env.heddle(a, "status", "--format", "{{.Addr}} {{.DataPath}}"); got != "172.29.0.2 172.29.0.2" {
		t.Errorf("while the VPN is down, the node uses %s", got)
	}
	connect("172.29.0.3")
	env.awaitNodesAt(m, "172.29.0.1", "172.29.0.3")
	env.awaitBothKindsConnected(m, a)
}

// Nodes advertise routed addresses on their loopback devices. The MTU is that of the NIC.
func TestLoopbackUnderlay(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1, Workers: 1})
	m, a := env.Host(1), env.Host(2)
	env.startResolvers(a)
	env.sh(m, "ip addr add 172.29.0.1/32 dev lo && ip route add 172.29.0.2 via "+a.Addr().String())
	env.sh(a, "ip addr add 172.29.0.2/32 dev lo && ip route add 172.29.0.1 via "+m.Addr().String())
	env.heddle(m, "init", "--advertise-addr", "172.29.0.1")
	env.heddle(a, "join", "172.29.0.1", "--advertise-addr", "lo", "--token", env.heddle(m, "token", "create", "worker", "-q"))
	env.awaitNodesAt(m, "172.29.0.1", "172.29.0.2")
	env.attachBothKinds(m, a)
	env.awaitBothKindsConnected(m, a)
	env.awaitMTU(testenv.Timeout, m, a, "plain", 1450)
	env.awaitHealthyWithin(testenv.Timeout, a, "on a loopback address")
}

// instance returns host number i as a cloud instance with the addresses 10.0.0.private and
// 203.0.113.i.
func (env testEnv) instance(i int, private byte) lab.Instance {
	env.markModified(env.Host(i))
	return lab.Instance{
		Host:    env.Host(i),
		Private: netip.AddrFrom4([4]byte{10, 0, 0, private}),
		Public:  netip.AddrFrom4([4]byte{203, 0, 113, byte(i)}),
	}
}

func (env testEnv) createCloud(router *lab.Host, instances ...lab.Instance) {
	env.t.Helper()
	env.markModified(router)
	if err := env.Cloud(router, instances...); err != nil {
		env.t.Fatal(err)
	}
}

// The first manager is behind 1:1 NAT, and so is a worker in another cloud. Unencrypted networks
// between them get a warning.
func TestInitBehindNAT(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1, Workers: 1, Spare: 2})
	m, a := env.Host(1), env.Host(2)
	env.createCloud(env.Host(3), env.instance(1, 1))
	env.createCloud(env.Host(4), env.instance(2, 1))
	env.heddleFails(m, 1, []string{"10.0.0.11", "not an address of this host"}, "init", "--advertise-addr", "10.0.0.11")
	warning := env.heddleStderr(m, "init", "--advertise-addr", "203.0.113.11")
	if !strings.Contains(warning, "translated to 10.0.0.1 by 1:1 NAT") || !strings.Contains(warning, "heddle node update n1 --advertise-addr") {
		t.Errorf("init warned %q", warning)
	}
	env.heddle(m, "node", "update", "n1", "--advertise-addr", "203.0.113.1")
	env.awaitNodesAt(m, "203.0.113.1")
	env.heddle(m, "network", "create", "early")
	warning = env.heddleStderr(a, "join", "203.0.113.1", "--advertise-addr", "203.0.113.2", "--token", env.heddle(m, "token", "create", "worker", "-q"))
	if !strings.Contains(warning, "traffic in early is not encrypted") || !strings.Contains(warning, "n1 (203.0.113.1)") {
		t.Errorf("join warned %q", warning)
	}
	if note := env.heddleStderr(m, "network", "create", "late"); !strings.Contains(note, "n2 (203.0.113.2)") {
		t.Errorf("network create noted %q", note)
	}
	if note := env.heddleStderr(m, "network", "create", "safe", "--encrypted"); strings.Contains(note, "public") {
		t.Errorf("network create --encrypted noted %q", note)
	}
	env.attachBothKinds(m, a)
	env.awaitBothKindsConnected(m, a)
	env.restartDaemon(m)
	env.awaitNodesAt(m, "203.0.113.1", "203.0.113.2")
	env.awaitBothKindsConnected(m, a)
}
