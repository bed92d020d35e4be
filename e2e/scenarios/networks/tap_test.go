//go:build linux

package networks

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

func TestTapWorkloads(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
	g := harness.VMEnv{Env: env, M: env.Host(1), A: env.Host(2), B: env.Host(3)}
	env.Heddle(g.M, "network", "create", "app", "--subnet", "10.71.0.0/24,fd00:71::/64")
	g.Client = env.Attach(g.M, "client", "app")
	g.VM = env.Attach(g.A, "vm1", "app", "--tap", "tap0", "--alias", "db", "-p", "8071:80")
	for _, h := range env.Workers() {
		env.Sh(h, "ip netns add guest")
		t.Cleanup(func() { _ = h.Run(context.Background(), "ip", "netns", "del", "guest") })
	}
	g.Boot(g.A, g.VM, "eth0")
	for _, step := range []struct {
		name string
		run  func(harness.VMEnv)
	}{
		{"connectivity", checkConnectivity},
		{"invalid requests", checkInvalidRequests},
		{"virtual IPs", checkVirtualIPs},
		{"trace", checkTraces},
		{"source guard", checkSourceGuard},
		{"second network", checkSecondNetwork},
		{"repair", checkRepair},
		{"migration", checkMigration},
	} {
		t.Run(step.name, func(t *testing.T) { g.T = t; step.run(g) })
	}
}

func checkConnectivity(g harness.VMEnv) {
	want := fmt.Sprintf("vm1 %s router=10.71.0.1 dns=10.71.0.1 mtu=1450 heddle.internal", g.VM.IPv4)
	if got := g.Lease(g.A, "eth0"); got != want {
		g.T.Errorf("DHCP lease = %q, want %q", got, want)
	}
	g.WaitFor(testenv.Timeout, "a router advertisement arrives", func(ctx context.Context) error {
		return g.A.Run(ctx, "sh", "-c", "ip -n guest -6 route | grep 'default via fe80::'")
	})
	g.CheckReachable(g.M, "client", g.VM)
	g.CheckResolves(g.M, "client", "vm1", g.VM)
	if err := g.Ping(g.A, "guest", g.B.Addr()); err != nil {
		g.T.Error("egress failed:", err)
	}
	g.ServeIn(g.A, "guest")
	if err := g.B.Run(g.T.Context(), probe.Args("fetch", fmt.Sprintf("http://%s:8071/bulk", g.A.Addr()))...); err != nil {
		g.T.Error("published port is unreachable:", err)
	}
	if got := g.SpoofCounters(g.A); len(got) > 0 {
		g.T.Errorf("legitimate frames were counted as spoofed: %v", got)
	}
	g.StartResolvers(g.A)
	g.AwaitHealthy(g.A, "with a virtual machine")
}

func checkInvalidRequests(g harness.VMEnv) {
	g.Sh(g.A, "ip tuntap add theirs mode tap")
	defer g.Sh(g.A, "ip link del theirs")
	defer g.Heddle(g.A, "network", "rm", "none", "host")
	before := g.Shell(g.A.Name(), "ls /sys/class/net")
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
		g.HeddleFails(g.A, c.code, []string{c.want}, strings.Fields(c.line)...)
	}
	g.Heddle(g.A, "attach", "vm1", "--network", "app", "--tap", "tap0", "-p", "8071:80")
	if after := g.Shell(g.A.Name(), "ls /sys/class/net"); after != before {
		g.T.Errorf("interfaces changed from\n%sto\n%s", before, after)
	}
	ctx, cancel := context.WithTimeout(g.T.Context(), 10*time.Second)
	defer cancel()
	g.CheckFailure(g.A.Run(ctx, probe.Args("guest", "-user", "1000", "tap0", "/run/netns/guest", "eth9")...), 1, []string{"not permitted"})
}

