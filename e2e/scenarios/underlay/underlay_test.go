//go:build linux

package underlay

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A cluster on an IPv6 underlay carries networks of either family. A host without IPv6 cannot join.
func TestIPv6Underlay(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1, Lab: lab.Config{IPv6: true}})
	m, a, noIPv6 := env.Host(1), env.Host(2), env.Host(3)
	join := env.Heddle(m, "init", "-q", "--advertise-addr", m.Addr6().String())
	if !strings.Contains(join, m.Addr6().String()) {
		t.Errorf("the join command is %q", join)
	}
	token := env.Heddle(m, "token", "create", "worker", "-q")
	env.Heddle(a, "join", "["+m.Addr6().String()+"]", "--token", token)
	for _, flags := range [][]string{{"--ipv6"}, {"--ipv6", "--ipv4=false"}, {}, {"--ipv6", "--encrypted"}} {
		net := env.CreateNetwork(m, flags...)
		one, two := env.Attach(m, "one", net), env.Attach(a, "two", net)
		env.CheckReachable(m, "one", two)
		env.CheckReachable(a, "two", one)
		env.Heddle(m, "detach", "one")
		env.Heddle(a, "detach", "two")
	}
	env.Sh(noIPv6, "ip -6 addr flush dev eth0 scope global")
	env.HeddleFails(noIPv6, 1, []string{"cannot reach manager|unreachable"}, "join", m.Addr6().String(), "--token", token)
}

// The control plane may use a different address family than the data path. The data path's family
// is the same across the cluster.
func TestDataPathUsesOtherAddressFamily(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1, Lab: lab.Config{IPv6: true}})
	m, a, noIPv6 := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(m, "init", "--advertise-addr", m.Addr().String(), "--data-path-addr", m.Addr6().String())
	token := env.Heddle(m, "token", "create", "worker", "-q")
	env.Heddle(a, "join", m.Addr().String(), "--token", token)
	net := env.CreateNetwork(m, "--ipv6")
	one, two := env.Attach(m, "one", net), env.Attach(a, "two", net)
	env.CheckReachable(m, "one", two)
	env.CheckReachable(a, "two", one)
	dev := env.RunInNetwork(a, net, "ip -d link show vxlan0")
	if !strings.Contains(dev, "local "+a.Addr6().String()) {
		t.Errorf("the device is %q", dev)
	}
	env.HeddleFails(noIPv6, 1, []string{"not an address of this host|IPv6"}, "join", m.Addr().String(), "--token", token, "--data-path-addr", noIPv6.Addr().String())
	env.Sh(noIPv6, "ip -6 addr flush dev eth0 scope global")
	managerToken := env.Heddle(m, "token", "create", "manager", "-q")
	env.HeddleFails(noIPv6, 1, []string{"no global IPv6 address", "assign one", "worker token"}, "join", m.Addr().String(), "--token", managerToken)
	if warning := env.HeddleStderr(noIPv6, "join", m.Addr().String(), "--token", token); !strings.Contains(warning, "only encrypted networks") {
		t.Errorf("join warned %q", warning)
	}
	awaitNodesAt(env, m, m.Addr().String(), a.Addr().String(), noIPv6.Addr().String())
}

// Two networks may have overlapping subnets. They are isolated from each other, and no workload can
// join both.
func TestSubnetsOverlap(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	a, b := env.Host(4), env.Host(5)
	red := env.CreateNetwork(a, "--subnet", "10.70.0.0/24")
	t.Run("", func(t *testing.T) {
		env := env
		env.T = t
		blue := env.CreateNetwork(a, "--subnet", "10.70.0.0/24")
		for net, name := range map[string]string{red: "red", blue: "blue"} {
			env.Attach(a, name+"-a", net, "--ip", "10.70.0.10")
			env.Attach(b, name+"-b", net, "--ip", "10.70.0.11")
		}
		env.Attach(b, "red-c", red, "--ip", "10.70.0.12")
		env.ServeIn(b, "red-b")
		env.ServeIn(b, "blue-b")
		for _, name := range []string{"red", "blue"} {
			if output, err := env.Fetch(a, name+"-a", "10.70.0.11"); err != nil || !strings.Contains(output, "from "+name+"-b") {
				t.Errorf("%s-a got %q, %v", name, output, err)
			}
		}
		if env.Ping(a, "blue-a", netip.MustParseAddr("10.70.0.12")) == nil {
			t.Error("blue-a reached an address that exists only in red")
		}
		env.HeddleFails(a, 1, []string{red, blue, "--subnet"}, "network", "connect", blue, "red-a")
		env.HeddleFails(a, 1, []string{red, blue, "--subnet"}, "attach", "red-a", "--network", blue)
		var rows []struct{ Notes []string }
		if env.HeddleJSON(a, &rows, "network", "inspect", blue); !strings.Contains(strings.Join(rows[0].Notes, "\n"), red+" (10.70.0.0/24)") {
			t.Errorf("the notes do not mention the overlapping network: %q", rows[0].Notes)
		}
	})
}

