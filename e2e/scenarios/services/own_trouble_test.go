//go:build linux

package services

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// troubleEnv is a closeAfterEnv whose nodes run short of something.
type troubleEnv struct{ closeAfterEnv }

func startTroubleEnv(t *testing.T, networkFlags ...string) troubleEnv {
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1, Lab: lab.Config{IPv6: true}})
	c := troubleEnv{closeAfterService(env, env.Host(1), env.Host(2), env.Host(3), networkFlags...)}
	env.ApplyPolicy("net", "[[allow]]\nfrom = ['*', 'outside', 'host']\nto = ['*']\nports = ['8080/tcp']\n", c.near, c.far)
	return c
}

func (c troubleEnv) networkNS() string {
	var rows []cluster.Network
	c.HeddleJSON(c.near, &rows, "network", "inspect", "net")
	return filepath.Join("/run/netns", filepath.Base(rows[0].Namespace))
}

// whileFull runs fn while a namespace has a full conntrack table.
func (c troubleEnv) whileFull(h *lab.Host, netns string, fn func()) {
	free, err := h.FillConntrack(netns)
	c.Must(err)
	defer func() { c.Must(free()) }()
	fn()
}

// wantNoVerdict checks that sessions work, and that their path is never impaired.
func (c troubleEnv) wantNoVerdict(sessions []net.Conn) {
	c.T.Helper()
	client := failoverEnv{IngressEnv: harness.IngressEnv{Env: c.Env, Client: c.near}}
	client.awaitPaths(c.near, "working")
	c.wantOpen(sessions)
	client.awaitProbes(4)
	client.checkNoFailover()
}

// renewProbes makes the probes a new flow. The kernel may take a minute to evict the entry of the old one.
func (c troubleEnv) renewProbes(daemonFlags ...string) {
	c.Must(c.near.StopDaemon())
	c.Must(c.near.StartDaemon(daemonFlags...))
}

func (c troubleEnv) awaitLog(h *lab.Host, text string) {
	c.T.Helper()
	c.WaitFor(harness.SlowTimeout, "a message in the log", func(context.Context) error {
		if !strings.Contains(h.DaemonLog(), text) {
			return fmt.Errorf("%s has not logged %q", h.Name(), text)
		}
		return nil
	})
}

func TestProbesPassAFullConntrackTable(t *testing.T) {
	harness.Parallel(t)
	c := startTroubleEnv(t)
	sessions := c.connectEveryWay()
	c.whileFull(c.far, c.networkNS(), func() {
		c.renewProbes()
		c.wantNoVerdict(sessions)
	})
}

//heddle:tier release
func TestFullConntrackTables(t *testing.T) {
	t.Run("both nodes without the fast path, and then a one-way block", func(t *testing.T) {
		c := startTroubleEnv(t)
		config := filepath.Join(t.TempDir(), "heddle.toml")
		c.Must(os.WriteFile(config, []byte("fast-path = false\n"), 0o600))
		c.Must(c.far.StopDaemon())
		c.Must(c.far.StartDaemon("--config", config))
		sessions := c.connectEveryWay()

		c.whileFull(c.near, c.networkNS(), func() {
			c.renewProbes("--config", config)
			c.whileFull(c.far, "", func() { c.wantNoVerdict(sessions) })
			c.Must(c.PartitionOneWay([]*lab.Host{c.far}, []*lab.Host{c.near}))
			c.wantRead(sessions, syscall.ECONNRESET)
		})
		c.Must(c.EndPartitions())
	})

	t.Run("every namespace of an encrypted path", func(t *testing.T) {
		c := startTroubleEnv(t, "--encrypted")
		sessions := c.connectEveryWay()
		for h, workload := range map[*lab.Host]string{c.near: "client", c.far: "backend"} {
			for _, netns := range []string{c.networkNS(), "/run/netns/heddle-wg", "/run/netns/" + workload} {
				c.whileFull(h, netns, func() {
					c.renewProbes()
					c.wantNoVerdict(sessions)
				})
			}
			c.whileFull(h, "", func() { c.wantNoVerdict(sessions) })
		}
	})

	// Only a virtual machine makes an internal network track connections. Its gateway checks its health.
	t.Run("a virtual machine in an internal network", func(t *testing.T) {
		env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
		c := troubleEnv{closeAfterEnv{Env: env, near: env.Host(1), far: env.Host(2)}}
		c.Heddle(c.near, "network", "create", "net", "--ipv6", "--internal")
		c.CreateVIPService(c.near, "net", "--close-after", "5s", "--health", "http:/")
		c.Attach(c.near, "client", "net")
		sessions := c.connect(c.near, "client", c.startEcho(c.far, "echo")...)

		c.Sh(c.far, "ip netns add guest")
		t.Cleanup(func() { _ = c.far.Run(context.Background(), "ip", "netns", "del", "guest") })
		harness.VMEnv{Env: env}.Boot(c.far, c.Attach(c.far, "vm", "net", "--tap", "tap0", "--service", "shop"), "eth0")
		c.serveHTTP(c.far, "guest", func() {})
		c.AwaitHealth(time.Now(), "net", "vm", "healthy")

		c.whileFull(c.far, c.networkNS(), func() {
			c.renewProbes()
			c.awaitLog(c.far, "the conntrack table is full")
			c.wantNoVerdict(sessions)
		})
		c.wantNeverUnhealthy(c.far)
	})
}

