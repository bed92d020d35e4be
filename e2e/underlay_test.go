//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A cluster on an IPv6 underlay carries networks of either family. A host without IPv6 cannot join.
func TestIPv6Underlay(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1, Lab: lab.Config{IPv6: true}})
	m, a, noIPv6 := env.Host(1), env.Host(2), env.Host(3)
	join := env.heddle(m, "init", "-q", "--advertise-addr", m.Addr6().String())
	if !strings.Contains(join, m.Addr6().String()) {
		t.Errorf("the join command is %q", join)
	}
	token := env.heddle(m, "token", "create", "worker", "-q")
	env.heddle(a, "join", "["+m.Addr6().String()+"]", "--token", token)
	for _, flags := range [][]string{{"--ipv6"}, {"--ipv6", "--ipv4=false"}, {}, {"--ipv6", "--encrypted"}} {
		net := env.createNetwork(m, flags...)
		one, two := env.attach(m, "one", net), env.attach(a, "two", net)
		env.checkReachable(m, "one", two)
		env.checkReachable(a, "two", one)
		env.heddle(m, "detach", "one")
		env.heddle(a, "detach", "two")
	}
	env.sh(noIPv6, "ip -6 addr flush dev eth0 scope global")
	env.heddleFails(noIPv6, 1, []string{"cannot reach manager|unreachable"}, "join", m.Addr6().String(), "--token", token)
}

// The control plane may use a different address family than the data path. The data path's family
// is the same across the cluster.
func TestDataPathUsesOtherAddressFamily(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1, Lab: lab.Config{IPv6: true}})
	m, a, noIPv6 := env.Host(1), env.Host(2), env.Host(3)
	env.heddle(m, "init", "--advertise-addr", m.Addr().String(), "--data-path-addr", m.Addr6().String())
	token := env.heddle(m, "token", "create", "worker", "-q")
	env.heddle(a, "join", m.Addr().String(), "--token", token)
	net := env.createNetwork(m, "--ipv6")
	one, two := env.attach(m, "one", net), env.attach(a, "two", net)
	env.checkReachable(m, "one", two)
	env.checkReachable(a, "two", one)
	dev := env.runInNetwork(a, net, "ip -d link show vxlan0")
	if !strings.Contains(dev, "local "+a.Addr6().String()) {
		t.Errorf("the device is %q", dev)
	}
	env.heddleFails(noIPv6, 1, []string{"not an address of this host|IPv6"}, "join", m.Addr().String(), "--token", token, "--data-path-addr", noIPv6.Addr().String())
	env.sh(noIPv6, "ip -6 addr flush dev eth0 scope global")
	managerToken := env.heddle(m, "token", "create", "manager", "-q")
	env.heddleFails(noIPv6, 1, []string{"no global IPv6 address", "assign one", "worker token"}, "join", m.Addr().String(), "--token", managerToken)
	if warning := env.heddleStderr(noIPv6, "join", m.Addr().String(), "--token", token); !strings.Contains(warning, "only encrypted networks") {
		t.Errorf("join warned %q", warning)
	}
	env.awaitNodesAt(m, m.Addr().String(), a.Addr().String(), noIPv6.Addr().String())
}

// runInNetwork runs a shell command in a network's namespace.
func (env testEnv) runInNetwork(h *lab.Host, network, line string) string {
	env.t.Helper()
	var n []cluster.Network
	env.heddleJSON(h, &n, "network", "inspect", network)
	out, err := h.Output(env.t.Context(), inNetns(n[0].Namespace, []string{"sh", "-c", line})...)
	if err != nil {
		env.t.Fatal(err)
	}
	return out
}

