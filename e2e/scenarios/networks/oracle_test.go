//go:build linux

package networks

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/oracle"
)

// startOverlappingNetworks starts two hosts, each with one workload in each of two networks that
// use the same addresses.
func startOverlappingNetworks(t *testing.T) (env harness.Env, a, b *lab.Host) {
	env = harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	a, b = env.Host(1), env.Host(2)
	for _, name := range []string{"red", "blue"} {
		env.Heddle(a, "network", "create", name, "--subnet", "10.70.0.0/24", "--subnet", "fd70::/64")
		env.Attach(a, name+"-a", name, "--ip", "10.70.0.10", "--ip6", "fd70::10")
		env.Attach(b, name+"-b", name, "--ip", "10.70.0.11", "--ip6", "fd70::11")
	}
	return env, a, b
}

// The oracles detect faults that are injected while the daemon is down. An oracle that detected
// nothing would let every test pass.
func TestOraclesDetectFaults(t *testing.T) {
	harness.Parallel(t) // mostly idle
	env, a, b := startOverlappingNetworks(t)
	before := env.Inventory(b)
	env.WaitFor(harness.SlowTimeout, "the initial state is consistent", func(ctx context.Context) error { return harness.LinesError(oracle.CheckKernelState(ctx, env.Cluster)) })
	expected, _, err := oracle.QueryExpected(t.Context(), env.Cluster)
	if err != nil {
		t.Fatal(err)
	}
	workloads, err := oracle.ReadyWorkloads(t.Context(), env.Cluster)
	if err != nil {
		t.Fatal(err)
	}
	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	far, near := env.Endpoint(a, "red-a"), cluster.Endpoint{}
	for _, e := range env.ListEndpoints(a) {
		if e.Name == "red-b" {
			near = e
		}
	}
	red, port := "heddle-"+far.NetworkID[:12], "ep-"+near.ID[:12]
	for _, tc := range []struct{ do, undo, want string }{
		{"bridge -n RED fdb del FAR dev vxlan0 self", "bridge -n RED fdb add FAR dev vxlan0 dst 192.168.77.1 self static", "lacks: RED: FAR by vxlan0 to 192.168.77.1"},
		{"bridge -n RED fdb del FAR dev vxlan0 master", "bridge -n RED fdb add FAR dev vxlan0 master static", "lacks: RED: FAR by vxlan0"},
		{"bridge -n RED fdb replace FAR dev vxlan0 dst 192.168.77.9 self static", "bridge -n RED fdb replace FAR dev vxlan0 dst 192.168.77.1 self static", "should not have: RED: FAR by vxlan0 to 192.168.77.9"},
		{"bridge -n RED fdb add 02:00:00:00:00:99 dev vxlan0 dst 192.168.77.1 self static", "bridge -n RED fdb del 02:00:00:00:00:99 dev vxlan0 self", "should not have: RED: 02:00:00:00:00:99"},
		{"ip -n RED neigh del fd70::10 dev br0", "ip -n RED neigh add fd70::10 lladdr FAR dev br0 nud permanent", "lacks: RED: neighbour fd70::10 is FAR"},
		{"ip -n RED link set PORT nomaster", "ip -n RED link set PORT master br0 && bridge -n RED fdb add NEAR dev PORT master static", "lacks: RED: link PORT up in br0"},
		{"ip -n red-b link set eth0 down", "ip -n red-b link set eth0 up && ip -n red-b addr add fd70::11/64 dev eth0 nodad", "lacks: /run/netns/red-b: eth0 of red-b is NEAR, up"},
		{"ip -n red-b addr add 10.70.0.99/24 dev eth0", "ip -n red-b addr del 10.70.0.99/24 dev eth0", "should not have: /run/netns/red-b: eth0 has 10.70.0.99/24"},
	} {
		names := strings.NewReplacer("RED", red, "FAR", far.MAC, "NEAR", near.MAC, "PORT", port)
		env.Sh(b, names.Replace(tc.do))
		if output := fmt.Sprint(harness.LinesError(expected.Compare(t.Context()))); !strings.Contains(output, names.Replace(tc.want)) {
			t.Errorf("after %s, the oracle reports: %s", names.Replace(tc.do), output)
		}
		env.Sh(b, names.Replace(tc.undo))
		if err := harness.LinesError(expected.Compare(t.Context())); err != nil {
			t.Errorf("after %s: %v", names.Replace(tc.undo), err)
		}
	}
	if err := harness.LinesError(workloads.CheckIsolation(t.Context())); err != nil {
		t.Errorf("the oracle reports a leak between isolated networks: %v", err)
	}
	for i := range workloads[b] { // pretend that red-b is in another network, so that red's frames look like a leak
		if c := &workloads[b][i]; c.NS == "/run/netns/red-b" {
			c.Network = "green"
		}
	}
	output := fmt.Sprint(harness.LinesError(workloads.CheckIsolation(t.Context())))
	for _, word := range []string{"frames of network red at eth0 of /run/netns/red-b, which is in network green", "frames of network green at eth0 of /run/netns/red-a, which is in network red"} {
		if !strings.Contains(output, word) {
			t.Errorf("the oracle did not report %q: %s", word, output)
		}
	}
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.Sh(b, "ip netns add heddle-odd && nft add table inet heddle-odd && touch /run/heddle/odd && sysctl -qw net.ipv4.conf.eth0.send_redirects=0 && ip route add 198.51.100.0/24 via "+a.Addr().String())
	output = fmt.Sprint(harness.LinesError(oracle.Leftovers(before, env.Inventory(b)), nil))
	for _, line := range []string{"file /run/netns/heddle-odd", "nft table inet heddle-odd {", "file /run/heddle/odd", "setting /proc/sys/net/ipv4/conf/eth0/send_redirects:0", "route 198.51.100.0/24"} {
		if !strings.Contains(output, "left: "+line) {
			t.Errorf("the oracle did not report the leftover %q: %s", line, output)
		}
	}
	env.Sh(b, "ip netns del heddle-odd && nft delete table inet heddle-odd && rm /run/heddle/odd && sysctl -qw net.ipv4.conf.eth0.send_redirects=1 && ip route del 198.51.100.0/24")
}

// A capture on the underlay finds the payload of an unencrypted network, but not that of an
// encrypted one.
func TestCaptureFindsOnlyPlaintext(t *testing.T) {
	harness.Parallel(t)
	env, a, b := startOverlappingNetworks(t)
	env.Heddle(a, "network", "create", "sealed", "--encrypted", "--ipv6", "--internal") // egress traffic would not be encrypted
	env.Attach(a, "sealed-a", "sealed")
	env.CheckReachable(a, "sealed-a", env.Attach(b, "sealed-b", "sealed"))
	for network, plaintext := range map[string]bool{"red": true, "sealed": false} {
		for _, h := range []*lab.Host{a, b} {
			stopCapture := env.StartCapture("heddle-canary<"+network+">", h)
			if err := harness.LinesError(oracle.CheckIsolation(t.Context(), env.Cluster)); err != nil {
				t.Error(err)
			}
			if c := stopCapture(); c.Frames < 20 || plaintext && c.Found < 10 || !plaintext && c.Found > 0 {
				t.Errorf("network %s: unexpected capture on %s: %+v", network, h.Name(), c)
			}
		}
	}
}
