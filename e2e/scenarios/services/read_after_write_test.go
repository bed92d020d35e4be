//go:build linux

package services

import (
	"strings"
	"sync"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// A restriction is in force when its command returns. Nothing waits between a command and its check.
func TestRestrictionsAreInForceOnReturn(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartIngressCluster(t, "")
	manager, worker, forwarder := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(manager, "network", "create", "blue")
	env.StartEchoBackend(worker, "backend", "--network", "blue", "--service", "web")

	var ports []harness.ConnSpec
	for _, h := range env.Nodes() {
		ports = append(ports, env.ClientConn("tcp", h.Addr(), 8080))
	}
	const network = "[[network]]\nname = \"blue\"\n"
	const service = "[[service]]\nname = \"web\"\nnetwork = \"blue\"\npublish = [\"8080:80\"]\n"
	env.WriteFile(manager, "/tmp/open.toml", network+service)
	env.WriteFile(manager, "/tmp/closed.toml", network)

	for _, tc := range []struct {
		on          *lab.Host
		command     string
		removesName bool
	}{
		{manager, "service update web --allow-from 192.0.2.1/32", false},
		{worker, "service update web --publish-rm 8080", false},
		{manager, "service rm web", true},
		{forwarder, "service rm web", true},
		{manager, "apply --prune /tmp/closed.toml", true},
	} {
		env.Heddle(manager, "apply", "--adopt", "/tmp/open.toml")
		env.AwaitSourceIP(true, ports...)
		answer := env.QueryDNS(worker, "backend", "web")

		if out := env.HeddleStderr(tc.on, strings.Fields(tc.command)...); strings.Contains(out, "confirm") {
			t.Errorf("%s warns although all nodes are up: %s", tc.command, out)
		}
		var probes sync.WaitGroup
		for _, port := range ports {
			probes.Go(func() {
				if _, _, err := port.Request(); err == nil {
					t.Errorf("after %s, %s is still served", tc.command, port)
				}
			})
		}
		if tc.removesName && env.QueryDNS(worker, "backend", "web") == answer {
			t.Errorf("after %s, the name still resolves to %s", tc.command, answer)
		}
		probes.Wait()
	}

	env.Attach(manager, "client", "blue")
	backend := env.Endpoint(worker, "backend")
	env.CheckReachable(manager, "client", backend)
	env.StopDaemons(worker)
	env.Heddle(manager, "node", "rm", "--force", worker.Name())
	env.Must(env.CheckFDBEntry(t.Context(), manager, backend.MAC, false))
	env.StartDaemons(worker)
	env.Heddle(worker, "leave", "--force")
}

// A command succeeds without a node that does not answer, and names it if the change concerns it.
func TestRestrictionsWarnAboutSilentNodes(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartIngressCluster(t, "")
	manager, worker, silent := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(manager, "network", "create", "blue")
	env.Heddle(manager, "network", "create", "elsewhere")
	env.Attach(silent, "client", "blue")
	env.Heddle(manager, "service", "create", "web", "--network", "blue", "-p", "8080:80")
	env.Heddle(manager, "service", "create", "db", "--network", "elsewhere", "--port", "80", "--port", "81")

	check := func(h *lab.Host, command string, warns bool) {
		t.Helper()
		out := env.HeddleStderr(h, strings.Fields(command)...)
		if strings.Contains(out, "warning: n3 did not confirm the change") != warns {
			t.Errorf("%s printed %q; want a warning about n3: %v", command, out, warns)
		}
	}
	env.Must(silent.PauseDaemon())
	check(worker, "service update web --allow-from 192.0.2.1/32", true)

	env.Must(silent.KillDaemon())
	check(manager, "service update web --allow-from any", false)
	check(manager, "service update db --port-rm 81", false)
	check(worker, "service rm web", true)
	check(manager, "node update n2 --label-add zone=a", true)
	env.StartDaemons(silent)
}
