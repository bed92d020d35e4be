//go:build linux

package services

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// shopFixture is a Env with two networks for a service named shop.
type shopFixture struct {
	harness.Env
	blue, red string
}

// Services can be created, inspected with their backend states, updated and removed from any node.
//
//heddle:tier core
func TestServiceLifecycle(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	m, a := env.Host(2), env.Host(4)
	s := shopFixture{env, env.CreateNetwork(m, "--ipv6", "--subnet", "10.70.0.0/24"), env.CreateNetwork(m)}
	env.Attach(a, "web1", s.blue, "--service", "shop") // before the service exists
	env.Attach(m, "web2", s.blue, "--label", "tier=front")
	client := env.Attach(m, "client", s.blue)
	t.Cleanup(func() {
		_, _ = env.Do(context.Background(), m, "node", "update", "--availability", "active", "n2")
		_, _ = env.Do(context.Background(), m, "service", "rm", s.blue+"/shop", s.red+"/shop")
	})
	s.checkCreate(a)
	s.checkConflicts(a, client)
	s.checkBackendStates(m, a)
	s.checkUpdate(a)
	if out := env.Heddle(a, "service", "rm", "shop"); out != "shop" {
		t.Errorf("service rm printed %q", out)
	}
}

func (env shopFixture) checkCreate(h *lab.Host) {
	env.T.Helper()
	id := env.Heddle(h, "service", "create", "-q", "shop", "--network", env.blue, "--port", "web:80:8080", "--port", "53/udp", "--vip", "10.70.0.77",
		"--selector", "tier=front", "--health", "tcp", "--health-interval", "100ms", "--label", "team=a",
		"--publish", "8080:80", "--publish", "published=8443,target=80,mode=host", "--publish", "80")
	s := env.InspectService(h, env.blue+"/shop")
	if s.ID != id || s.Mode != "vip" || len(s.VIPs) != 2 || s.VIPs[0].String() != "10.70.0.77" || !s.VIPs[1].Is6() ||
		len(s.Ports) != 2 || s.Ports[0].Name != "web" || s.Ports[0].Target != 8080 || s.Selector["tier"] != "front" || s.Labels["team"] != "a" ||
		s.Health.Kind != "tcp" || s.Health.Interval != "100ms" || len(s.Publish) != 3 || s.Publish[1].Mode != "local" {
		env.T.Errorf("unexpected service: %+v", s)
	}
	if p := s.Publish[2]; p.Port < 30000 || p.Port > 32767 || p.Target != 80 || p.Mode != "ingress" {
		env.T.Errorf("the automatically assigned port is %+v", p)
	}
	env.WaitForOutput(h, []string{"service", "ls", "--filter", "label=team=a"}, "10.70.0.77, ", "/2 ", "8080->80/tcp, 8443->80/tcp local")
}

// checkConflicts requests names, addresses and ports that are in use. Each error must name the
// owner.
func (env shopFixture) checkConflicts(h *lab.Host, taken cluster.Endpoint) {
	env.T.Helper()
	create := func(words []string, args ...string) {
		env.T.Helper()
		env.HeddleFails(h, 1, words, append([]string{"service", "create"}, args...)...)
	}
	create([]string{`"shop" already exists`, env.blue + "/shop"}, "shop", "--network", env.blue)
	create([]string{`network "green" not found`, "heddle network ls"}, "other", "--network", "green")
	create([]string{"10.71.0.1 is not in any subnet of network " + env.blue}, "other", "--network", env.blue, "--vip", "10.71.0.1")
	create([]string{taken.IPv4.Addr().String(), "node " + taken.Node}, "other", "--network", env.blue, "--vip", taken.IPv4.Addr().String())
	create([]string{"10.70.0.77", "service shop"}, "other", "--network", env.blue, "--vip", "10.70.0.77")
	create([]string{"8080/tcp", env.blue + "/shop"}, "other", "--network", env.red, "--publish", "8080:80")
	create([]string{"8443/tcp", env.blue + "/shop"}, "other", "--network", env.red, "--publish", "8443:80")
	create([]string{"5377/tcp"}, "other", "--network", env.red, "--publish", "5377:80")
	env.HeddleFails(h, 1, []string{"10.70.0.77", "service shop"}, "attach", "other", "--network", env.blue, "--ip", "10.70.0.77")

	env.Heddle(h, "service", "create", "shop", "--network", env.red, "--endpoint-mode", "dnsrr", "-q") // names are scoped to a network
	env.HeddleFails(h, 1, []string{env.blue + "/shop", env.red + "/shop"}, "service", "inspect", "shop")
	if s := env.InspectService(h, env.red+"/shop"); s.Mode != "dnsrr" || len(s.VIPs) != 0 || len(s.Backends) != 0 {
		env.T.Errorf("red/shop is %+v", s)
	}
	env.HeddleFails(h, 1, []string{env.red, "shop", "service rm"}, "network", "rm", env.red)
	if out := env.Heddle(h, "service", "rm", env.red+"/shop"); out != env.red+"/shop" {
		env.T.Errorf("service rm printed %q", out)
	}
	env.HeddleFails(h, 1, []string{`service "shop" not found in network "` + env.red}, "service", "rm", env.red+"/shop")
}

