//go:build linux

package containers

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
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
	harness.Parallel(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	env := hosts.StartEngines(hosts.Workers())
	m, a := env.Host(1), env.Host(2)
	env.CreateSharedNetwork("app", "--subnet", "10.70.0.0/24")
	token := env.Heddle(m, "token", "create", "worker", "-q")

	env.WriteFile(a, "/run/shop.yml", rejoiningProject)
	env.Compose(a, "shop", "up", "-d")
	env.Docker(a, "exec", "shop-web-1", "touch", "/kept")
	env.RunContainer(a, "job", "app", "--ip", "10.70.0.200", "--stop-signal", "KILL")

	env.Compose(a, "shop", "stop")
	env.Docker(a, "stop", "job")
	env.Heddle(a, "leave")
	env.Must(env.CheckDockerNetworks(t.Context(), a, nil))
	env.Must(a.StopDaemon())
	env.Must(a.StartDaemon())
	env.Must(env.Join(t.Context(), a, token))

	env.Docker(a, "start", "job")
	env.Compose(a, "shop", "up", "-d")
	env.Docker(a, "exec", "shop-web-1", "sh", "-c", "test -e /kept && ping -c 1 -W 10 10.70.0.200")
	awaitInspect(env.Env, a, "www.app", `{{.Tags}} {{index .Labels "runtime.ignored-options"}}`, "[web] foo")
	for _, command := range []string{"status", "doctor"} {
		env.CheckOutput(a, "heddle "+command, "heddle ignores in network app: foo;")
	}

	env.Docker(a, "rm", "-f", "job")
	env.Compose(a, "shop", "down")
}
