//go:build linux

package containers

import (
	"context"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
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
	harness.Parallel(t)
	env := startDockerCluster(t)
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.CreateSharedNetwork("app", "--ipv6")
	env.Heddle(m, "service", "create", "store", "--network", "app", "--port", "80", "--publish", "8080:80")
	env.HeddleFails(m, 1, []string{"no container engine is listening"}, "swarm", "install", "--network", "app")
	for _, h := range []*lab.Host{a, b} { // before swarm init, because a swarm takes 20 s to notice a new plugin
		env.Heddle(h, "swarm", "install", "--network", "app")
		t.Cleanup(func() { _, _ = env.Engines[h].Do(context.Background(), "plugin", "rm", "-f", "heddle-swarm") })
	}
	env.Docker(a, "swarm", "init", "--advertise-addr", a.Addr().String(), "--data-path-port", "4790")
	env.Docker(b, "swarm", "join", "--token", env.Docker(a, "swarm", "join-token", "-q", "worker"), a.Addr().String())
	for range 2 {
		env.CheckOutput(a, "heddle swarm install --network app", "app-swarm-config\napp-swarm\n")
	}
	env.WriteFile(a, "/run/shop.yml", swarmStack)
	env.Docker(a, "stack", "deploy", "-c", "/run/shop.yml", "--resolve-image", "never", "shop")
	env.RunContainer(b, "alone", "app")
	awaitReplicas(env, b, "alone", "shop_web", 2)
	task := env.Docker(a, "ps", "-qf", "name=shop_web")
	awaitReplicas(env, a, task, "web", 2)
	awaitReplicas(env, a, task, "store", 1)
	awaitResolves(env, a, task, "alone", env.ContainerAddr(b, "alone", "app"))
	awaitIndexPage(env.Env, b, m, 8080)

	env.WriteFile(a, "/run/own.yml", strings.Replace(swarmStack, "external: true, name: app-swarm", `driver: "heddle-swarm:latest"`, 1))
	env.CheckOutput(a, "docker stack deploy -c /run/own.yml --resolve-image never own", "heddle swarm install", "heddle service create")

	env.Docker(a, "service", "rm", "shop_web")
	env.Docker(b, "rm", "-f", "alone")
	env.WaitFor(harness.SlowTimeout, "all addresses are released", func(ctx context.Context) error {
		output, err := env.Do(ctx, m, "endpoint", "ls", "-q")
		return harness.LinesError(strings.Fields(output), err)
	})
}
