//go:build linux

package e2e

import (
	"context"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/lab"
)

const stack = `version: "3.8"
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
	w := docked(t)
	m, a, b := w.Host(1), w.Host(2), w.Host(3)
	w.shown("app", "--ipv6")
	w.ok(m, "service", "create", "store", "--network", "app", "--port", "80", "--publish", "8080:80")
	w.refused(m, 1, []string{"no container engine is listening"}, "swarm", "install", "--network", "app")
	for _, h := range []*lab.Host{a, b} { // before swarm init, because a swarm takes 20 s to notice a new plugin
		w.ok(h, "swarm", "install", "--network", "app")
		t.Cleanup(func() { _, _ = w.on[h].Do(context.Background(), "plugin", "rm", "-f", "heddle-swarm") })
	}
	w.docker(a, "swarm", "init", "--advertise-addr", a.Addr().String(), "--data-path-port", "4790")
	w.docker(b, "swarm", "join", "--token", w.docker(a, "swarm", "join-token", "-q", "worker"), a.Addr().String())
	for range 2 {
		w.prints(a, "heddle swarm install --network app", "app-swarm-config\napp-swarm\n")
	}
	w.put(a, "/run/shop.yml", stack)
	w.docker(a, "stack", "deploy", "-c", "/run/shop.yml", "--resolve-image", "never", "shop")
	w.runs(b, "alone", "app")
	w.finds(b, "alone", "shop_web", 2)
	task := w.docker(a, "ps", "-qf", "name=shop_web")
	w.finds(a, task, "web", 2)
	w.finds(a, task, "store", 1)
	w.resolves(a, task, "alone", w.addr(b, "alone", "app"))
	w.servesRoot(b, m, 8080)

	w.put(a, "/run/own.yml", strings.Replace(stack, "external: true, name: app-swarm", `driver: "heddle-swarm:latest"`, 1))
	w.prints(a, "docker stack deploy -c /run/own.yml --resolve-image never own", "heddle swarm install", "heddle service create")

	w.docker(a, "service", "rm", "shop_web")
	w.docker(b, "rm", "-f", "alone")
	w.soon(patience, "all addresses are released", func(ctx context.Context) error {
		said, err := w.Do(ctx, m, "endpoint", "ls", "-q")
		return lines(strings.Fields(said), err)
	})
}
