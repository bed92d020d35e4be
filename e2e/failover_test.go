//go:build linux

package e2e

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/released"
)

// failoverEnv has a client's node, two nodes with backends, and an ingress node without workloads.
type failoverEnv struct {
	ingressEnv
	good, bad, edge *lab.Host
}

func startFailoverCluster(t *testing.T) failoverEnv {
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 3})
	return failoverEnv{ingressEnv{env, env.Host(1)}, env.Host(2), env.Host(3), env.Host(4)}
}

// deploy creates the network "net" with the service "web", and returns a connection to its virtual IP.
func (env failoverEnv) deploy(networkFlags ...string) connSpec {
	env.heddle(env.client, append([]string{"network", "create", "net"}, networkFlags...)...)
	env.heddle(env.client, "service", "create", "web", "--network", "net", "--port", "80")
	env.heddle(env.client, "attach", "client", "--network", "net")
	env.startEchoBackend(env.good, "good", "--network", "net", "--service", "web", "--alias", "shared")
	env.startEchoBackend(env.bad, "bad", "--network", "net", "--service", "web", "--alias", "shared")

	var rows []struct{ VIPs []netip.Addr }
	env.heddleJSON(env.client, &rows, "service", "inspect", "web")
	return connSpec{ns: netnsPath(env.client, "client"), proto: "tcp", to: netip.AddrPortFrom(rows[0].VIPs[0], 80)}
}

// awaitBackends waits until a batch of connections all succeed, and reach exactly the given backends.
func (env failoverEnv) awaitBackends(c connSpec, want ...string) {
	env.t.Helper()
	env.must(eventually(env.t.Context(), slowTimeout, func(context.Context) error {
		reached := map[string]bool{}
		for range 20 {
			backend, _, err := c.request()
			if err != nil {
				return err
			}
			reached[backend] = true
		}
		if got := slices.Sorted(maps.Keys(reached)); !slices.Equal(got, want) {
			return fmt.Errorf("%s reaches %v, want %v", c, got, want)
		}
		return nil
	}))
}

// awaitPaths waits until the paths that a host probes have exactly the given states.
func (env failoverEnv) awaitPaths(h *lab.Host, want ...string) {
	env.t.Helper()
	env.must(eventually(env.t.Context(), slowTimeout, func(context.Context) error {
		var status struct {
			DataPaths map[string][]struct{ State string }
		}
		env.heddleJSON(h, &status, "status", "--format", "json")

		var got []string
		for _, path := range slices.Concat(slices.Collect(maps.Values(status.DataPaths))...) {
			got = append(got, path.State)
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			return fmt.Errorf("the data paths of %s are %v, want %v", h.Name(), got, want)
		}
		return nil
	}))
}

// keepUsing opens connections until the returned function is called.
func (env failoverEnv) keepUsing(c connSpec) (stop func()) {
	ctx, cancel := context.WithCancel(env.t.Context())
	var client sync.WaitGroup
	client.Go(func() {
		for tick := time.Tick(100 * time.Millisecond); ctx.Err() == nil; <-tick {
			_, _, _ = c.request()
		}
	})
	return func() { cancel(); client.Wait() }
}

func (env failoverEnv) blockVXLAN(to *lab.Host) {
	env.must(env.ClosePort(4789, []*lab.Host{env.client, env.edge}, []*lab.Host{to}))
}

// awaitProbes waits until the client's node has sent n more probes.
func (env failoverEnv) awaitProbes(n float64) {
	const metric = "heddle_data_path_probes_total"
	before, err := cluster.Metrics(env.t.Context(), env.client)
	env.must(err)
	env.waitFor(time.Minute, "more probes", func(ctx context.Context) error {
		after, err := cluster.Metrics(ctx, env.client)
		if sent := after[metric] - before[metric]; err == nil && sent < n {
			return fmt.Errorf("%v of %v were sent", sent, n)
		}
		return err
	})
}

