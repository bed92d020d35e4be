//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// vmEnv is a cluster with the network "app", the workload "client" on the manager, and the virtual
// machine "vm1" on host a. The VM is simulated by the namespace "guest" and a process that relays
// frames between it and the tap.
type vmEnv struct {
	testEnv
	m, a, b    *lab.Host
	vm, client cluster.Endpoint
}

func TestTapWorkloads(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2})
	g := vmEnv{testEnv: env, m: env.Host(1), a: env.Host(2), b: env.Host(3)}
	env.heddle(g.m, "network", "create", "app", "--subnet", "10.71.0.0/24,fd00:71::/64")
	g.client = env.attach(g.m, "client", "app")
	g.vm = env.attach(g.a, "vm1", "app", "--tap", "tap0", "--alias", "db", "-p", "8071:80")
	for _, h := range env.Workers() {
		env.sh(h, "ip netns add guest")
		t.Cleanup(func() { _ = h.Run(context.Background(), "ip", "netns", "del", "guest") })
	}
	g.boot(g.a, g.vm, "eth0")
	for _, step := range []struct {
		name string
		run  func(vmEnv)
	}{
		{"connectivity", vmEnv.checkConnectivity},
		{"invalid requests", vmEnv.checkInvalidRequests},
		{"virtual IPs", vmEnv.checkVirtualIPs},
		{"trace", vmEnv.checkTraces},
		{"source guard", vmEnv.checkSourceGuard},
		{"second network", vmEnv.checkSecondNetwork},
		{"repair", vmEnv.checkRepair},
		{"migration", vmEnv.checkMigration},
	} {
		t.Run(step.name, func(t *testing.T) { g.t = t; step.run(g) })
	}
}

// boot connects a NIC of the simulated VM to an endpoint's tap and returns its DHCP lease. The IPv6
// address is set manually, because busybox has no DHCPv6 client.
func (g vmEnv) boot(h *lab.Host, e cluster.Endpoint, dev string, flags ...string) string {
	g.t.Helper()
	g.startServer(h, probe.Args("guest", append(flags, e.Interface, "/run/netns/guest", dev)...))
	g.sh(h, fmt.Sprintf("ip -n guest link set %s address %s up", dev, e.MAC))
	if e.IPv6.IsValid() {
		g.sh(h, fmt.Sprintf("ip -n guest addr add %s dev %s nodad", e.IPv6, dev))
	}
	return g.lease(h, dev)
}

func (g vmEnv) lease(h *lab.Host, dev string) string {
	g.t.Helper()
	script := g.t.TempDir() + "/dhcp"
	if err := os.WriteFile(script, []byte(`#!/bin/sh
test $1 = bound || exit 0
ip link set $interface mtu $mtu
ip addr replace $ip/$mask dev $interface
test -z "$router" || ip route replace default via $router
echo "$hostname $ip/$mask router=$router dns=$dns mtu=$mtu $domain"
`), 0o755); err != nil {
		g.t.Fatal(err)
	}
	out, err := h.Output(g.t.Context(), inNetns("guest", []string{"busybox", "udhcpc", "-nqf", "-T1", "-t10", "-i", dev, "-s", script})...)
	if err != nil {
		g.t.Fatal(err)
	}
	return strings.TrimSpace(out)
}

func (g vmEnv) checkConnectivity() {
	want := fmt.Sprintf("vm1 %s router=10.71.0.1 dns=10.71.0.1 mtu=1450 heddle.internal", g.vm.IPv4)
	if got := g.lease(g.a, "eth0"); got != want {
		g.t.Errorf("DHCP lease = %q, want %q", got, want)
	}
	g.waitFor(testenv.Timeout, "a router advertisement arrives", func(ctx context.Context) error {
		return g.a.Run(ctx, "sh", "-c", "ip -n guest -6 route | grep 'default via fe80::'")
	})
	g.checkReachable(g.m, "client", g.vm)
	g.checkResolves(g.m, "client", "vm1", g.vm)
	if err := g.ping(g.a, "guest", g.b.Addr()); err != nil {
		g.t.Error("egress failed:", err)
	}
	g.serveIn(g.a, "guest")
	if err := g.b.Run(g.t.Context(), probe.Args("fetch", fmt.Sprintf("http://%s:8071/bulk", g.a.Addr()))...); err != nil {
		g.t.Error("published port is unreachable:", err)
	}
	if got := g.spoofCounters(g.a); len(got) > 0 {
		g.t.Errorf("legitimate frames were counted as spoofed: %v", got)
	}
	g.startResolvers(g.a)
	g.awaitHealthy(g.a, "with a virtual machine")
}