// Two networks may have overlapping subnets. They are isolated from each other, and no workload can
// join both.
func TestSubnetsOverlap(t *testing.T) {
	t.Parallel()
	env := sharedCluster(t)
	a, b := env.Host(4), env.Host(5)
	red := env.createNetwork(a, "--subnet", "10.70.0.0/24")
	t.Run("", func(t *testing.T) {
		env := env
		env.t = t
		blue := env.createNetwork(a, "--subnet", "10.70.0.0/24")
		for net, name := range map[string]string{red: "red", blue: "blue"} {
			env.attach(a, name+"-a", net, "--ip", "10.70.0.10")
			env.attach(b, name+"-b", net, "--ip", "10.70.0.11")
		}
		env.attach(b, "red-c", red, "--ip", "10.70.0.12")
		env.serveIn(b, "red-b")
		env.serveIn(b, "blue-b")
		for _, name := range []string{"red", "blue"} {
			if output, err := env.fetch(a, name+"-a", "10.70.0.11"); err != nil || !strings.Contains(output, "from "+name+"-b") {
				t.Errorf("%s-a got %q, %v", name, output, err)
			}
		}
		if env.ping(a, "blue-a", netip.MustParseAddr("10.70.0.12")) == nil {
			t.Error("blue-a reached an address that exists only in red")
		}
		env.heddleFails(a, 1, []string{red, blue, "--subnet"}, "network", "connect", blue, "red-a")
		env.heddleFails(a, 1, []string{red, blue, "--subnet"}, "attach", "red-a", "--network", blue)
		var rows []struct{ Notes []string }
		if env.heddleJSON(a, &rows, "network", "inspect", blue); !strings.Contains(strings.Join(rows[0].Notes, "\n"), red+" (10.70.0.0/24)") {
			t.Errorf("the notes do not mention the overlapping network: %q", rows[0].Notes)
		}
	})
}

// A network's MTU follows the smallest MTU among its hosts.
func TestMixedMTUs(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2, Lab: lab.Config{MTU: 9000}})
	hosts := env.Hosts()
	net := env.createNetwork(env.Host(1), "--ipv6")
	big := env.createNetwork(env.Host(1), "-o", "mtu=1300")
	env.attach(hosts[0], "w0", net)
	awaitWorkloadMTU := func(h *lab.Host, workload string, mtu int) {
		t.Helper()
		env.waitFor(testenv.Timeout, "the MTU of "+workload, func(ctx context.Context) error {
			out, err := h.Output(ctx, inNetns(workload, []string{"cat", "/sys/class/net/eth0/mtu"})...)
			if err == nil && strings.TrimSpace(out) != fmt.Sprint(mtu) {
				err = fmt.Errorf("got %s, want %d", strings.TrimSpace(out), mtu)
			}
			return err
		})
	}
	awaitWorkloadMTU(hosts[0], "w0", 8950)
	for i, mtu := range []int{9000, 1500, 1400} {
		if err := env.SetMTU(hosts[i], mtu); err != nil {
			t.Fatal(err)
		}
	}
	for i, h := range hosts[1:] {
		env.attach(h, fmt.Sprint("w", i+1), net)
	}
	env.attach(hosts[2], "fixed", big)
	awaitWorkloadMTU(hosts[2], "fixed", 1300)
	checkBulkTransfers := func() {
		t.Helper()
		for i, from := range hosts {
			for j, to := range hosts {
				if i == j {
					continue
				}
				e := env.endpoint(to, fmt.Sprint("w", j))
				for _, at := range []string{e.IPv4.Addr().String(), "[" + e.IPv6.Addr().String() + "]"} {
					if out, err := from.Output(t.Context(), inNetns(fmt.Sprint("w", i), probe.Args("fetch", "-timeout", "5s", "http://"+at+"/bulk"))...); err != nil || len(out) != 4<<20 {
						t.Errorf("w%d got %d bytes from w%d at %s: %v", i, len(out), j, at, err)
					}
				}
			}
		}
	}
	for i, h := range hosts {
		awaitWorkloadMTU(h, fmt.Sprint("w", i), 1350)
		env.serveIn(h, fmt.Sprint("w", i))
	}
	checkBulkTransfers()
	if err := env.SetMTU(hosts[1], 1380); err != nil {
		t.Fatal(err)
	}
	for i, h := range hosts {
		awaitWorkloadMTU(h, fmt.Sprint("w", i), 1330)
	}
	checkBulkTransfers()
}