func (env failoverEnv) checkNoFailover() {
	env.t.Helper()
	for line := range strings.Lines(env.client.DaemonLog()) {
		if strings.Contains(line, "no reply through") || strings.Contains(line, "packet loss through") {
			env.t.Errorf("false failover: %s", line)
		}
	}
}

// diagnose returns what a heddle command prints on the client's node, whatever its exit code.
func (env failoverEnv) diagnose(command string) string {
	return env.shell(env.client.Name(), "heddle "+command+" 2>&1 || true")
}

// checkReason checks that every diagnostic on the client's node says why it avoids the bad backend.
func (env failoverEnv) checkReason(want string) {
	env.t.Helper()
	for _, command := range []string{
		"service ps web", "status", "doctor", "trace client web", "trace client bad",
		"events --since 1h --until 0s --filter kind=path",
	} {
		if out := env.diagnose(command); !strings.Contains(out, want) {
			env.t.Errorf("heddle %s lacks %q:\n%s", command, want, out)
		}
	}

	metrics, err := cluster.Metrics(env.t.Context(), env.client)
	env.must(err)
	if name := fmt.Sprintf("heddle_data_path_impaired_info{peer=%q,reason=%q}", env.bad.Name(), want); metrics[name] != 1 {
		env.t.Errorf("%s is %v, want 1", name, metrics[name])
	}
}

// The daemon does not probe an idle path, so doctor measures it.
func TestDoctorFindsLossOnIdlePath(t *testing.T) {
	t.Parallel()
	env := startFailoverCluster(t)
	env.deploy()
	env.sh(env.bad, `nft 'add table inet loss; add chain inet loss in { type filter hook input priority -10; }
		add rule inet loss in udp dport 4789 numgen inc mod 3 0 drop'`)

	out := env.diagnose("doctor")
	if want := "node " + env.bad.Name() + ": packet loss through VXLAN"; !strings.Contains(out, want) || strings.Count(out, "packet loss") != 1 {
		t.Errorf("want only %q in:\n%s", want, out)
	}
}

// Only VXLAN's port is blocked, so gossip notices nothing. The traffic begins after the fault.
func TestFailoverFromBlockedPort(t *testing.T) {
	t.Parallel()
	env := startFailoverCluster(t)
	vip := env.deploy()
	env.heddle(env.client, "service", "update", "web", "--publish-add", "8080:80")
	port := env.clientConn("tcp", env.edge.Addr(), 8080)
	env.awaitPaths(env.client)

	env.blockVXLAN(env.bad)
	defer env.keepUsing(port)()
	env.awaitBackends(vip, "good")
	env.awaitBackends(port, "good")
	env.awaitPaths(env.client, "silent", "working")
	for _, name := range []string{"tasks.web", "shared"} {
		env.awaitShell(env.client, fmt.Sprintf(`test "$(ip netns exec client getent ahostsv4 %s | cut -d' ' -f1 | uniq)" = %s`,
			name, env.endpoint(env.good, "good").IPv4.Addr()))
	}
	env.checkReason("no reply through VXLAN")

	env.must(env.EndPartitions())
	env.awaitBackends(vip, "bad", "good")
	env.awaitBackends(port, "bad", "good")
}

func TestFailoverInEveryNetwork(t *testing.T) {
	t.Parallel()
	for name, flags := range map[string][]string{
		"internal":           {"--internal"},
		"IPv6 only":          {"--ipv6", "--ipv4=false"},
		"encrypted":          {"--encrypted"},
		"all three together": {"--encrypted", "--internal", "--ipv6", "--ipv4=false"},
	} {
		t.Run(name, func(t *testing.T) {
			env := startFailoverCluster(t)
			env.sh(env.bad, "echo 1 | tee /proc/sys/net/ipv4/icmp_echo_ignore_all /proc/sys/net/ipv6/icmp/echo_ignore_all")
			vip := env.deploy(flags...)
			env.enforce(env.client, "net", "[[allow]]\nfrom = '*'\nto = '*'\nports = ['80/tcp']\n", env.client, env.good, env.bad)
			defer env.keepUsing(vip)()
			env.awaitPaths(env.client, "working", "working")

			env.must(env.Cut(env.bad))
			env.awaitPaths(env.client, "silent", "working")
			env.awaitBackends(vip, "good")
			env.must(env.Heal())
			env.awaitBackends(vip, "bad", "good")

			if flows := env.heddle(env.client, "flows", "net"); strings.Contains(flows, "icmp") || !strings.Contains(flows, "80") {
				t.Errorf("want only the client's connections in the flow log, got:\n%s", flows)
			}
		})
	}
}