func (g vmEnv) checkInvalidRequests() {
	g.sh(g.a, "ip tuntap add theirs mode tap")
	defer g.sh(g.a, "ip link del theirs")
	defer g.heddle(g.a, "network", "rm", "none", "host")
	before := g.shell(g.a.Name(), "ls /sys/class/net")
	for _, c := range []struct {
		line string
		code int
		want string
	}{
		{"attach vm2 --network app --tap theirs", 1, "already exists on this host"},
		{"attach vm2 --network app --tap tap0", 1, "vm1 already uses tap tap0"},
		{"attach vm2 --network app --tap hd-1", 1, "reserved for heddle"},
		{"attach vm2 --network none --tap tap2", 1, "does not support taps"},
		{"attach vm2 --network host --tap tap2", 1, "does not support taps"},
		{"attach vm2 --network app --tap tap%d", 2, "invalid --tap .*letters"},
		{"attach vm2 --network app --tap tap2 --pid 1", 2, "cannot use --tap with"},
		{"attach vm2 --network app --tap tap2 --health-cmd true", 2, "use --health"},
		{"attach vm2 --network app --tap tap2 --tap-user nemo", 2, "no such user"},
		{"attach vm2 --network app --tap-single-queue", 2, "add --tap"},
		{"attach vm1 --network app --tap tap2", 1, "already attached"},
		{"attach vm1 --network app --host", 1, "virtual machine"},
	} {
		g.heddleFails(g.a, c.code, []string{c.want}, strings.Fields(c.line)...)
	}
	g.heddle(g.a, "attach", "vm1", "--network", "app", "--tap", "tap0", "-p", "8071:80")
	if after := g.shell(g.a.Name(), "ls /sys/class/net"); after != before {
		g.t.Errorf("interfaces changed from\n%sto\n%s", before, after)
	}
	ctx, cancel := context.WithTimeout(g.t.Context(), 10*time.Second)
	defer cancel()
	g.checkFailure(g.a.Run(ctx, probe.Args("guest", "-user", "1000", "tap0", "/run/netns/guest", "eth9")...), 1, []string{"not permitted"})
}

// checkTraces traces to and from the VM.
func (g vmEnv) checkTraces() {
	g.createVIPService(g.m, "app", "-p", "8072:8080")
	g.startBackend(g.b, "server", "app")
	g.waitForOutput(g.m, []string{"trace", "client", "vm1"}, "cannot inspect the guest on n2")
	g.awaitTrace(g.b, "guest on n2", "", "client", "vm1", "--port", "81")
	g.awaitTrace(g.m, "", "", "vm1", "server", "--port", "8080/udp")
	g.awaitTrace(g.m, "listener on n3", "", "vm1", "server", "--port", "81")
	g.awaitTrace(g.m, "listener on n3", "", "vm1", "server", "--port", "81/udp")
	g.awaitTrace(g.m, "", "", "vm1", "shop", "--port", "80")
	g.awaitTrace(g.m, "", "", "vm1", g.b.Addr().String())
	g.awaitTrace(g.m, "", "", "vm1", g.b.Name(), "--port", "8072")
	g.serveIn(g.a, "guest")
	g.awaitTrace(g.m, "", "", g.b.Addr().String(), g.a.Name(), "--port", "8071")

	g.sh(g.a, "ip netns exec guest nft 'table inet own { chain in { type filter hook input priority 0; icmp type echo-request drop; }; }'")
	g.awaitTrace(g.m, "guest on n2", "", "client", "vm1")
	g.sh(g.a, "ip netns exec guest nft delete table inet own")

	g.heddle(g.m, "network", "create", "six", "--ipv4=false", "--subnet", "fd00:74::/64")
	g.attach(g.b, "stopped", "six", "--tap", "tap3")
	g.attach(g.m, "peer", "six")
	g.waitFor(testenv.Timeout, "a probe in place of a stopped VM gets a reply over IPv6", func(ctx context.Context) error {
		got, err := runTrace(ctx, g.m, "tap on n3", "tap on n3", "stopped", "peer")
		if err == nil && got.There.Answer != "answered" {
			err = fmt.Errorf("%+v", got.There)
		}
		return err
	})
	g.sh(g.m, `echo 'mode = "enforce"' | heddle policy apply six -`)
	g.awaitTrace(g.m, "policy on n3", "", "stopped", "peer")
	g.heddle(g.b, "detach", "stopped")
	g.heddle(g.m, "detach", "peer")
}