// A host changes address under traffic. Its peers follow, even while the manager is down.
func TestHostAddressChange(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2})
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	net := env.createNetwork(m, "--ipv6")
	sealed := env.createNetwork(m, "--encrypted")
	env.attach(a, "a", net)
	e := env.attach(b, "b", net)
	env.attach(m, "m", net)
	env.attach(a, "a-sealed", sealed)
	es := env.attach(b, "b-sealed", sealed)
	move := func(h *lab.Host, to string) {
		t.Helper()
		gap4, gap6 := env.measureOutage(a, "a", e.IPv4.Addr()), env.measureOutage(a, "a", e.IPv6.Addr())
		if err := env.SetAddr(h, netip.MustParseAddr(to)); err != nil {
			t.Fatal(err)
		}
		for _, addr := range endpointAddrs(e) {
			env.waitFor(testenv.Timeout, "ping replies from "+to, func(context.Context) error { return env.ping(a, "a", addr) })
		}
		env.waitFor(testenv.Timeout, "ping replies from "+to+" over WireGuard", func(context.Context) error { return env.ping(a, "a-sealed", es.IPv4.Addr()) })
		for _, gap := range []time.Duration{gap4(), gap6()} {
			t.Logf("%s moved to %s: no replies for %s", h.Name(), to, gap)
			if gap > 5*time.Second {
				t.Errorf("no replies for %s", gap)
			}
		}
	}
	move(b, "192.168.77.101") // the ping target
	env.waitFor(testenv.Timeout, "node inspect shows the new address", func(ctx context.Context) error {
		out, err := env.Do(ctx, m, "node", "inspect", b.Name(), "--format", "{{.Addr}}")
		if err == nil && out != "192.168.77.101:5377" {
			err = fmt.Errorf("the address is %s", out)
		}
		return err
	})
	if err := m.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	move(a, "192.168.77.102") // the ping source
	move(b, "192.168.77.103")
	late := env.attach(b, "late", net)
	env.checkReachable(a, "a", late)
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.waitFor(testenv.Timeout, "node ls shows the new addresses", func(ctx context.Context) error {
		out, err := env.Do(ctx, m, "node", "ls", "--format", "{{.Name}} {{.Addr}} {{.Status}}")
		want := fmt.Sprintf("n1 %s:5377 ready\nn2 192.168.77.102:5377 ready\nn3 192.168.77.103:5377 ready", m.Addr())
		if err == nil && out != want {
			err = fmt.Errorf("%s", out)
		}
		return err
	})

	// An attach that meets the daemon's restart waits for it.
	for i := range 3 {
		env.must(env.SetAddr(b, netip.AddrFrom4([4]byte{192, 168, 77, byte(110 + i)})))
		env.attach(b, fmt.Sprint("meanwhile", i), net)
	}

	move(m, "192.168.77.104") // the only manager
	env.waitFor(testenv.Timeout, "a write after the manager has moved", func(ctx context.Context) error {
		_, err := env.Do(ctx, a, "network", "create", "after")
		return err
	})
}

// A node that moves to another node's address gets none of that node's traffic, and status names
// both nodes.
func TestDuplicateNodeAddress(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2, Spare: 1})
	m, a, b, c := env.Host(1), env.Host(2), env.Host(3), env.Host(4)
	env.sh(c, "ip link add side type veth peer name edis && ip link set side up && ip link set edis up && ip addr add 10.9.9.9/32 dev side")
	env.sh(m, "ip route add 10.9.9.9 via "+c.Addr().String())
	env.heddle(c, "join", m.Addr().String(), "--data-path-addr", "10.9.9.9", "--token", env.heddle(m, "token", "create", "worker", "-q"))
	net := env.createNetwork(m)
	env.attach(a, "a", net)
	e := env.attach(b, "b", net)
	env.attach(c, "c", net)
	done := env.startPing(a, "a", e.IPv4.Addr())
	env.sh(c, "ip addr add "+b.Addr().String()+"/32 dev side && ip addr del 10.9.9.9/32 dev side")
	// Packets from c to b now stay on c, so b learns of the conflict only later, from the other
	// nodes.
	for h, within := range map[*lab.Host]time.Duration{m: 5 * time.Second, a: 5 * time.Second, b: 30 * time.Second} {
		env.waitFor(within, "the conflict is reported", func(ctx context.Context) error {
			out, err := env.Do(ctx, h, "status")
			if err == nil && !strings.Contains(out, "nodes n3 and n4 both claim the address "+b.Addr().String()) {
				err = fmt.Errorf("%s", out)
			}
			return err
		})
	}
	env.checkReachable(a, "a", e)
	done()
	env.sh(c, "ip addr add 10.9.9.10/32 dev side && ip addr del "+b.Addr().String()+"/32 dev side")
	env.waitFor(testenv.Timeout, "the conflict is over", func(ctx context.Context) error {
		out, err := env.Do(ctx, a, "status")
		if err == nil && strings.Contains(out, "both claim") {
			err = fmt.Errorf("%s", out)
		}
		return err
	})
}