func TestFailoverOnlyOnEvidence(t *testing.T) {
	t.Parallel()
	t.Run("plain", func(t *testing.T) {
		env := startFailoverCluster(t)
		env.must(env.good.StopDaemon())
		env.good.Install(buildCommit(t, released.Level11))
		env.must(env.good.StartDaemon())
		vip := env.deploy()
		stop := env.keepUsing(vip)
		env.awaitPaths(env.client, "working", "working")

		env.heddle(env.client, "update", "--transit-subnet", "247.104.128.0/17")
		env.must(env.bad.PauseDaemon())
		env.awaitProbes(30)
		env.must(env.bad.ContinueDaemon())
		env.must(env.Loss(env.bad, 2))
		env.awaitProbes(100)
		env.checkNoFailover()

		env.must(env.Loss(env.bad, 30))
		env.awaitPaths(env.client, "lossy", "working")
		env.awaitBackends(vip, "good")
		env.checkReason("packet loss through VXLAN")
		env.must(env.Heal())
		env.awaitBackends(vip, "bad", "good")

		stop()
		env.awaitPaths(env.client)
		env.awaitPaths(env.bad)

		// The sockets follow links that are replaced, and only the peer in use is probed.
		env.runInAllNetworks(env.client, "ip link del vxlan0; ip link del br0")
		direct := vip
		direct.to = netip.AddrPortFrom(env.endpoint(env.bad, "bad").IPv4.Addr(), 80)
		defer env.keepUsing(direct)()
		env.awaitPaths(env.client, "working")
	})

	t.Run("saturated link", func(t *testing.T) {
		env := startFailoverCluster(t)
		direct := env.deploy()
		direct.to = netip.AddrPortFrom(env.endpoint(env.bad, "bad").IPv4.Addr(), 80)
		env.sh(env.bad, "tc qdisc add dev eth0 root tbf rate 10mbit burst 32k latency 200ms")

		var conns []net.Conn
		for range 16 {
			conn, err := direct.dial()
			env.must(err)
			defer conn.Close()
			conns = append(conns, conn)
		}

		var downloads sync.WaitGroup
		for _, conn := range conns {
			downloads.Go(func() {
				_ = conn.SetDeadline(time.Now().Add(2 * time.Minute))
				_, _ = conn.Write([]byte("!")) // the read reports a failure
				if _, err := io.CopyN(io.Discard, conn, downloadSize); err != nil {
					t.Error(err)
				}
			})
		}
		downloads.Wait()
		env.awaitPaths(env.client, "working")
		env.checkNoFailover()
	})

	t.Run("host-stack bypass", func(t *testing.T) {
		env := startFailoverCluster(t)
		env.deploy()
		env.awaitShell(env.client, "heddle status | grep -x 'fast path *host-stack bypass'")
		defer env.startPing(env.client, "client", env.endpoint(env.bad, "bad").IPv4.Addr())()
		env.awaitProbes(60) // more than the first frames account for
		env.awaitPaths(env.client, "working")
	})

	t.Run("encrypted", func(t *testing.T) {
		env := startFailoverCluster(t)
		defer env.keepUsing(env.deploy("--encrypted"))()
		env.awaitPaths(env.client, "working", "working")

		env.heddle(env.bad, "key", "rotate")
		env.must(env.bad.StopDaemon())
		env.awaitProbes(30)
		env.checkNoFailover()
	})
}