func (g vmEnv) checkSourceGuard() {
	beside := g.attach(g.a, "beside", "app")
	identity := func(e cluster.Endpoint) string {
		return fmt.Sprintf("%s,%s,%s", e.MAC, e.IPv4.Addr(), e.IPv6.Addr())
	}
	send := func(name string, args ...string) {
		g.sh(g.a, strings.Join(inNetns("guest", probe.Args(name, args...)), " "))
		// A reply shows that the earlier frames have been processed. The request queues behind them.
		g.waitFor(slowTimeout, "the guest reaches its neighbour after "+name, func(context.Context) error {
			return g.ping(g.a, "guest", endpointAddrs(beside)...)
		})
	}
	send("spoof", "-me", identity(g.vm), "-other", identity(beside), "-gateway", "02:68:65:64:00:01,10.71.0.1,fd00:71::1")
	dropped := g.spoofCounters(g.a)
	for _, kind := range strings.Fields("mac ip arp nd ra dhcp vlan other") {
		if dropped[kind] == 0 {
			g.t.Errorf("no frames of kind %s were dropped: %v", kind, dropped)
		}
	}
	g.awaitFinding(g.a, "source guard", "warning", "set its NIC's MAC address to "+g.vm.MAC)
	g.sh(g.a, fmt.Sprint("ip -n guest link set eth0 txqueuelen ", probe.FloodFrames+1000))
	for i, ip := range endpointAddrs(g.vm) {
		send("flood", "eth0", ip.String())
		if got, least := g.spoofCounters(g.a)["flood"], (i+1)*probe.FloodFrames*8/10; got < uint64(least) {
			g.t.Errorf("dropped %d flood frames, want at least %d", got, least)
		}
	}
}

// checkSecondNetwork attaches the VM to a second network, as the backend of a service.
func (g vmEnv) checkSecondNetwork() {
	g.heddle(g.m, "network", "create", "back", "--subnet", "10.72.0.0/24")
	g.heddle(g.m, "service", "create", "api", "--network", "back", "--port", "80", "--health", "tcp")
	g.heddleFails(g.a, 1, []string{"add --tap"}, "network", "connect", "back", "vm1")
	g.heddle(g.a, "network", "connect", "back", "vm1", "--tap", "tap1", "--tap-single-queue", "--tap-user", "1000", "--service", "api")
	e := g.endpointIn(g.a, "vm1", "back")
	if got := g.boot(g.a, e, "eth1", "-single", "-user", "1000"); !strings.Contains(got, e.IPv4.String()+" router= ") {
		g.t.Errorf("DHCP lease of the second NIC = %q, want its address and no router", got)
	}
	g.serveIn(g.a, "guest")
	g.attach(g.b, "user", "back")
	g.waitFor(20*time.Second, "the service forwards to the VM", func(context.Context) error {
		if health := g.endpointIn(g.a, "vm1", "back").Health; health != "healthy" {
			return errors.New(health)
		}
		_, err := g.fetch(g.b, "user", "api")
		return err
	})
	vip := g.inspectService(g.m, "back/api").VIPs[0]
	if got := g.queryDNS(g.a, "guest", "-server", "10.71.0.1", "api"); !strings.Contains(got, vip.String()) {
		g.t.Errorf("the VM resolves the service to %q, want %s", got, vip)
	}
	g.waitFor(20*time.Second, "the VM reaches itself through the virtual IP", func(context.Context) error {
		_, err := g.fetch(g.a, "guest", vip.String())
		return err
	})
	g.heddle(g.a, "network", "disconnect", "back", "vm1", "--grace", "0")
	g.sh(g.a, "! ip link show tap1")
	g.checkReachable(g.m, "client", g.vm)
}

