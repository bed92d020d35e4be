//go:build linux

package underlay

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// Swarm and flannel use the same VXLAN port with their own VNIs. They lose no packet while heddle
// initializes, joins, attaches, detaches and leaves.
func TestThirdPartyVXLANOnSamePort(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	for i, h := range []*lab.Host{a, b} {
		peer := []*lab.Host{b, a}[i]
		// Swarm creates its device in the host's namespace and moves it to its own. The device has
		// learning and miss notifications enabled.
		env.Sh(h, fmt.Sprintf("ip netns add swarm && ip link add vx-001001 type vxlan id 4097 dstport 4789 local %s remote %s proxy l2miss l3miss && ip link set vx-001001 netns swarm && ip -n swarm addr add 10.250.0.%d/24 dev vx-001001 && ip -n swarm link set vx-001001 address 02:42:0a:fa:00:0%d && ip -n swarm link set vx-001001 up && ip -n swarm neigh add 10.250.0.%d lladdr 02:42:0a:fa:00:0%d dev vx-001001 nud permanent",
			h.Addr(), peer.Addr(), i+1, i+1, 2-i, 2-i))
		// flannel keeps its device in the host's namespace, with static entries and routes.
		env.Sh(h, fmt.Sprintf("ip link add flannel.1 address 02:f1:00:00:00:0%d type vxlan id 1 dstport 4789 local %s nolearning && ip addr add 10.244.%d.0/32 dev flannel.1 && ip link set flannel.1 up && bridge fdb append 02:f1:00:00:00:0%d dev flannel.1 dst %s && ip neigh add 10.244.%d.0 lladdr 02:f1:00:00:00:0%d dev flannel.1 nud permanent && ip route add 10.244.%d.0/24 via 10.244.%d.0 dev flannel.1 onlink",
			i+1, h.Addr(), i+1, 2-i, peer.Addr(), 2-i, 2-i, 2-i, 2-i))
	}
	swarm := env.StartPingWith(a, 10*time.Millisecond, []netip.Addr{netip.MustParseAddr("10.250.0.2")}, func(args []string) []string { return harness.InNetns("swarm", args) })
	flannel := env.StartPingWith(b, 10*time.Millisecond, []netip.Addr{netip.MustParseAddr("10.244.1.0")}, func(args []string) []string { return args })
	env.Heddle(a, "init", "--advertise-addr", a.Addr().String())
	env.Heddle(b, "join", a.Addr().String(), "--token", env.Heddle(a, "token", "create", "worker", "-q"))
	env.Heddle(a, "network", "create", "net", "--ipv6")
	for range 3 {
		env.Heddle(a, "attach", "one", "--network", "net")
		env.Heddle(b, "attach", "two", "--network", "net")
		env.CheckReachable(a, "one", env.Endpoint(b, "two"))
		env.CheckReachable(b, "two", env.Endpoint(a, "one"))
		env.Heddle(a, "detach", "one")
		env.Heddle(b, "detach", "two")
	}
	env.Heddle(a, "network", "rm", "net")
	env.Heddle(b, "leave")
	env.Heddle(a, "leave", "--force")
	swarm()
	flannel()
}

// If another process is bound to one of heddle's ports, the error names that process.
func TestPortConflictNamesProcess(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	for _, port := range []string{"5377/tcp", "5378/tcp", "5378/udp", "4789/udp"} {
		free := occupyPorts(env, a, port)
		env.HeddleFails(a, 1, []string{"port " + port + ` is in use by \S+ \(PID \d+\)`}, "init")
		free()
	}
	env.Heddle(a, "init", "--advertise-addr", a.Addr().String())
	token := env.Heddle(a, "token", "create", "worker", "-q")
	free := occupyPorts(env, b, "4789/udp")
	env.HeddleFails(b, 1, []string{`4789/udp is in use by \S+ \(PID \d+\)`}, "join", a.Addr().String(), "--token", token)
	free()
	env.Heddle(b, "join", a.Addr().String(), "--token", token)
	env.Heddle(a, "network", "create", "net")
	free = occupyPorts(env, b, "4789/udp") // after the join, before the first VXLAN device exists
	env.HeddleFails(b, 1, []string{`UDP port 4789 for VXLAN is in use by \S+ \(PID \d+\)`}, "attach", "x", "--network", "net")
	free()
	env.Heddle(b, "attach", "x", "--network", "net")
	if out := env.Heddle(b, "status"); strings.Contains(out, "for VXLAN is in use") {
		t.Errorf("status still reports the port conflict: %s", out)
	}
}

// occupyPorts starts a process that binds host ports, such as "53/udp", until free is called.
func occupyPorts(env harness.Env, h *lab.Host, ports ...string) (free func()) {
	env.T.Helper()
	r, out, err := os.Pipe()
	if err != nil {
		env.T.Fatal(err)
	}
	defer r.Close()
	p, err := h.Start(lab.Command{Args: probe.Args("hold", ports...), Stdout: out})
	out.Close()
	if err != nil {
		env.T.Fatal(err)
	}
	if _, err := r.Read(make([]byte, 20)); err != nil {
		env.T.Fatal("hold did not start:", err)
	}
	return func() {
		if err := p.Kill(); err != nil {
			env.T.Fatal(err)
		}
		_ = p.Wait(env.T.Context())
	}
}
