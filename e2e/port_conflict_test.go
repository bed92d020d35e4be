//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// Swarm and flannel use the same VXLAN port with their own VNIs. They lose no packet while heddle
// initializes, joins, attaches, detaches and leaves.
func TestThirdPartyVXLANOnSamePort(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	for i, h := range []*lab.Host{a, b} {
		peer := []*lab.Host{b, a}[i]
		// Swarm creates its device in the host's namespace and moves it to its own. The device has
		// learning and miss notifications enabled.
		env.sh(h, fmt.Sprintf("ip netns add swarm && ip link add vx-001001 type vxlan id 4097 dstport 4789 local %s remote %s proxy l2miss l3miss && ip link set vx-001001 netns swarm && ip -n swarm addr add 10.250.0.%d/24 dev vx-001001 && ip -n swarm link set vx-001001 address 02:42:0a:fa:00:0%d && ip -n swarm link set vx-001001 up && ip -n swarm neigh add 10.250.0.%d lladdr 02:42:0a:fa:00:0%d dev vx-001001 nud permanent",
			h.Addr(), peer.Addr(), i+1, i+1, 2-i, 2-i))
		// flannel keeps its device in the host's namespace, with static entries and routes.
		env.sh(h, fmt.Sprintf("ip link add flannel.1 address 02:f1:00:00:00:0%d type vxlan id 1 dstport 4789 local %s nolearning && ip addr add 10.244.%d.0/32 dev flannel.1 && ip link set flannel.1 up && bridge fdb append 02:f1:00:00:00:0%d dev flannel.1 dst %s && ip neigh add 10.244.%d.0 lladdr 02:f1:00:00:00:0%d dev flannel.1 nud permanent && ip route add 10.244.%d.0/24 via 10.244.%d.0 dev flannel.1 onlink",
			i+1, h.Addr(), i+1, 2-i, peer.Addr(), 2-i, 2-i, 2-i, 2-i))
	}
	swarm := env.startPingWith(a, 10*time.Millisecond, []netip.Addr{netip.MustParseAddr("10.250.0.2")}, func(args []string) []string { return inNetns("swarm", args) })
	flannel := env.startPingWith(b, 10*time.Millisecond, []netip.Addr{netip.MustParseAddr("10.244.1.0")}, func(args []string) []string { return args })
	env.heddle(a, "init", "--advertise-addr", a.Addr().String())
	env.heddle(b, "join", a.Addr().String(), "--token", env.heddle(a, "token", "create", "worker", "-q"))
	env.heddle(a, "network", "create", "net", "--ipv6")
	for range 3 {
		env.heddle(a, "attach", "one", "--network", "net")
		env.heddle(b, "attach", "two", "--network", "net")
		env.checkReachable(a, "one", env.endpoint(b, "two"))
		env.checkReachable(b, "two", env.endpoint(a, "one"))
		env.heddle(a, "detach", "one")
		env.heddle(b, "detach", "two")
	}
	env.heddle(a, "network", "rm", "net")
	env.heddle(b, "leave")
	env.heddle(a, "leave", "--force")
	swarm()
	flannel()
}

// If another process is bound to one of heddle's ports, the error names that process.
func TestPortConflictNamesProcess(t *testing.T) {
	t.Parallel()
	env := startHosts(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	for _, port := range []string{"5377/tcp", "5378/tcp", "5378/udp", "4789/udp"} {
		free := env.occupyPorts(a, port)
		env.heddleFails(a, 1, []string{"port " + port + ` is in use by \S+ \(PID \d+\)`}, "init")
		free()
	}
	env.heddle(a, "init", "--advertise-addr", a.Addr().String())
	token := env.heddle(a, "token", "create", "worker", "-q")
	free := env.occupyPorts(b, "4789/udp")
	env.heddleFails(b, 1, []string{`4789/udp is in use by \S+ \(PID \d+\)`}, "join", a.Addr().String(), "--token", token)
	free()
	env.heddle(b, "join", a.Addr().String(), "--token", token)
	env.heddle(a, "network", "create", "net")
	free = env.occupyPorts(b, "4789/udp") // after the join, before the first VXLAN device exists
	env.heddleFails(b, 1, []string{`UDP port 4789 for VXLAN is in use by \S+ \(PID \d+\)`}, "attach", "x", "--network", "net")
	free()
	env.heddle(b, "attach", "x", "--network", "net")
	if out := env.heddle(b, "status"); strings.Contains(out, "for VXLAN is in use") {
		t.Errorf("status still reports the port conflict: %s", out)
	}
}

// occupyPorts starts a process that binds host ports, such as "53/udp", until free is called.
func (env testEnv) occupyPorts(h *lab.Host, ports ...string) (free func()) {
	env.t.Helper()
	r, out, err := os.Pipe()
	if err != nil {
		env.t.Fatal(err)
	}
	defer r.Close()
	p, err := h.Start(lab.Command{Args: probe.Args("hold", ports...), Stdout: out})
	out.Close()
	if err != nil {
		env.t.Fatal(err)
	}
	if _, err := r.Read(make([]byte, 20)); err != nil {
		env.t.Fatal("hold did not start:", err)
	}
	return func() {
		if err := p.Kill(); err != nil {
			env.t.Fatal(err)
		}
		_ = p.Wait(env.t.Context())
	}
}
