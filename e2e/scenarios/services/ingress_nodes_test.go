//go:build linux

package services

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Ingress ports open only on the listed nodes, which cover for each other. Other nodes can reuse the ports.
func TestIngressNodes(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartIngressCluster(t, "")
	manager, a, b := env.Host(1), env.Host(2), env.Host(3)

	// Port 9001 is the part of a range that leads to port 80.
	conns := func(h *lab.Host) []harness.ConnSpec {
		return append(env.ClientConns(8080, h), env.ClientConns(9001, h)...)
	}
	served := func(want string, all []harness.ConnSpec) error {
		for _, c := range all {
			if got, _, err := c.Request(); got != want {
				return fmt.Errorf("%s: got backend %q (%v), want %q", c, got, err, want)
			}
		}
		return nil
	}
	await := func(want string, all []harness.ConnSpec) {
		t.Helper()
		env.Must(harness.Eventually(t.Context(), testenv.Timeout, func(context.Context) error { return served(want, all) }))
	}
	checkClosed := func(h *lab.Host) { t.Helper(); env.Must(served("", conns(h))) }
	checkParticipants := func(want string) {
		t.Helper()
		env.AwaitShell(manager, `test "$(heddle network inspect blue --format '{{range .Participants}}{{println .Name}}{{end}}' | sort | xargs)" = '`+want+"'")
	}

	const ports = " -p 8080:80 -p 8080:80/udp -p 9000-9002:79-81 -p 9000-9002:79-81/udp"
	env.Sh(manager, "heddle network create blue --ipv6 && heddle network create staging --ipv6")
	env.HeddleFails(manager, 1, []string{`ingress node "n22" not found`}, "service", "create", "web", "--network", "blue", "--ingress-node", "n22")
	env.Sh(manager, "heddle service create web --network blue --prefer local --ingress-node n3,n2"+ports)
	env.StartEchoBackend(a, "web-a", "--network", "blue", "--service", "web")
	await("web-a", conns(a))
	await("web-a", conns(b))
	env.AwaitSourceIP(true, conns(b)...)
	checkClosed(manager)
	checkParticipants("n2 n3")
	env.CheckOutput(manager, "heddle service ls", "ingress on n2")
	env.CheckOutput(manager, "! heddle trace "+env.Client.Addr().String()+" n1 --port 8080 2>&1", "service blue/web opens it only on n2")

	// A node prefers its own replica, and uses the other one as soon as that is drained.
	env.StartEchoBackend(b, "web-b", "--network", "blue", "--service", "web")
	await("web-b", conns(b))
	env.Heddle(b, "endpoint", "drain", "web-b")
	env.Must(served("web-a", conns(b)))
	env.Heddle(b, "detach", "web-b")

	// The unlisted node gives the port to a workload, to a local port and to another list.
	env.StartEchoBackend(manager, "own", "--network", "staging", "-p", "8080:80", "-p", "8080:80/udp")
	await("own", env.ClientConns(8080, manager))
	env.Heddle(manager, "detach", "own")
	env.HeddleFails(b, 1, []string{"in use by service web"}, "attach", "own", "--network", "staging", "-p", "8080:80")

	env.Sh(manager, "heddle service create edge --network staging -p published=8080,target=80,mode=local")
	env.StartEchoBackend(manager, "stage", "--network", "staging", "--service", "edge", "--label", "app=stage")
	env.StartEchoBackend(b, "edge-b", "--network", "staging", "--service", "edge")
	await("stage", env.ClientConns(8080, manager)[:2])
	env.AwaitProblem(b, "another service has it as an ingress port", true)
	env.Must(served("web-a", conns(b)))
	env.Heddle(manager, "service", "rm", "edge")

	env.Sh(manager, "heddle service create stage --network staging --selector app=stage --ingress-node n1"+ports)
	await("stage", conns(manager))
	env.HeddleFails(manager, 1, []string{"already published by service staging/stage"}, "service", "update", "web", "--ingress-all-nodes")

	// One apply moves a node between the lists. The other node's connections are not affected.
	checkEstablished := env.Establish(conns(a)...)
	file := strings.NewReplacer(`ingress-node = ["n2", "n3"]`, `ingress-node = ["n2"]`, `ingress-node = ["n1"]`, `ingress-node = ["n1", "n3"]`).
		Replace(env.Heddle(manager, "export"))
	env.WriteFile(manager, "/run/moved.toml", file)
	env.Sh(manager, "heddle apply --adopt /run/moved.toml && rm /run/moved.toml")
	await("stage", conns(b))
	checkEstablished("after n3 has moved")

	// The command returns once the ports are closed. A node without addresses leaves the network.
	env.Heddle(manager, "service", "update", "stage", "--ingress-node", "n3")
	checkClosed(manager)
	env.Heddle(manager, "service", "update", "web", "--ingress-node", "n1,n2")
	await("web-a", conns(manager))
	checkParticipants("n1 n2 n3")
	env.Heddle(manager, "service", "update", "web", "--ingress-node", "n1")
	checkClosed(a)
	await("web-a", conns(manager)) // the backend's node need not be listed

	for _, h := range env.Nodes() {
		env.RestartWithFlags(h)
	}
	await("web-a", conns(manager))
	await("stage", conns(b))
	checkClosed(a)

	env.Heddle(manager, "service", "update", "web", "--ingress-node", "n2")
	checkParticipants("n2 n3")
	checkClosed(manager)
}
