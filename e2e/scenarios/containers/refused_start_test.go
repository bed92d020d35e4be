//go:build linux

package containers

import (
	"net/http"
	"regexp"
	"sync"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Docker 29 forgets a container's network if heddle refuses it as late as the join. With Docker's own
// IPAM driver, no request for an address comes before that.
//
//heddle:tier ci engines
func TestRefusedStartKeepsNetwork(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1})
	env, h := hosts.StartEngines(hosts.Hosts()), hosts.Host(1)
	env.Docker(h, "network", "create", "-d", "heddle", "--subnet", "10.99.0.0/24", "app")
	env.RunContainer(h, "web", "app", "--restart", "always")
	const endpoints = "heddle endpoint ls --local --format '{{.Name}} {{.State}} {{.Tags}}'"

	env.Heddle(h, "node", "update", "--availability", "pause", h.Name())
	env.CheckOutput(h, "docker restart web", "does not accept new endpoints")
	env.Heddle(h, "node", "activate")
	env.AwaitPrints(h, endpoints, "web ready []")

	// heddle must ask which container starts, and Docker does not respond while it restores them.
	env.Heddle(h, "endpoint", "update", "web", "--tag-add", "quarantine")
	env.CyclePower(h)
	env.AwaitPrints(h, endpoints, "web ready [quarantine]")
}

// Docker 29 disconnects a container whose start meets a taken port or MAC address.
//
//heddle:tier ci
func TestTakenResourceKeepsNetwork(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	env, h, other := hosts.StartEngines(hosts.Managers()), hosts.Host(1), hosts.Host(2)
	var inspections sync.RWMutex // locked while heddle must not see what the user changes
	isInspection := regexp.MustCompile(`/containers/\w+/json$`)
	intercept(hosts, h, "/run/api.sock", "/run/docker.sock", func(w http.ResponseWriter, r *http.Request, docker http.Handler) {
		if isInspection.MatchString(r.URL.Path) {
			inspections.RLock()
			defer inspections.RUnlock()
		}
		docker.ServeHTTP(w, r)
	})
	unseen := func(line string) {
		inspections.Lock()
		defer inspections.Unlock()
		env.Sh(h, line)
	}
	configure(hosts, h, `docker-socket = "/run/api.sock"`)
	env.Sh(h, "heddle network create app --subnet 10.70.0.0/24 && heddle network create back --internal")
	env.AwaitDockerNetworks(h, "app", "back")
	env.WriteFile(h, "/run/shop.yml", `
services:
  web:
    image: busybox
    command: sleep 1000
    stop_signal: SIGKILL
    restart: unless-stopped
    ports: ["8080:80"]
    networks:
      app: {aliases: [www], ipv4_address: 10.70.0.200, mac_address: "02:00:00:00:00:70", driver_opts: {heddle.tags: web}}
      back:
networks: {app: {external: true}, back: {external: true}}
`)
	const (
		compose    = "docker compose -p shop -f /run/shop.yml "
		hold       = "heddle attach holder --network app "
		free       = "heddle detach holder --grace 0"
		networks   = networksOf + "shop-web-1"
		hasProblem = "heddle status | grep network-dropped >&2"
	)
	env.Sh(h, compose+"up -d")
	env.AwaitPrints(h, allEndpoints, "shop-web-1 app ready [web]", "shop-web-1 back ready", "www")

	for taken, holder := range map[string]*lab.Host{"--publish 8080:80": h, "--ip 10.70.0.200": h, "--mac 02:00:00:00:00:70": other} {
		env.Sh(h, compose+"stop")
		env.AwaitShell(holder, hold+taken) // the other host may not know of the stop yet
		for range 2 {                      // both errors have the same cause
			env.CheckOutput(h, compose+"up -d", "refused by heddle")
			env.AwaitPrints(h, networks, "exited app back;")
		}
		env.Sh(holder, free)
		env.AwaitWorkloadRemoved(h, "holder")
		env.Sh(h, compose+"up -d")
		env.AwaitPrints(h, allEndpoints, "shop-web-1 app ready [web]", "www")
		env.CheckOutput(h, "docker exec shop-web-1 ip addr", "10.70.0.200/24", "02:00:00:00:00:70")
	}

	env.Sh(h, compose+"stop && "+hold+"--publish 8080:80")
	unseen("docker network disconnect back shop-web-1 && ! docker start shop-web-1")
	env.AwaitPrints(h, networks, "exited app;")

	// The record has the old alias, so heddle must not use it.
	unseen("docker network disconnect app shop-web-1 && docker network connect --alias new app shop-web-1 && ! docker start shop-web-1")
	env.AwaitPrints(h, "heddle status", "start-failed", "recreate the container")
	env.Sh(h, free+" && docker start shop-web-1")
	env.RestartWithFlags(h, ownSockets)
	env.AwaitPrints(h, "heddle status", "network-dropped", "container shop-web-1", "network app", "docker compose up -d --force-recreate")
	env.CheckOutput(h, networks, "running;")
	env.CheckOutput(h, "heddle doctor", "network-dropped")
	env.Sh(h, compose+"up -d --force-recreate")
	env.AwaitPrints(h, allEndpoints, "shop-web-1 app ready [web]", "www")
	env.AwaitShell(h, "! "+hasProblem)

	// heddle has no record of this one.
	unseen("! docker run -d --name job --network app -p 8080:80 busybox sleep 1000 && " + compose + "stop && docker start job")
	env.AwaitPrints(h, "heddle status", "network-dropped", "docker network connect app job")
	env.Docker(h, "network", "connect", "app", "job")
	env.AwaitPrints(h, allEndpoints, "job app ready")
	env.AwaitShell(h, "! "+hasProblem)
}
