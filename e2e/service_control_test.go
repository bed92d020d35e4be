//go:build linux

package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// inspectService returns the result of service inspect on h.
func (env testEnv) inspectService(h *lab.Host, ref string) cluster.Service {
	env.t.Helper()
	var rows []cluster.Service
	env.heddleJSON(h, &rows, "service", "inspect", ref)
	return rows[0]
}

// awaitBackendState waits until service ps shows a workload in the given state, with a detail that
// starts with detail.
func (env testEnv) awaitBackendState(h *lab.Host, ref, node, workload, state, detail string) {
	env.t.Helper()
	line := "{{.Node}}/{{.Workload}} {{if .Used}}used{{end}}{{.Out}} {{.Detail}}"
	env.waitFor(testenv.Timeout, fmt.Sprintf("%s of %s is %s", workload, ref, state), func(ctx context.Context) error {
		out, err := env.Do(ctx, h, "service", "ps", ref, "--format", line)
		want := strings.TrimSpace(fmt.Sprintf("%s/%s %s %s", node, workload, state, detail))
		if err == nil && !slices.ContainsFunc(strings.Split(out, "\n"), func(l string) bool { return strings.HasPrefix(l, want) }) {
			err = fmt.Errorf("no line starts with %q in:\n%s", want, out)
		}
		return err
	})
}

// shopFixture is a testEnv with two networks for a service named shop.
type shopFixture struct {
	testEnv
	blue, red string
}

// Services can be created, inspected with their backend states, updated and removed from any node.
func TestServiceLifecycle(t *testing.T) {
	t.Parallel()
	env := sharedCluster(t)
	m, a := env.Host(2), env.Host(4)
	s := shopFixture{env, env.createNetwork(m, "--ipv6", "--subnet", "10.70.0.0/24"), env.createNetwork(m)}
	env.attach(a, "web1", s.blue, "--service", "shop") // before the service exists
	env.attach(m, "web2", s.blue, "--label", "tier=front")
	client := env.attach(m, "client", s.blue)
	t.Cleanup(func() {
		_, _ = env.Do(context.Background(), m, "node", "update", "--availability", "active", "n2")
		_, _ = env.Do(context.Background(), m, "service", "rm", s.blue+"/shop", s.red+"/shop")
	})
	s.checkCreate(a)
	s.checkConflicts(a, client)
	s.checkBackendStates(m, a)
	s.checkUpdate(a)
	if out := env.heddle(a, "service", "rm", "shop"); out != "shop" {
		t.Errorf("service rm printed %q", out)
	}
}

func (env shopFixture) checkCreate(h *lab.Host) {
	env.t.Helper()
	id := env.heddle(h, "service", "create", "-q", "shop", "--network", env.blue, "--port", "web:80:8080", "--port", "53/udp", "--vip", "10.70.0.77",
		"--selector", "tier=front", "--health", "tcp", "--health-interval", "100ms", "--label", "team=a",
		"--publish", "8080:80", "--publish", "published=8443,target=80,mode=host", "--publish", "80")
	s := env.inspectService(h, env.blue+"/shop")
	if s.ID != id || s.Mode != "vip" || len(s.VIPs) != 2 || s.VIPs[0].String() != "10.70.0.77" || !s.VIPs[1].Is6() ||
		len(s.Ports) != 2 || s.Ports[0].Name != "web" || s.Ports[0].Target != 8080 || s.Selector["tier"] != "front" || s.Labels["team"] != "a" ||
		s.Health.Kind != "tcp" || s.Health.Interval != "100ms" || len(s.Publish) != 3 || s.Publish[1].Mode != "local" {
		env.t.Errorf("unexpected service: %+v", s)
	}
	if p := s.Publish[2]; p.Port < 30000 || p.Port > 32767 || p.Target != 80 || p.Mode != "ingress" {
		env.t.Errorf("the automatically assigned port is %+v", p)
	}
	env.waitForOutput(h, []string{"service", "ls", "--filter", "label=team=a"}, "10.70.0.77, ", "/2 ", "8080->80/tcp, 8443->80/tcp local")
}

