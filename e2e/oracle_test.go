//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/oracle"
	"github.com/heddle-net/heddle/e2e/probe"
)

// slowTimeout is the timeout for checks that must pass eventually. Inspecting a whole host takes
// seconds on a busy machine.
const slowTimeout = 30 * time.Second

// finalChecks holds the state of the checks that run at the end of every test.
type finalChecks struct {
	mu       sync.Mutex
	checked  map[*testing.T]bool
	before   map[*lab.Host]map[string]int // each host's inventory before it joined a cluster
	modified map[*lab.Host]bool           // hosts that the test has modified directly
}

func newFinalChecks() *finalChecks {
	return &finalChecks{checked: map[*testing.T]bool{}, before: map[*lab.Host]map[string]int{}, modified: map[*lab.Host]bool{}}
}

// runFinalChecks compares each host's kernel state with what heddle reports, and checks that no
// frames leak between networks. It runs once at the end of each test, before the test's workloads
// are detached.
func (env testEnv) runFinalChecks() {
	env.t.Helper()
	env.mu.Lock()
	done := env.checked[env.t]
	env.checked[env.t] = true
	env.mu.Unlock()
	if done || env.t.Failed() {
		return
	}
	ctx := context.Background() // the test's context is already cancelled
	err := eventually(ctx, slowTimeout, func(ctx context.Context) error { return linesError(oracle.CheckKernelState(ctx, env.Cluster)) })
	if err != nil {
		env.t.Errorf("kernel state differs from the reported state: %v", err)
	}
	if err := linesError(oracle.CheckIsolation(ctx, env.Cluster)); err != nil {
		env.t.Errorf("networks are not isolated: %v", err)
	}
}

func linesError(list []string, err error) error {
	if err == nil && len(list) > 0 {
		slices.Sort(list)
		err = errors.New(strings.Join(list, "\n"))
	}
	return err
}

// recordInventory saves each host's inventory before it joins a cluster.
func (env testEnv) recordInventory() {
	env.t.Helper()
	var all sync.WaitGroup
	for _, h := range env.Hosts() {
		all.Go(func() {
			have := env.inventory(h)
			env.mu.Lock()
			defer env.mu.Unlock()
			env.before[h] = have
		})
	}
	all.Wait()
}

// notInCluster matches the error of a host that is not a member, in the current and released wording.
var notInCluster = regexp.MustCompile("not in a cluster|in no cluster")

// leaveAll removes all hosts from their clusters and checks that only what the test itself created
// remains. It does nothing if a daemon is not running.
func (env testEnv) leaveAll() {
	env.t.Helper()
	stopped := func(h *lab.Host) bool { return h.Daemon() == nil }
	if env.t.Failed() || slices.ContainsFunc(env.Hosts(), stopped) {
		return
	}
	leave := func(h *lab.Host) {
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		defer cancel()
		_, err := env.Do(ctx, h, "leave", "--force")
		if e, refused := errors.AsType[*lab.ExitError](err); err != nil && !(refused && notInCluster.MatchString(e.Stderr)) {
			env.t.Error(err)
		}
	}
	var all sync.WaitGroup
	for _, h := range env.Hosts()[len(env.Managers()):] {
		all.Go(func() { leave(h) })
	}
	all.Wait()
	for _, h := range slices.Backward(env.Managers()) {
		leave(h)
	}
	for _, h := range env.Hosts() {
		all.Go(func() { env.checkNoLeftovers(h) })
	}
	all.Wait()
}

// checkNoLeftovers fails the test unless a host returns to its state from before it joined a
// cluster.
func (env testEnv) checkNoLeftovers(h *lab.Host) {
	env.t.Helper()
	err := eventually(context.Background(), slowTimeout, func(ctx context.Context) error {
		have, err := oracle.Inventory(ctx, h)
		if err != nil {
			return err
		}
		left := oracle.Leftovers(env.before[h], have)
		return linesError(slices.DeleteFunc(left, func(line string) bool { return env.modified[h] && !oracle.OwnedByHeddle(line) }), nil)
	})
	if err != nil {
		env.t.Errorf("%s has leftovers after leaving its cluster: %v", h.Name(), err)
	}
}

// markModified records that the test modifies a host directly, so that only heddle's own objects
// count as leftovers there.
func (env testEnv) markModified(h *lab.Host) {
	env.mu.Lock()
	defer env.mu.Unlock()
	env.modified[h] = true
}

// SetMTU calls Lab.SetMTU and marks the host as modified.
func (env testEnv) SetMTU(h *lab.Host, mtu int) error {
	env.markModified(h)
	return env.Lab.SetMTU(h, mtu)
}

// SetAddr calls Lab.SetAddr and marks the host as modified.
func (env testEnv) SetAddr(h *lab.Host, a netip.Addr) error {
	env.markModified(h)
	return env.Lab.SetAddr(h, a)
}

// startCapture captures packets on the hosts' underlay. The returned function stops the capture and
// reports how many frames it saw, and how many contained text.
func (env testEnv) startCapture(text string, hosts ...*lab.Host) func() probe.CaptureResult {
	env.t.Helper()
	u, err := oracle.StartCapture(env.t.Context(), text, hosts...)
	if err != nil {
		env.t.Fatal(err)
	}
	return func() probe.CaptureResult {
		env.t.Helper()
		c, err := u.Stop(env.t.Context())
		if err != nil {
			env.t.Fatal(err)
		}
		return c
	}
}