// A network's MTU follows the smallest MTU among its hosts.
func TestMixedMTUs(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2, Lab: lab.Config{MTU: 9000}})
	hosts := env.Hosts()
	net := env.CreateNetwork(env.Host(1), "--ipv6")
	big := env.CreateNetwork(env.Host(1), "-o", "mtu=1300")
	env.Attach(hosts[0], "w0", net)
	awaitWorkloadMTU := func(h *lab.Host, workload string, mtu int) {
		t.Helper()
		env.WaitFor(testenv.Timeout, "the MTU of "+workload, func(ctx context.Context) error {
			out, err := h.Output(ctx, harness.InNetns(workload, []string{"cat", "/sys/class/net/eth0/mtu"})...)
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
		env.Attach(h, fmt.Sprint("w", i+1), net)
	}
	env.Attach(hosts[2], "fixed", big)
	awaitWorkloadMTU(hosts[2], "fixed", 1300)
	checkBulkTransfers := func() {
		t.Helper()
		for i, from := range hosts {
			for j, to := range hosts {
				if i == j {
					continue
				}
				e := env.Endpoint(to, fmt.Sprint("w", j))
				for _, at := range []string{e.IPv4.Addr().String(), "[" + e.IPv6.Addr().String() + "]"} {
					if out, err := from.Output(t.Context(), harness.InNetns(fmt.Sprint("w", i), probe.Args("fetch", "-timeout", "5s", "http://"+at+"/bulk"))...); err != nil || len(out) != 4<<20 {
						t.Errorf("w%d got %d bytes from w%d at %s: %v", i, len(out), j, at, err)
					}
				}
			}
		}
	}
	for i, h := range hosts {
		awaitWorkloadMTU(h, fmt.Sprint("w", i), 1350)
		env.ServeIn(h, fmt.Sprint("w", i))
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
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	net := env.CreateNetwork(m, "--ipv6")
	sealed := env.CreateNetwork(m, "--encrypted")
	env.Attach(a, "a", net)
	e := env.Attach(b, "b", net)
	env.Attach(m, "m", net)
	env.Attach(a, "a-sealed", sealed)
	es := env.Attach(b, "b-sealed", sealed)
	move := func(h *lab.Host, to string) {
		t.Helper()
		gap4, gap6 := env.MeasureOutage(a, "a", e.IPv4.Addr()), env.MeasureOutage(a, "a", e.IPv6.Addr())
		if err := env.SetAddr(h, netip.MustParseAddr(to)); err != nil {
			t.Fatal(err)
		}
		for _, addr := range harness.EndpointAddrs(e) {
			env.WaitFor(testenv.Timeout, "ping replies from "+to, func(context.Context) error { return env.Ping(a, "a", addr) })
		}
		env.WaitFor(testenv.Timeout, "ping replies from "+to+" over WireGuard", func(context.Context) error { return env.Ping(a, "a-sealed", es.IPv4.Addr()) })
		for _, gap := range []time.Duration{gap4(), gap6()} {
			t.Logf("%s moved to %s: no replies for %s", h.Name(), to, gap)
			if gap > 5*time.Second {
				t.Errorf("no replies for %s", gap)
			}
		}
	}
	move(b, "192.168.77.101") // the ping target
	env.WaitFor(testenv.Timeout, "node inspect shows the new address", func(ctx context.Context) error {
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
	late := env.Attach(b, "late", net)
	env.CheckReachable(a, "a", late)
	if err := m.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.WaitFor(testenv.Timeout, "node ls shows the new addresses", func(ctx context.Context) error {
		out, err := env.Do(ctx, m, "node", "ls", "--format", "{{.Name}} {{.Addr}} {{.Status}}")
		want := fmt.Sprintf("n1 %s:5377 ready\nn2 192.168.77.102:5377 ready\nn3 192.168.77.103:5377 ready", m.Addr())
		if err == nil && out != want {
			err = fmt.Errorf("%s", out)
		}
		return err
	})

	// An attach that meets the daemon's restart waits for it.
	for i := range 3 {
		env.Must(env.SetAddr(b, netip.AddrFrom4([4]byte{192, 168, 77, byte(110 + i)})))
		env.Attach(b, fmt.Sprint("meanwhile", i), net)
	}

	move(m, "192.168.77.104") // the only manager
	env.WaitFor(testenv.Timeout, "a write after the manager has moved", func(ctx context.Context) error {
		_, err := env.Do(ctx, a, "network", "create", "after")
		return err
	})
}

// A node that moves to another node's address gets none of that node's traffic, and status names
// both nodes.
func TestDuplicateNodeAddress(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2, Spare: 1})
	m, a, b, c := env.Host(1), env.Host(2), env.Host(3), env.Host(4)
	env.Sh(c, "ip link add side type veth peer name edis && ip link set side up && ip link set edis up && ip addr add 10.9.9.9/32 dev side")
	env.Sh(m, "ip route add 10.9.9.9 via "+c.Addr().String())
	env.Heddle(c, "join", m.Addr().String(), "--data-path-addr", "10.9.9.9", "--token", env.Heddle(m, "token", "create", "worker", "-q"))
	net := env.CreateNetwork(m)
	env.Attach(a, "a", net)
	e := env.Attach(b, "b", net)
	env.Attach(c, "c", net)
	done := env.StartPing(a, "a", e.IPv4.Addr())
	env.Sh(c, "ip addr add "+b.Addr().String()+"/32 dev side && ip addr del 10.9.9.9/32 dev side")
	// Packets from c to b now stay on c, so b learns of the conflict only later, from the other
	// nodes.
	for h, within := range map[*lab.Host]time.Duration{m: 5 * time.Second, a: 5 * time.Second, b: 30 * time.Second} {
		env.WaitFor(within, "the conflict is reported", func(ctx context.Context) error {
			out, err := env.Do(ctx, h, "status")
			if err == nil && !strings.Contains(out, "nodes n3 and n4 both claim the address "+b.Addr().String()) {
				err = fmt.Errorf("%s", out)
			}
			return err
		})
	}
	env.CheckReachable(a, "a", e)
	done()
	env.Sh(c, "ip addr add 10.9.9.10/32 dev side && ip addr del "+b.Addr().String()+"/32 dev side")
	env.WaitFor(testenv.Timeout, "the conflict is over", func(ctx context.Context) error {
		out, err := env.Do(ctx, a, "status")
		if err == nil && strings.Contains(out, "both claim") {
			err = fmt.Errorf("%s", out)
		}
		return err
	})
}