// checkConflicts requests names, addresses and ports that are in use. Each error must name the
// owner.
func (env shopFixture) checkConflicts(h *lab.Host, taken cluster.Endpoint) {
	env.t.Helper()
	create := func(words []string, args ...string) {
		env.t.Helper()
		env.heddleFails(h, 1, words, append([]string{"service", "create"}, args...)...)
	}
	create([]string{`"shop" already exists`, env.blue + "/shop"}, "shop", "--network", env.blue)
	create([]string{`network "green" not found`, "heddle network ls"}, "other", "--network", "green")
	create([]string{"10.71.0.1 is not in any subnet of network " + env.blue}, "other", "--network", env.blue, "--vip", "10.71.0.1")
	create([]string{taken.IPv4.Addr().String(), "node " + taken.Node}, "other", "--network", env.blue, "--vip", taken.IPv4.Addr().String())
	create([]string{"10.70.0.77", "service shop"}, "other", "--network", env.blue, "--vip", "10.70.0.77")
	create([]string{"8080/tcp", env.blue + "/shop"}, "other", "--network", env.red, "--publish", "8080:80")
	create([]string{"8443/tcp", env.blue + "/shop"}, "other", "--network", env.red, "--publish", "8443:80")
	create([]string{"5377/tcp"}, "other", "--network", env.red, "--publish", "5377:80")
	env.heddleFails(h, 1, []string{"10.70.0.77", "service shop"}, "attach", "other", "--network", env.blue, "--ip", "10.70.0.77")

	env.heddle(h, "service", "create", "shop", "--network", env.red, "--endpoint-mode", "dnsrr", "-q") // names are scoped to a network
	env.heddleFails(h, 1, []string{env.blue + "/shop", env.red + "/shop"}, "service", "inspect", "shop")
	if s := env.inspectService(h, env.red+"/shop"); s.Mode != "dnsrr" || len(s.VIPs) != 0 || len(s.Backends) != 0 {
		env.t.Errorf("red/shop is %+v", s)
	}
	env.heddleFails(h, 1, []string{env.red, "shop", "service rm"}, "network", "rm", env.red)
	if out := env.heddle(h, "service", "rm", env.red+"/shop"); out != env.red+"/shop" {
		env.t.Errorf("service rm printed %q", out)
	}
	env.heddleFails(h, 1, []string{`service "shop" not found in network "` + env.red}, "service", "rm", env.red+"/shop")
}