// checkVirtualIPs checks that the VM reaches local and remote backends through a virtual IP, and
// that they see its source IP.
func (g vmEnv) checkVirtualIPs() {
	g.heddle(g.m, "network", "create", "closed", "--internal", "--subnet", "10.73.0.0/24,fd00:73::/64")
	g.heddle(g.a, "network", "connect", "closed", "vm1", "--tap", "tap2")
	closed := g.endpointIn(g.a, "vm1", "closed")
	g.boot(g.a, closed, "eth2")
	for network, c := range map[string]struct {
		vm    cluster.Endpoint
		flags []string
	}{"app": {g.vm, []string{"-p", "8072:8080"}}, "closed": {closed, nil}} {
		vips := g.createVIPService(g.m, network, c.flags...)
		near, _ := g.startBackend(g.a, "near-"+network, network)
		far, _ := g.startBackend(g.b, "far-"+network, network)
		for i, vip := range vips {
			for _, proto := range []string{"tcp", "udp"} {
				g.waitFor(30*time.Second, fmt.Sprint(vip, " by ", proto), func(context.Context) error {
					if got := g.greet(g.a, inWorkload("guest"), vip, "-n", "1", "-proto", proto); len(got.Errors) > 0 {
						return fmt.Errorf("%+v", got)
					}
					got := g.greet(g.a, inWorkload("guest"), vip, "-n", "20", "-proto", proto)
					if len(got.By) != 2 || got.From[endpointAddrs(c.vm)[i].String()] != 20 {
						return fmt.Errorf("%+v", got)
					}
					return nil
				})
			}
		}
		for _, vip := range vips {
			args := probe.Args("greet", "-n", "1", netip.AddrPortFrom(vip, 81).String())
			if out, _ := g.a.Output(g.t.Context(), inNetns("guest", args)...); !strings.Contains(out, "refused") {
				g.t.Errorf("connection to a closed port of %s was not refused: %s", vip, out)
			}
		}
		for _, backend := range []cluster.Endpoint{near, far} { // direct connections still work
			for _, ip := range endpointAddrs(backend) {
				g.awaitReplyFrom(g.a, "guest", "tcp", netip.AddrPortFrom(ip, 8080), backend.Name)
			}
		}
		g.checkReachable(g.b, far.Name, c.vm)
		g.checkSourcePortReuse(vips[0], near, far)
	}
	g.awaitHealthy(g.a, "with a virtual machine and services")
	g.sh(g.a, "for ns in $(ls /run/netns); do ip netns exec $ns nft list ruleset; done | grep 'table bridge heddle-guests'")
	g.heddle(g.a, "network", "disconnect", "closed", "vm1", "--grace", "0")
}

// checkSourcePortReuse sends to a virtual IP, and then from the same port straight to each backend.
// The gateway must not take their replies for those of the first flow.
func (g vmEnv) checkSourcePortReuse(vip netip.Addr, backends ...cluster.Endpoint) {
	targets := []netip.AddrPort{netip.AddrPortFrom(vip, 80)}
	for _, b := range backends {
		targets = append(targets, netip.AddrPortFrom(b.IPv4.Addr(), 8080))
	}

	for _, to := range targets {
		args := probe.Args("greet", "-n", "1", "-proto", "udp", "-from", "40000", to.String())
		if out, err := g.a.Output(g.t.Context(), inNetns("guest", args)...); err != nil || strings.Contains(out, "timeout") {
			g.t.Errorf("no reply from %s: %s %v", to, out, err)
		}
	}
}

