//go:build linux

package e2e

import (
	"context"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/lab"
)

const swarmStack = `version: "3.8"
services:
  web:
    image: busybox
    command: sh -c "echo hello > /etc/index.html; exec httpd -f -h /etc"
    stop_signal: SIGKILL
    healthcheck: {test: "wget -qO- http://127.0.0.1", interval: 2s, retries: 30}
    labels: {heddle.service: store}
    deploy: {mode: global}
networks:
  default: {external: true, name: app-swarm}
`

// The tasks of a Swarm stack on two hosts share a network with containers outside the swarm.
func TestSwarmStack(t *testing.T) {
	t.Parallel()
	env := startDockerCluster(t)
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.createSharedNetwork("app", "--ipv6")
	env.heddle(m, "service", "create", "store", "--network", "app", "--port", "80", "--publish", "8080:80")
	env.heddleFails(m, 1, []string{"no container engine is listening"}, "swarm", "install", "--network", "app")
	for _, h := range []*lab.Host{a, b} { // before swarm init, because a swarm takes 20 s to notice a new plugin
		env.heddle(h, "swarm", "install", "--network", "app")
		t.Cleanup(func() { _, _ = env.engines[h].Do(context.Background(), "plugin", "rm", "-f", "heddle-swarm") })
	}
	env.docker(a, "swarm", "init", "--advertise-addr", a.Addr().String(), "--data-path-port", "4790")
	env.docker(b, "swarm", "join", "--token", env.docker(a, "swarm", "join-token", "-q", "worker"), a.Addr().String())
	for range 2 {
		env.checkOutput(a, "heddle swarm install --network app", "app-swarm-config\napp-swarm\n")
	}
	env.writeFile(a, "/run/shop.yml", swarmStack)
	env.docker(a, "stack", "deploy", "-c", "/run/shop.yml", "--resolve-image", "never", "shop")
	env.runContainer(b, "alone", "app")
	env.awaitReplicas(b, "alone", "shop_web", 2)
	task := env.docker(a, "ps", "-qf", "name=shop_web")
	env.awaitReplicas(a, task, "web", 2)
	env.awaitReplicas(a, task, "store", 1)
	env.awaitResolves(a, task, "alone", env.containerAddr(b, "alone", "app"))
	env.awaitIndexPage(b, m, 8080)

	env.writeFile(a, "/run/own.yml", strings.Replace(swarmStack, "external: true, name: app-swarm", `driver: "heddle-swarm:latest"`, 1))
	env.checkOutput(a, "docker stack deploy -c /run/own.yml --resolve-image never own", "heddle swarm install", "heddle service create")

	env.docker(a, "service", "rm", "shop_web")
	env.docker(b, "rm", "-f", "alone")
	env.waitFor(slowTimeout, "all addresses are released", func(ctx context.Context) error {
		output, err := env.Do(ctx, m, "endpoint", "ls", "-q")
		return linesError(strings.Fields(output), err)
	})
}