// checkBackendStates takes the service's backends through every state.
func (env shopFixture) checkBackendStates(m, a *lab.Host) {
	env.t.Helper()
	env.awaitBackendState(m, "shop", "n4", "web1", "unhealthy", "failed to connect to ") // attached before the health check was configured
	web := env.startInWorkload(a, "web1", probe.Args("serve", "-port", "8080")...)
	env.startInWorkload(m, "web2", probe.Args("serve", "-port", "8080")...)
	env.awaitBackendState(m, "shop", "n4", "web1", "used", "")
	env.awaitBackendState(a, "shop", "n2", "web2", "used", "")
	env.waitForOutput(a, []string{"service", "ls"}, "2/2")
	env.attach(a, "web3", env.blue, "--service", "shop", "--health-cmd", "echo it is cold; exit 3")
	env.awaitBackendState(m, "shop", "n4", "web3", "starting", "exit status 3: it is cold")
	env.heddle(a, "detach", "web3", "--grace", "0")
	if err := web.Kill(); err != nil {
		env.t.Fatal(err)
	}
	env.awaitBackendState(m, "shop", "n4", "web1", "unhealthy", "failed to connect to ")
	env.waitFor(testenv.Timeout, "web3 is gone and web1 refuses connections", func(context.Context) error {
		if s := env.inspectService(a, "shop"); len(s.Backends) != 2 || !strings.Contains(s.Backends[1].Detail, "refused") || time.Since(s.Backends[1].Since).Abs() > time.Minute {
			return fmt.Errorf("unexpected backends: %+v", s.Backends)
		}
		return nil
	})
	env.heddle(m, "node", "update", "--availability", "drain", "n2")
	env.awaitBackendState(a, "shop", "n2", "web2", "draining", "")
	env.heddle(m, "node", "update", "--availability", "active", "n2")
	env.awaitBackendState(a, "shop", "n2", "web2", "used", "")

	held := env.startInWorkload(a, "web1", "bash", "-c", "exec 3<>/dev/tcp/"+env.endpoint(m, "web2").IPv4.Addr().String()+"/8080; sleep 60")
	env.waitFor(testenv.Timeout, "web2 has a connection", func(ctx context.Context) error {
		return m.Run(ctx, inNetns("web2", []string{"sh", "-c", "ss -Htn state established | grep -q :8080"})...)
	})
	gone := make(chan error, 1)
	go func() {
		_, err := env.Do(env.t.Context(), m, "detach", "web2", "--grace", "30s")
		gone <- err
	}()
	env.awaitBackendState(a, "shop", "n2", "web2", "leaving", "")
	if err := held.Kill(); err != nil {
		env.t.Fatal(err)
	}
	if err := <-gone; err != nil {
		env.t.Error(err)
	}
	env.waitFor(testenv.Timeout, "web2 is no longer a backend", func(context.Context) error {
		if s := env.inspectService(a, "shop"); len(s.Backends) != 1 {
			return fmt.Errorf("unexpected backends: %+v", s.Backends)
		}
		return nil
	})
}

func (env shopFixture) checkUpdate(h *lab.Host) {
	env.t.Helper()
	env.heddleFails(h, 1, []string{"no port 81/tcp"}, "service", "update", "shop", "--port-rm", "81")
	env.heddleFails(h, 1, []string{"6379/tcp"}, "service", "update", "shop", "--publish-rm", "6379")
	env.heddleFails(h, 1, []string{"5377/tcp"}, "service", "update", "shop", "--publish-add", "5377:80")
	env.heddle(h, "service", "update", "shop", "--port-rm", "80", "--port-add", "80:8081", "--publish-rm", "8443", "--publish-add", "8444:80", "--label", "team=b", "--health", "none", "--no-selector")
	s := env.inspectService(h, "shop")
	if len(s.Ports) != 2 || s.Ports[1].Target != 8081 || len(s.Publish) != 3 || s.Publish[2].Port != 8444 || s.Labels["team"] != "b" || s.Health.Kind != "" || len(s.Selector) != 0 || s.VIPs[0].String() != "10.70.0.77" {
		env.t.Errorf("unexpected service after the update: %+v", s)
	}
	env.awaitBackendState(h, "shop", "n4", "web1", "used", "") // the health check is off
}

// A node's first attach to a network already knows the network's services, so the workload is not
// reported healthy before its first health check.
func TestFirstAttachAppliesServiceHealthCheck(t *testing.T) {
	t.Parallel()
	env := sharedCluster(t)
	m, a := env.Host(1), env.Host(4)
	for range 5 {
		net := env.createNetwork(m)
		env.heddle(m, "service", "create", "shop", "--network", net, "--port", "80", "--health", "tcp")
		env.attach(a, "web", net, "--service", "shop")
		if out := env.heddle(a, "endpoint", "ls", "--local", "--filter", "network="+net, "--format", "{{.Health}}"); !strings.HasPrefix(out, "starting") {
			t.Errorf("a new workload with no listener has health %q, want starting", out)
		}
		env.heddle(a, "detach", "web")
		env.heddle(m, "service", "rm", net+"/shop")
	}
}