// startOverlappingNetworks starts two hosts, each with one workload in each of two networks that
// use the same addresses.
func startOverlappingNetworks(t *testing.T) (env testEnv, a, b *lab.Host) {
	env = startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	a, b = env.Host(1), env.Host(2)
	for _, name := range []string{"red", "blue"} {
		env.heddle(a, "network", "create", name, "--subnet", "10.70.0.0/24", "--subnet", "fd70::/64")
		env.attach(a, name+"-a", name, "--ip", "10.70.0.10", "--ip6", "fd70::10")
		env.attach(b, name+"-b", name, "--ip", "10.70.0.11", "--ip6", "fd70::11")
	}
	return env, a, b
}

// The oracles detect faults that are injected while the daemon is down. An oracle that detected
// nothing would let every test pass.
func TestOraclesDetectFaults(t *testing.T) {
	t.Parallel() // mostly idle
	env, a, b := startOverlappingNetworks(t)
	before := env.inventory(b)
	env.waitFor(slowTimeout, "the initial state is consistent", func(ctx context.Context) error { return linesError(oracle.CheckKernelState(ctx, env.Cluster)) })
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
	far, near := env.endpoint(a, "red-a"), cluster.Endpoint{}
	for _, e := range env.listEndpoints(a) {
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
		env.sh(b, names.Replace(tc.do))
		if output := fmt.Sprint(linesError(expected.Compare(t.Context()))); !strings.Contains(output, names.Replace(tc.want)) {
			t.Errorf("after %s, the oracle reports: %s", names.Replace(tc.do), output)
		}
		env.sh(b, names.Replace(tc.undo))
		if err := linesError(expected.Compare(t.Context())); err != nil {
			t.Errorf("after %s: %v", names.Replace(tc.undo), err)
		}
	}
	if err := linesError(workloads.CheckIsolation(t.Context())); err != nil {
		t.Errorf("the oracle reports a leak between isolated networks: %v", err)
	}
	for i := range workloads[b] { // pretend that red-b is in another network, so that red's frames look like a leak
		if c := &workloads[b][i]; c.NS == "/run/netns/red-b" {
			c.Network = "green"
		}
	}
	output := fmt.Sprint(linesError(workloads.CheckIsolation(t.Context())))
	for _, word := range []string{"frames of network red at eth0 of /run/netns/red-b, which is in network green", "frames of network green at eth0 of /run/netns/red-a, which is in network red"} {
		if !strings.Contains(output, word) {
			t.Errorf("the oracle did not report %q: %s", word, output)
		}
	}
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.sh(b, "ip netns add heddle-odd && nft add table inet heddle-odd && touch /run/heddle/odd && sysctl -qw net.ipv4.conf.eth0.send_redirects=0 && ip route add 198.51.100.0/24 via "+a.Addr().String())
	output = fmt.Sprint(linesError(oracle.Leftovers(before, env.inventory(b)), nil))
	for _, line := range []string{"file /run/netns/heddle-odd", "nft table inet heddle-odd {", "file /run/heddle/odd", "setting /proc/sys/net/ipv4/conf/eth0/send_redirects:0", "route 198.51.100.0/24"} {
		if !strings.Contains(output, "left: "+line) {
			t.Errorf("the oracle did not report the leftover %q: %s", line, output)
		}
	}
	env.sh(b, "ip netns del heddle-odd && nft delete table inet heddle-odd && rm /run/heddle/odd && sysctl -qw net.ipv4.conf.eth0.send_redirects=1 && ip route del 198.51.100.0/24")
}

// A capture on the underlay finds the payload of an unencrypted network, but not that of an
// encrypted one.
func TestCaptureFindsOnlyPlaintext(t *testing.T) {
	t.Parallel()
	env, a, b := startOverlappingNetworks(t)
	env.heddle(a, "network", "create", "sealed", "--encrypted", "--ipv6", "--internal") // egress traffic would not be encrypted
	env.attach(a, "sealed-a", "sealed")
	env.checkReachable(a, "sealed-a", env.attach(b, "sealed-b", "sealed"))
	for network, plaintext := range map[string]bool{"red": true, "sealed": false} {
		for _, h := range []*lab.Host{a, b} {
			stopCapture := env.startCapture("heddle-canary<"+network+">", h)
			if err := linesError(oracle.CheckIsolation(t.Context(), env.Cluster)); err != nil {
				t.Error(err)
			}
			if c := stopCapture(); c.Frames < 20 || plaintext && c.Found < 10 || !plaintext && c.Found > 0 {
				t.Errorf("network %s: unexpected capture on %s: %+v", network, h.Name(), c)
			}
		}
	}
}

// inventory returns the kernel objects, files and settings of a host.
func (env testEnv) inventory(h *lab.Host) map[string]int {
	env.t.Helper()
	have, err := oracle.Inventory(context.Background(), h)
	if err != nil {
		env.t.Error(err)
	}
	return have
}

// listEndpoints returns the cluster's endpoints as listed by a host.
func (env testEnv) listEndpoints(h *lab.Host) (rows []cluster.Endpoint) {
	env.t.Helper()
	env.heddleJSON(h, &rows, "endpoint", "ls", "--format", "json")
	return rows
}