// checkTraces traces to and from the VM.
func checkTraces(g harness.VMEnv) {
	g.CreateVIPService(g.M, "app", "-p", "8072:8080")
	g.StartBackend(g.B, "server", "app")
	g.WaitForOutput(g.M, []string{"trace", "client", "vm1"}, "cannot inspect the guest on n2")
	g.AwaitTrace(g.B, "guest on n2", "", "client", "vm1", "--port", "81")
	g.AwaitTrace(g.M, "", "", "vm1", "server", "--port", "8080/udp")
	g.AwaitTrace(g.M, "listener on n3", "", "vm1", "server", "--port", "81")
	g.AwaitTrace(g.M, "listener on n3", "", "vm1", "server", "--port", "81/udp")
	g.AwaitTrace(g.M, "", "", "vm1", "shop", "--port", "80")
	g.AwaitTrace(g.M, "", "", "vm1", g.B.Addr().String())
	g.AwaitTrace(g.M, "", "", "vm1", g.B.Name(), "--port", "8072")
	g.ServeIn(g.A, "guest")
	g.AwaitTrace(g.M, "", "", g.B.Addr().String(), g.A.Name(), "--port", "8071")

	g.Sh(g.A, "ip netns exec guest nft 'table inet own { chain in { type filter hook input priority 0; icmp type echo-request drop; }; }'")
	g.AwaitTrace(g.M, "guest on n2", "", "client", "vm1")
	g.Sh(g.A, "ip netns exec guest nft delete table inet own")

	g.Heddle(g.M, "network", "create", "six", "--ipv4=false", "--subnet", "fd00:74::/64")
	g.Attach(g.B, "stopped", "six", "--tap", "tap3")
	g.Attach(g.M, "peer", "six")
	g.WaitFor(testenv.Timeout, "a probe in place of a stopped VM gets a reply over IPv6", func(ctx context.Context) error {
		got, err := harness.RunTrace(ctx, g.M, "tap on n3", "tap on n3", "stopped", "peer")
		if err == nil && got.There.Answer != "answered" {
			err = fmt.Errorf("%+v", got.There)
		}
		return err
	})
	g.Sh(g.M, `echo 'mode = "enforce"' | heddle policy apply six -`)
	g.AwaitTrace(g.M, "policy on n3", "", "stopped", "peer")
	g.Heddle(g.B, "detach", "stopped")
	g.Heddle(g.M, "detach", "peer")
}

func checkSourceGuard(g harness.VMEnv) {
	beside := g.Attach(g.A, "beside", "app")
	identity := func(e cluster.Endpoint) string {
		return fmt.Sprintf("%s,%s,%s", e.MAC, e.IPv4.Addr(), e.IPv6.Addr())
	}
	send := func(name string, args ...string) {
		g.Sh(g.A, strings.Join(harness.InNetns("guest", probe.Args(name, args...)), " "))
		// A reply shows that the earlier frames have been processed. The request queues behind them.
		g.WaitFor(harness.SlowTimeout, "the guest reaches its neighbour after "+name, func(context.Context) error {
			return g.Ping(g.A, "guest", harness.EndpointAddrs(beside)...)
		})
	}
	send("spoof", "-me", identity(g.VM), "-other", identity(beside), "-gateway", "02:68:65:64:00:01,10.71.0.1,fd00:71::1")
	dropped := g.SpoofCounters(g.A)
	for _, kind := range strings.Fields("mac ip arp nd ra dhcp vlan other") {
		if dropped[kind] == 0 {
			g.T.Errorf("no frames of kind %s were dropped: %v", kind, dropped)
		}
	}
	g.AwaitFinding(g.A, "source guard", "warning", "set its NIC's MAC address to "+g.VM.MAC)
	g.Sh(g.A, fmt.Sprint("ip -n guest link set eth0 txqueuelen ", probe.FloodFrames+1000))
	for i, ip := range harness.EndpointAddrs(g.VM) {
		send("flood", "eth0", ip.String())
		if got, least := g.SpoofCounters(g.A)["flood"], (i+1)*probe.FloodFrames*8/10; got < uint64(least) {
			g.T.Errorf("dropped %d flood frames, want at least %d", got, least)
		}
	}
}

