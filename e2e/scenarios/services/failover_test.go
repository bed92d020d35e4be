//go:build linux

package services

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
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// failoverEnv has a client's node, two nodes with backends, and an ingress node without workloads.
type failoverEnv struct {
	harness.IngressEnv
	good, bad, edge *lab.Host
}

func startFailoverCluster(t *testing.T) failoverEnv {
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 3})
	return failoverEnv{harness.IngressEnv{Env: env, Client: env.Host(1)}, env.Host(2), env.Host(3), env.Host(4)}
}

// deploy creates the network "net" with the service "web", and returns a connection to its virtual IP.
func (env failoverEnv) deploy(networkFlags ...string) harness.ConnSpec {
	env.Heddle(env.Client, append([]string{"network", "create", "net"}, networkFlags...)...)
	env.Heddle(env.Client, "service", "create", "web", "--network", "net", "--port", "80")
	env.Heddle(env.Client, "attach", "client", "--network", "net")
	env.StartEchoBackend(env.good, "good", "--network", "net", "--service", "web", "--alias", "shared")
	env.StartEchoBackend(env.bad, "bad", "--network", "net", "--service", "web", "--alias", "shared")

	var rows []struct{ VIPs []netip.Addr }
	env.HeddleJSON(env.Client, &rows, "service", "inspect", "web")
	return harness.ConnSpec{NS: harness.NetnsPath(env.Client, "client"), Proto: "tcp", To: netip.AddrPortFrom(rows[0].VIPs[0], 80)}
}

