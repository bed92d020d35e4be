//go:build linux

package e2e

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
)

// rejoiningProject has a network of its own, an external one, and an option for another driver.
const rejoiningProject = `
services:
  web:
    image: ` + dockerd.Busybox + `
    command: sleep 1000
    stop_signal: SIGKILL
    networks:
      default: {}
      app: {aliases: [www], driver_opts: {foo: bar, heddle.tags: web}}
networks:
  default: {driver: heddle, ipam: {driver: heddle}}
  app: {external: true}
`

// Stopped containers start with their settings as soon as their node has joined again.
func TestContainersStartAfterRejoin(t *testing.T) {
	t.Parallel()
	hosts := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	env := hosts.startEngines(hosts.Workers())
	m, a := env.Host(1), env.Host(2)
	env.createSharedNetwork("app", "--subnet", "10.70.0.0/24")
	token := env.heddle(m, "token", "create", "worker", "-q")

	env.writeFile(a, "/run/shop.yml", rejoiningProject)
	env.compose(a, "shop", "up", "-d")
	env.docker(a, "exec", "shop-web-1", "touch", "/kept")
	env.runContainer(a, "job", "app", "--ip", "10.70.0.200", "--stop-signal", "KILL")

	env.compose(a, "shop", "stop")
	env.docker(a, "stop", "job")
	env.heddle(a, "leave")
	env.must(env.checkDockerNetworks(t.Context(), a, nil))
	env.must(a.StopDaemon())
	env.must(a.StartDaemon())
	env.must(env.Join(t.Context(), a, token))

	env.docker(a, "start", "job")
	env.compose(a, "shop", "up", "-d")
	env.docker(a, "exec", "shop-web-1", "sh", "-c", "test -e /kept && ping -c 1 -W 10 10.70.0.200")
	env.awaitInspect(a, "www.app", `{{.Tags}} {{index .Labels "runtime.ignored-options"}}`, "[web] foo")
	for _, command := range []string{"status", "doctor"} {
		env.checkOutput(a, "heddle "+command, "heddle ignores in network app: foo;")
	}

	env.docker(a, "rm", "-f", "job")
	env.compose(a, "shop", "down")
}