// checkSecondNetwork attaches the VM to a second network, as the backend of a service.
func checkSecondNetwork(g harness.VMEnv) {
	g.Heddle(g.M, "network", "create", "back", "--subnet", "10.72.0.0/24")
	g.Heddle(g.M, "service", "create", "api", "--network", "back", "--port", "80", "--health", "tcp")
	g.HeddleFails(g.A, 1, []string{"add --tap"}, "network", "connect", "back", "vm1")
	g.Heddle(g.A, "network", "connect", "back", "vm1", "--tap", "tap1", "--tap-single-queue", "--tap-user", "1000", "--service", "api")
	e := g.EndpointIn(g.A, "vm1", "back")
	if got := g.Boot(g.A, e, "eth1", "-single", "-user", "1000"); !strings.Contains(got, e.IPv4.String()+" router= ") {
		g.T.Errorf("DHCP lease of the second NIC = %q, want its address and no router", got)
	}
	g.ServeIn(g.A, "guest")
	g.Attach(g.B, "user", "back")
	g.WaitFor(20*time.Second, "the service forwards to the VM", func(context.Context) error {
		if health := g.EndpointIn(g.A, "vm1", "back").Health; health != "healthy" {
			return errors.New(health)
		}
		_, err := g.Fetch(g.B, "user", "api")
		return err
	})
	vip := g.InspectService(g.M, "back/api").VIPs[0]
	if got := g.QueryDNS(g.A, "guest", "-server", "10.71.0.1", "api"); !strings.Contains(got, vip.String()) {
		g.T.Errorf("the VM resolves the service to %q, want %s", got, vip)
	}
	g.WaitFor(20*time.Second, "the VM reaches itself through the virtual IP", func(context.Context) error {
		_, err := g.Fetch(g.A, "guest", vip.String())
		return err
	})
	g.Heddle(g.A, "network", "disconnect", "back", "vm1", "--grace", "0")
	g.Sh(g.A, "! ip link show tap1")
	g.CheckReachable(g.M, "client", g.VM)
}

// checkVirtualIPs checks that the VM reaches local and remote backends through a virtual IP, and
// that they see its source IP.
func checkVirtualIPs(g harness.VMEnv) {
	g.Heddle(g.M, "network", "create", "closed", "--internal", "--subnet", "10.73.0.0/24,fd00:73::/64")
	g.Heddle(g.A, "network", "connect", "closed", "vm1", "--tap", "tap2")
	closed := g.EndpointIn(g.A, "vm1", "closed")
	g.Boot(g.A, closed, "eth2")
	for network, c := range map[string]struct {
		vm    cluster.Endpoint
		flags []string
	}{"app": {g.VM, []string{"-p", "8072:8080"}}, "closed": {closed, nil}} {
		vips := g.CreateVIPService(g.M, network, c.flags...)
		near, _ := g.StartBackend(g.A, "near-"+network, network)
		far, _ := g.StartBackend(g.B, "far-"+network, network)
		for i, vip := range vips {
			for _, proto := range []string{"tcp", "udp"} {
				g.WaitFor(30*time.Second, fmt.Sprint(vip, " by ", proto), func(context.Context) error {
					if got := g.Greet(g.A, harness.InWorkload("guest"), vip, "-n", "1", "-proto", proto); len(got.Errors) > 0 {
						return fmt.Errorf("%+v", got)
					}
					got := g.Greet(g.A, harness.InWorkload("guest"), vip, "-n", "20", "-proto", proto)
					if len(got.By) != 2 || got.From[harness.EndpointAddrs(c.vm)[i].String()] != 20 {
						return fmt.Errorf("%+v", got)
					}
					return nil
				})
			}
		}
		for _, vip := range vips {
			args := probe.Args("greet", "-n", "1", netip.AddrPortFrom(vip, 81).String())
			if out, _ := g.A.Output(g.T.Context(), harness.InNetns("guest", args)...); !strings.Contains(out, "refused") {
				g.T.Errorf("connection to a closed port of %s was not refused: %s", vip, out)
			}
		}
		for _, backend := range []cluster.Endpoint{near, far} { // direct connections still work
			for _, ip := range harness.EndpointAddrs(backend) {
				g.AwaitReplyFrom(g.A, "guest", "tcp", netip.AddrPortFrom(ip, 8080), backend.Name)
			}
		}
		g.CheckReachable(g.B, far.Name, c.vm)
		checkSourcePortReuse(g, vips[0], near, far)
	}
	g.AwaitHealthy(g.A, "with a virtual machine and services")
	g.Sh(g.A, "for ns in $(ls /run/netns); do ip netns exec $ns nft list ruleset; done | grep 'table bridge heddle-guests'")
	g.Heddle(g.A, "network", "disconnect", "closed", "vm1", "--grace", "0")
}