// checkBackendStates takes the service's backends through every state.
func (env shopFixture) checkBackendStates(m, a *lab.Host) {
	env.T.Helper()
	env.AwaitBackendState(m, "shop", "n4", "web1", "unhealthy", "failed to connect to ") // attached before the health check was configured
	web := env.StartInWorkload(a, "web1", probe.Args("serve", "-port", "8080")...)
	env.StartInWorkload(m, "web2", probe.Args("serve", "-port", "8080")...)
	env.AwaitBackendState(m, "shop", "n4", "web1", "used", "")
	env.AwaitBackendState(a, "shop", "n2", "web2", "used", "")
	env.WaitForOutput(a, []string{"service", "ls"}, "2/2")
	env.Attach(a, "web3", env.blue, "--service", "shop", "--health-cmd", "echo it is cold; exit 3")
	env.AwaitBackendState(m, "shop", "n4", "web3", "starting", "exit status 3: it is cold")
	env.Heddle(a, "detach", "web3", "--grace", "0")
	if err := web.Kill(); err != nil {
		env.T.Fatal(err)
	}
	env.AwaitBackendState(m, "shop", "n4", "web1", "unhealthy", "failed to connect to ")
	env.WaitFor(testenv.Timeout, "web3 is gone and web1 refuses connections", func(context.Context) error {
		if s := env.InspectService(a, "shop"); len(s.Backends) != 2 || !strings.Contains(s.Backends[1].Detail, "refused") || time.Since(s.Backends[1].Since).Abs() > time.Minute {
			return fmt.Errorf("unexpected backends: %+v", s.Backends)
		}
		return nil
	})
	env.Heddle(m, "node", "update", "--availability", "drain", "n2")
	env.AwaitBackendState(a, "shop", "n2", "web2", "draining", "")
	env.Heddle(m, "node", "update", "--availability", "active", "n2")
	env.AwaitBackendState(a, "shop", "n2", "web2", "used", "")

	held := env.StartInWorkload(a, "web1", "bash", "-c", "exec 3<>/dev/tcp/"+env.Endpoint(m, "web2").IPv4.Addr().String()+"/8080; sleep 60")
	env.WaitFor(testenv.Timeout, "web2 has a connection", func(ctx context.Context) error {
		return m.Run(ctx, harness.InNetns("web2", []string{"sh", "-c", "ss -Htn state established | grep -q :8080"})...)
	})
	gone := make(chan error, 1)
	go func() {
		_, err := env.Do(env.T.Context(), m, "detach", "web2", "--grace", "30s")
		gone <- err
	}()
	env.AwaitBackendState(a, "shop", "n2", "web2", "leaving", "")
	if err := held.Kill(); err != nil {
		env.T.Fatal(err)
	}
	if err := <-gone; err != nil {
		env.T.Error(err)
	}
	env.WaitFor(testenv.Timeout, "web2 is no longer a backend", func(context.Context) error {
		if s := env.InspectService(a, "shop"); len(s.Backends) != 1 {
			return fmt.Errorf("unexpected backends: %+v", s.Backends)
		}
		return nil
	})
}

func (env shopFixture) checkUpdate(h *lab.Host) {
	env.T.Helper()
	env.HeddleFails(h, 1, []string{"no port 81/tcp"}, "service", "update", "shop", "--port-rm", "81")
	env.HeddleFails(h, 1, []string{"6379/tcp"}, "service", "update", "shop", "--publish-rm", "6379")
	env.HeddleFails(h, 1, []string{"5377/tcp"}, "service", "update", "shop", "--publish-add", "5377:80")
	env.Heddle(h, "service", "update", "shop", "--port-rm", "80", "--port-add", "80:8081", "--publish-rm", "8443", "--publish-add", "8444:80", "--label", "team=b", "--health", "none", "--no-selector")
	s := env.InspectService(h, "shop")
	if len(s.Ports) != 2 || s.Ports[1].Target != 8081 || len(s.Publish) != 3 || s.Publish[2].Port != 8444 || s.Labels["team"] != "b" || s.Health.Kind != "" || len(s.Selector) != 0 || s.VIPs[0].String() != "10.70.0.77" {
		env.T.Errorf("unexpected service after the update: %+v", s)
	}
	env.AwaitBackendState(h, "shop", "n4", "web1", "used", "") // the health check is off
}

// A node's first attach to a network already knows the network's services, so the workload is not
// reported healthy before its first health check.
func TestFirstAttachAppliesServiceHealthCheck(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	m, a := env.Host(1), env.Host(4)
	for range 5 {
		net := env.CreateNetwork(m)
		env.Heddle(m, "service", "create", "shop", "--network", net, "--port", "80", "--health", "tcp")
		env.Attach(a, "web", net, "--service", "shop")
		if out := env.Heddle(a, "endpoint", "ls", "--local", "--filter", "network="+net, "--format", "{{.Health}}"); !strings.HasPrefix(out, "starting") {
			t.Errorf("a new workload with no listener has health %q, want starting", out)
		}
		env.Heddle(a, "detach", "web")
		env.Heddle(m, "service", "rm", net+"/shop")
	}
}