func (g vmEnv) checkRepair() {
	for _, damage := range []string{
		"ip link set tap0 down", "ip link del heddlev" + g.vm.ID[:8], "tc qdisc del dev tap0 clsact; ip link set tap0 mtu 1300",
	} {
		g.sh(g.a, damage)
		g.waitFor(testenv.Timeout, damage, func(context.Context) error { return g.ping(g.m, "client", g.vm.IPv4.Addr()) })
	}
	g.lease(g.a, "eth0")
	stopPing := g.startPing(g.m, "client", g.vm.IPv4.Addr())
	g.restartDaemon(g.a)
	g.lease(g.a, "eth0")
	stopPing()
}

func (g vmEnv) checkMigration() {
	move := []string{"attach", "vm1", "--network", "app", "--tap", "tap0"}
	g.heddleFails(g.b, 1, []string{"in use by vm1"}, "attach", "vm2", "--network", "app", "--tap", "tap0", "--ip", g.vm.IPv4.Addr().String())
	g.heddleFails(g.b, 1, []string{"on node n2"}, append(move, "--ip", "10.71.0.222")...)
	g.heddleFails(g.b, 1, []string{"already exists on this host"}, "attach", "vm1", "--network", "app", "--tap", "eth0")
	g.stopDaemons(g.a)
	g.heddleFails(g.b, 1, []string{"n2 is unreachable"}, move...)
	g.startDaemons(g.a)
	g.awaitRecovered(g.a)
	g.checkReachable(g.m, "client", g.vm)

	g.heddle(g.b, move...)
	e := g.endpoint(g.b, "vm1")
	if e.MAC != g.vm.MAC || e.IPv4 != g.vm.IPv4 || e.IPv6 != g.vm.IPv6 || g.endpoint(g.a, "vm1").Name != "" {
		g.t.Fatalf("migration changed %+v to %+v, and left %+v on the old node", g.vm, e, g.endpoint(g.a, "vm1"))
	}
	g.boot(g.b, e, "eth0")
	g.checkReachable(g.m, "client", e)
	g.checkResolves(g.m, "client", "db", e)

	g.heddle(g.a, move...)
	g.stopDaemons(g.a)
	g.simulateReboot(g.a)
	g.sh(g.a, "ip link del tap0")
	g.startDaemons(g.a)
	g.sh(g.a, "ip link show tap0") // a hypervisor may start as soon as the daemon is ready
	g.awaitRecovered(g.a)
	g.sh(g.a, "ip netns add guest")
	g.boot(g.a, e, "eth0")
	g.checkReachable(g.m, "client", e)
}

// Attaching and detaching taps leaks no interfaces, rules or file descriptors. With -rounds 20, the
// test creates a thousand taps.
func TestTapsLeaveNothing(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	net := env.createNetwork(h, "-d", "bridge", "--ipv6")
	env.attach(h, "stays", net, "--tap", "tap1")
	count := func() map[string]string {
		return map[string]string{
			"links":          env.shell(h.Name(), "ls /sys/class/net"),
			"packet sockets": env.shell(h.Name(), "wc -l </proc/net/packet"),
			"open taps":      env.shell(h.Name(), "ls -l /proc/[0-9]*/fd 2>&1 | grep -c /dev/net/tun"),
			"tables":         env.shell(h.Name(), "ip -all netns exec nft list tables"),
		}
	}
	before := count()
	for range 50 * *rounds {
		env.heddle(h, "attach", "vm1", "--network", net, "--tap", "tap0")
		env.heddle(h, "detach", "vm1")
	}
	env.waitFor(testenv.Timeout, "all resources are released", func(context.Context) error {
		if after := count(); !maps.Equal(after, before) {
			return fmt.Errorf("before: %v, after: %v", before, after)
		}
		return nil
	})
}