// serveHTTP answers requests to port 8080 of a workload, each after calling handle.
func (c troubleEnv) serveHTTP(h *lab.Host, workload string, handle func()) {
	var l net.Listener
	c.Must(c.inside(h, workload, func() (err error) {
		l, err = net.Listen("tcp", ":8080")
		return err
	}))
	server := http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) { handle() })}
	c.T.Cleanup(func() { server.Close() })
	go func() { _ = server.Serve(l) }()
}

func (c troubleEnv) wantNeverUnhealthy(h *lab.Host) {
	c.T.Helper()
	for line := range strings.Lines(h.DaemonLog()) {
		if strings.Contains(line, "unhealthy") {
			c.T.Errorf("false verdict: %s", line)
		}
	}
}

func TestHealthOutlastsTheDaemonsTrouble(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	c, h := troubleEnv{closeAfterEnv{Env: env}}, env.Host(1)
	c.Heddle(h, "network", "create", "net")
	c.Attach(h, "web", "net", "--service", "shop")

	steps := make(chan func())
	c.serveHTTP(h, "web", func() {
		select {
		case step := <-steps:
			step()
		default:
		}
	})
	duringCheck := func(fn func()) {
		done := make(chan struct{})
		defer close(done)
		select {
		case steps <- func() { <-done }:
			fn()
		case <-time.After(harness.SlowTimeout):
			t.Fatal("the daemon makes no checks")
		}
	}
	const timeout = 3 * time.Second
	c.CreateVIPService(h, "net", "--health", "http:/", "--health-fall", "1", "--health-timeout", timeout.String())
	c.AwaitHealth(time.Now(), "net", "web", "healthy")

	duringCheck(func() {
		c.Must(h.PauseDaemon())
		time.Sleep(timeout) // the length of the fault
		c.Must(h.ContinueDaemon())
		c.Metrics(h) // the daemon runs again
	})
	duringCheck(func() {})
	c.wantNeverUnhealthy(h)

	prlimit := fmt.Sprintf("prlimit --pid %d --nofile", h.Daemon().PID())
	limit, err := h.Output(t.Context(), "sh", "-c", prlimit+" --noheadings --output SOFT")
	c.Must(err)
	c.Sh(h, prlimit+"=3:")
	c.awaitLog(h, "cannot run a health check")
	c.Sh(h, prlimit+"="+strings.TrimSpace(limit)+":")
	duringCheck(func() {})
	c.wantNeverUnhealthy(h)
}

//heddle:tier release
func TestLossOnTheClientsLink(t *testing.T) {
	harness.Parallel(t)
	env := startFailoverCluster(t)
	vip := env.deploy()
	env.StartEchoBackend(env.edge, "third", "--network", "net", "--service", "web")
	env.StartEchoBackend(env.Client, "local", "--network", "net", "--service", "web")
	defer env.keepUsing(vip)()
	env.awaitPaths(env.Client, "working", "working", "working")

	env.Sh(env.Client, `nft 'add table inet loss; add chain inet loss in { type filter hook input priority -10; }
		add rule inet loss in udp dport 4789 numgen random mod 100 < 26 drop'`)
	env.awaitProbes(1000)
	env.checkNoFailover()
	if !strings.Contains(env.Client.DaemonLog(), "check this host's link") {
		t.Error("the log does not mention the loss")
	}
}