// awaitBackends waits until a batch of connections all succeed, and reach exactly the given backends.
func (env failoverEnv) awaitBackends(c harness.ConnSpec, want ...string) {
	env.T.Helper()
	env.Must(harness.Eventually(env.T.Context(), harness.SlowTimeout, func(context.Context) error {
		reached := map[string]bool{}
		for range 20 {
			backend, _, err := c.Request()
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
	env.T.Helper()
	env.Must(harness.Eventually(env.T.Context(), harness.SlowTimeout, func(context.Context) error {
		var status struct {
			DataPaths map[string][]struct{ State string }
		}
		env.HeddleJSON(h, &status, "status", "--format", "json")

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
func (env failoverEnv) keepUsing(c harness.ConnSpec) (stop func()) {
	ctx, cancel := context.WithCancel(env.T.Context())
	var client sync.WaitGroup
	client.Go(func() {
		for tick := time.Tick(100 * time.Millisecond); ctx.Err() == nil; <-tick {
			_, _, _ = c.Request()
		}
	})
	return func() { cancel(); client.Wait() }
}

func (env failoverEnv) blockVXLAN(to *lab.Host) {
	env.Must(env.ClosePort(4789, []*lab.Host{env.Client, env.edge}, []*lab.Host{to}))
}

// awaitProbes waits until the client's node has sent n more probes.
func (env failoverEnv) awaitProbes(n float64) {
	const metric = "heddle_data_path_probes_total"
	before, err := cluster.Metrics(env.T.Context(), env.Client)
	env.Must(err)
	env.WaitFor(time.Minute, "more probes", func(ctx context.Context) error {
		after, err := cluster.Metrics(ctx, env.Client)
		if sent := after[metric] - before[metric]; err == nil && sent < n {
			return fmt.Errorf("%v of %v were sent", sent, n)
		}
		return err
	})
}

func (env failoverEnv) checkNoFailover() {
	env.T.Helper()
	for line := range strings.Lines(env.Client.DaemonLog()) {
		if strings.Contains(line, "no reply through") || strings.Contains(line, "packet loss through") {
			env.T.Errorf("false failover: %s", line)
		}
	}
}

// diagnose returns what a heddle command prints on the client's node, whatever its exit code.
func (env failoverEnv) diagnose(command string) string {
	return env.Transcript(env.Client.Name(), "heddle "+command)
}

// checkReason checks that every diagnostic on the client's node says why it avoids the bad backend.
func (env failoverEnv) checkReason(want string) {
	env.T.Helper()
	for _, command := range []string{
		"service ps web", "status", "doctor", "trace client web", "trace client bad",
		"events --since 1h --until 0s --filter kind=path",
	} {
		if out := env.diagnose(command); !strings.Contains(out, want) {
			env.T.Errorf("heddle %s lacks %q:\n%s", command, want, out)
		}
	}

	metrics, err := cluster.Metrics(env.T.Context(), env.Client)
	env.Must(err)
	if name := fmt.Sprintf("heddle_data_path_impaired_info{peer=%q,reason=%q}", env.bad.Name(), want); metrics[name] != 1 {
		env.T.Errorf("%s is %v, want 1", name, metrics[name])
	}
}

// The daemon does not probe an idle path, so doctor measures it.
func TestDoctorFindsLossOnIdlePath(t *testing.T) {
	harness.Parallel(t)
	env := startFailoverCluster(t)
	env.deploy()
	env.Sh(env.bad, `nft 'add table inet loss; add chain inet loss in { type filter hook input priority -10; }
		add rule inet loss in udp dport 4789 numgen inc mod 3 0 drop'`)

	out := env.diagnose("doctor")
	if want := "node " + env.bad.Name() + ": packet loss through VXLAN"; !strings.Contains(out, want) || strings.Count(out, "packet loss") != 1 {
		t.Errorf("want only %q in:\n%s", want, out)
	}
}

// Only VXLAN's port is blocked, so gossip notices nothing. The traffic begins after the fault.
func TestFailoverFromBlockedPort(t *testing.T) {
	harness.Parallel(t)
	env := startFailoverCluster(t)
	vip := env.deploy()
	env.Heddle(env.Client, "service", "update", "web", "--publish-add", "8080:80")
	port := env.ClientConn("tcp", env.edge.Addr(), 8080)
	env.awaitPaths(env.Client)

	env.blockVXLAN(env.bad)
	defer env.keepUsing(port)()
	env.awaitBackends(vip, "good")
	env.awaitBackends(port, "good")
	env.awaitPaths(env.Client, "silent", "working")
	for _, name := range []string{"tasks.web", "shared"} {
		env.AwaitShell(env.Client, fmt.Sprintf(`test "$(ip netns exec client getent ahostsv4 %s | cut -d' ' -f1 | uniq)" = %s`,
			name, env.Endpoint(env.good, "good").IPv4.Addr()))
	}
	env.checkReason("no reply through VXLAN")

	env.Must(env.EndPartitions())
	env.awaitBackends(vip, "bad", "good")
	env.awaitBackends(port, "bad", "good")
}

//heddle:tier release
func TestFailoverInEveryNetwork(t *testing.T) {
	harness.Parallel(t)
	for name, flags := range map[string][]string{
		"internal":           {"--internal"},
		"IPv6 only":          {"--ipv6", "--ipv4=false"},
		"encrypted":          {"--encrypted"},
		"all three together": {"--encrypted", "--internal", "--ipv6", "--ipv4=false"},
	} {
		t.Run(name, func(t *testing.T) {
			env := startFailoverCluster(t)
			env.Sh(env.bad, "echo 1 | tee /proc/sys/net/ipv4/icmp_echo_ignore_all /proc/sys/net/ipv6/icmp/echo_ignore_all")
			vip := env.deploy(flags...)
			env.Enforce(env.Client, "net", "[[allow]]\nfrom = '*'\nto = '*'\nports = ['80/tcp']\n", env.Client, env.good, env.bad)
			defer env.keepUsing(vip)()
			env.awaitPaths(env.Client, "working", "working")

			env.Must(env.Cut(env.bad))
			env.awaitPaths(env.Client, "silent", "working")
			env.awaitBackends(vip, "good")
			env.Must(env.Heal())
			env.awaitBackends(vip, "bad", "good")

			if flows := env.Heddle(env.Client, "flows", "net"); strings.Contains(flows, "icmp") || !strings.Contains(flows, "80") {
				t.Errorf("want only the client's connections in the flow log, got:\n%s", flows)
			}
		})
	}
}

//heddle:tier release
func TestFailoverOnlyOnEvidence(t *testing.T) {
	harness.Parallel(t)
	t.Run("plain", func(t *testing.T) {
		env := startFailoverCluster(t)
		env.Must(env.good.StopDaemon())
		env.good.Install(harness.Release(t))
		env.Must(env.good.StartDaemon())
		vip := env.deploy()
		stop := env.keepUsing(vip)
		env.awaitPaths(env.Client, "working", "working")

		env.Heddle(env.Client, "update", "--transit-subnet", "247.104.128.0/17")
		env.Must(env.bad.PauseDaemon())
		env.awaitProbes(30)
		env.Must(env.bad.ContinueDaemon())
		env.Must(env.Loss(env.bad, 2))
		env.awaitProbes(100)
		env.checkNoFailover()

		env.Must(env.Loss(env.bad, 30))
		env.awaitPaths(env.Client, "lossy", "working")
		env.awaitBackends(vip, "good")
		env.checkReason("packet loss through VXLAN")
		env.Must(env.Heal())
		env.awaitBackends(vip, "bad", "good")

		stop()
		env.awaitPaths(env.Client)
		env.awaitPaths(env.bad)

		// The sockets follow links that are replaced, and only the peer in use is probed.
		runInAllNetworks(env.IngressEnv, env.Client, "ip link del vxlan0; ip link del br0")
		direct := vip
		direct.To = netip.AddrPortFrom(env.Endpoint(env.bad, "bad").IPv4.Addr(), 80)
		defer env.keepUsing(direct)()
		env.awaitPaths(env.Client, "working")
	})

	t.Run("saturated link", func(t *testing.T) {
		env := startFailoverCluster(t)
		direct := env.deploy()
		direct.To = netip.AddrPortFrom(env.Endpoint(env.bad, "bad").IPv4.Addr(), 80)
		env.Sh(env.bad, "tc qdisc add dev eth0 root tbf rate 10mbit burst 32k latency 200ms")

		var conns []net.Conn
		for range 16 {
			conn, err := direct.Dial()
			env.Must(err)
			defer conn.Close()
			conns = append(conns, conn)
		}

		var downloads sync.WaitGroup
		for _, conn := range conns {
			downloads.Go(func() {
				_ = conn.SetDeadline(time.Now().Add(2 * time.Minute))
				_, _ = conn.Write([]byte("!")) // the read reports a failure
				if _, err := io.CopyN(io.Discard, conn, harness.DownloadSize); err != nil {
					t.Error(err)
				}
			})
		}
		downloads.Wait()
		env.awaitPaths(env.Client, "working")
		env.checkNoFailover()
	})

	t.Run("host-stack bypass", func(t *testing.T) {
		env := startFailoverCluster(t)
		env.deploy()
		env.AwaitShell(env.Client, "heddle status | grep -x 'fast path *host-stack bypass'")
		defer env.StartPing(env.Client, "client", env.Endpoint(env.bad, "bad").IPv4.Addr())()
		env.awaitProbes(60) // more than the first frames account for
		env.awaitPaths(env.Client, "working")
	})

	t.Run("encrypted", func(t *testing.T) {
		env := startFailoverCluster(t)
		defer env.keepUsing(env.deploy("--encrypted"))()
		env.awaitPaths(env.Client, "working", "working")

		env.Heddle(env.bad, "key", "rotate")
		env.Must(env.bad.StopDaemon())
		env.awaitProbes(30)
		env.checkNoFailover()
	})
}