// checkSourcePortReuse sends to a virtual IP, and then from the same port straight to each backend.
// The gateway must not take their replies for those of the first flow.
func checkSourcePortReuse(g harness.VMEnv, vip netip.Addr, backends ...cluster.Endpoint) {
	targets := []netip.AddrPort{netip.AddrPortFrom(vip, 80)}
	for _, b := range backends {
		targets = append(targets, netip.AddrPortFrom(b.IPv4.Addr(), 8080))
	}

	for _, to := range targets {
		args := probe.Args("greet", "-n", "1", "-proto", "udp", "-from", "40000", to.String())
		if out, err := g.A.Output(g.T.Context(), harness.InNetns("guest", args)...); err != nil || strings.Contains(out, "timeout") {
			g.T.Errorf("no reply from %s: %s %v", to, out, err)
		}
	}
}

func checkRepair(g harness.VMEnv) {
	for _, damage := range []string{
		"ip link set tap0 down", "ip link del heddlev" + g.VM.ID[:8], "tc qdisc del dev tap0 clsact; ip link set tap0 mtu 1300",
	} {
		g.Sh(g.A, damage)
		g.WaitFor(testenv.Timeout, damage, func(context.Context) error { return g.Ping(g.M, "client", g.VM.IPv4.Addr()) })
	}
	g.Lease(g.A, "eth0")
	stopPing := g.StartPing(g.M, "client", g.VM.IPv4.Addr())
	g.RestartDaemon(g.A)
	g.Lease(g.A, "eth0")
	stopPing()
}

func checkMigration(g harness.VMEnv) {
	move := []string{"attach", "vm1", "--network", "app", "--tap", "tap0"}
	g.HeddleFails(g.B, 1, []string{"in use by vm1"}, "attach", "vm2", "--network", "app", "--tap", "tap0", "--ip", g.VM.IPv4.Addr().String())
	g.HeddleFails(g.B, 1, []string{"on node n2"}, append(move, "--ip", "10.71.0.222")...)
	g.HeddleFails(g.B, 1, []string{"already exists on this host"}, "attach", "vm1", "--network", "app", "--tap", "eth0")
	g.StopDaemons(g.A)
	g.HeddleFails(g.B, 1, []string{"n2 is unreachable"}, move...)
	g.StartDaemons(g.A)
	g.AwaitRecovered(g.A)
	g.CheckReachable(g.M, "client", g.VM)

	g.Heddle(g.B, move...)
	e := g.Endpoint(g.B, "vm1")
	if e.MAC != g.VM.MAC || e.IPv4 != g.VM.IPv4 || e.IPv6 != g.VM.IPv6 || g.Endpoint(g.A, "vm1").Name != "" {
		g.T.Fatalf("migration changed %+v to %+v, and left %+v on the old node", g.VM, e, g.Endpoint(g.A, "vm1"))
	}
	g.Boot(g.B, e, "eth0")
	g.CheckReachable(g.M, "client", e)
	g.CheckResolves(g.M, "client", "db", e)

	g.Heddle(g.A, move...)
	g.StopDaemons(g.A)
	g.SimulateReboot(g.A)
	g.Sh(g.A, "ip link del tap0")
	g.StartDaemons(g.A)
	g.Sh(g.A, "ip link show tap0") // a hypervisor may start as soon as the daemon is ready
	g.AwaitRecovered(g.A)
	g.Sh(g.A, "ip netns add guest")
	g.Boot(g.A, e, "eth0")
	g.CheckReachable(g.M, "client", e)
}

// Attaching and detaching taps leaks no interfaces, rules or file descriptors. With -rounds 20, the
// test creates a thousand taps.
func TestTapsLeaveNothing(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	net := env.CreateNetwork(h, "-d", "bridge", "--ipv6")
	env.Attach(h, "stays", net, "--tap", "tap1")
	count := func() map[string]string {
		return map[string]string{
			"links":          env.Shell(h.Name(), "ls /sys/class/net"),
			"packet sockets": env.Shell(h.Name(), "wc -l </proc/net/packet"),
			"open taps":      env.Shell(h.Name(), "ls -l /proc/[0-9]*/fd 2>&1 | grep /dev/net/tun | wc -l"),
			"tables":         env.Shell(h.Name(), "ip -all netns exec nft list tables"),
		}
	}
	before := count()
	for range 50 * *harness.Rounds {
		env.Heddle(h, "attach", "vm1", "--network", net, "--tap", "tap0")
		env.Heddle(h, "detach", "vm1")
	}
	env.WaitFor(testenv.Timeout, "all resources are released", func(context.Context) error {
		if after := count(); !maps.Equal(after, before) {
			return fmt.Errorf("before: %v, after: %v", before, after)
		}
		return nil
	})
}
