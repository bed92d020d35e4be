//go:build linux

package containers

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

const inheritingServices = `
x-idle: &idle {image: busybox, command: sleep 1000, stop_signal: KILL}
services:
  web:
    <<: *idle
    hostname: web
    labels:
      heddle.service: store
      heddle.metrics.port: "9100"
      traefik.enable: "true"
      traefik.http.routers.web.rule: PathPrefix("/")
      traefik.http.services.web.loadbalancer.server.port: "80"
  option:
    <<: *idle
    ports: ["80"]
    networks: {default: {driver_opts: {heddle.service: store}}}
  selected:
    <<: *idle
    labels: {role: store}
networks:
  default: {external: true, name: shop}
`

type backendsEnv struct {
	harness.DockerEnv
	h *lab.Host
}

func TestWhichContainersServe(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	base := harness.StartCluster(t, cluster.Config{Managers: 1})
	env := backendsEnv{base.StartEngines(base.Hosts()), base.Host(1)}
	env.Sh(env.h, `heddle network create shop --label heddle.lifecycle=false && heddle network create b && heddle network create c &&
		heddle service create store --network shop --port 80 --selector role=store`)

	for _, step := range []func(){env.checkOneOffs, env.checkDrainSpreads, env.checkImageDiscovery, env.checkLentTags} {
		step()
		env.Sh(env.h, "docker rm -f $(docker ps -aq)")
	}
}

// awaitReported waits until heddle has the names and the health of all containers.
func (env backendsEnv) awaitReported() {
	env.T.Helper()
	env.AwaitShell(env.h, "! heddle endpoint ls --local --format '{{.Name}} {{.Health}}' | grep -e docker- -e 'not known'")
}

// checkLists waits until a command prints want, and checks that it does not print unwanted.
func (env backendsEnv) checkLists(command, want, unwanted string) {
	env.T.Helper()
	env.AwaitPrints(env.h, command, want)
	if out := env.Stdout(env.h, command); strings.Contains(out, unwanted) {
		env.T.Errorf("%s prints %q:\n%s", command, unwanted, out)
	}
}

func discover(container, path string) string {
	return "docker exec " + container + " wget -qO- http://127.0.0.12:5382/" + path
}

func (env backendsEnv) checkOneOffs() {
	h := env.h
	p := newRolloutProject(env.Env, h, "p", inheritingServices)
	env.RunContainer(h, "proxy", "shop", "--label", "heddle.proxy=traefik", "--label", "heddle.discovery=prometheus")

	// Without replicas, any backend that is not excluded would be active.
	p.expect(0, `true
		while [ ! -e done ]; do heddle service ps store; done >seen 2>&1 &
		for s in web option selected; do docker compose run -d --name job-$s $s; done
		touch done; wait; ! grep -w active seen`)

	p.expect(0, `docker compose up -d && docker compose run -d --name aliased --use-aliases option &&
		docker compose run -d --name published --service-ports option`)
	env.awaitReported()
	backends := []string{"aliased", "published", "p-option-1", "p-selected-1", "p-web-1"}
	env.AwaitLines(h, backends, "service", "ps", "store", "--format", "{{.Workload}}")

	env.RestartDaemon(h)
	env.AwaitLines(h, backends, "service", "ps", "store", "--format", "{{.Workload}}")
	replica, job := env.ContainerAddr(h, "p-web-1", "shop").String(), env.ContainerAddr(h, "job-web", "shop").String()
	env.checkLists("docker exec proxy nslookup -type=a web.", replica, job)
	env.checkLists("docker exec proxy nslookup -type=a job-web.", job, replica)
	env.checkLists(discover("proxy", "traefik"), replica, job)
	env.checkLists(discover("proxy", "prometheus"), replica+":9100", job+":9100")

	p.expect(0, "docker compose run -d --name labeled --label heddle.service=store selected")
	env.checkLists("heddle status | grep -e --use-aliases", "heddle.service of container labeled", "job-web")
}

func (env backendsEnv) checkDrainSpreads() {
	h := env.h
	checkDrained := func(script, want string) {
		env.T.Helper()
		env.Sh(h, script)
		const list = "heddle endpoint ls --local --format '{{.Network}} {{.Health}}' | sed -n 's/ drained//p' | sort | xargs"
		if got := env.Stdout(h, list); got != want {
			env.T.Fatalf("after %s, it is drained in %q, want %q", script, got, want)
		}
		env.awaitReported()
	}
	const drain = "heddle endpoint drain web --timeout 0"
	env.RunContainer(h, "web", "shop", "--label", "heddle.service=store")
	env.awaitReported()

	checkDrained(drain+" --network shop && docker network connect b web", "shop")
	checkDrained(drain+" && docker network disconnect b web && docker network disconnect shop web && docker network connect b web", "b")
	env.RestartDaemon(h)
	env.CheckOutput(h, "heddle network connect shop web", "label heddle.service of container web is ignored", "--service store", "web is drained")
	checkDrained("docker network connect c web", "b c shop")
	checkDrained("docker restart web", "")
}

func (env backendsEnv) checkImageDiscovery() {
	h := env.h
	for _, network := range []string{"b", "c"} {
		env.RunContainer(h, "in-"+network, network, "--label", "traefik.enable=true",
			"--label", "traefik.http.services.in-"+network+".loadbalancer.server.port=80")
	}
	env.Docker(h, "create", "--name", "base", "busybox", "true")
	env.Docker(h, "commit", "--change", "LABEL heddle.discovery=prometheus heddle.proxy=traefik", "base", "labelled")
	env.RunContainer(h, "own", "b", "--label", "heddle.discovery=prometheus", "--label", "heddle.proxy=traefik")
	env.Sh(h, "for name in engine manual; do docker run -d --name $name --network b labelled sleep 1000; done")
	env.awaitReported()
	env.Sh(h, "docker network connect c engine && heddle network connect c own")
	env.AwaitPrints(h, discover("engine", "prometheus"), "in-c")

	env.ApplyPolicy("c", "[[allow]]\nfrom = [\"tag:a\"]\nto = [\"tag:b\"]\n", h)
	env.Heddle(h, "network", "connect", "c", "manual")
	env.AwaitPrints(h, discover("engine", "problems"), "network c is not listed")
	for _, path := range []string{"prometheus", "traefik"} {
		env.checkLists(discover("engine", path), "in-b", "in-c")
		env.checkLists(discover("manual", path), "in-b", "in-c")
		env.AwaitPrints(h, discover("own", path), "in-b", "in-c")
	}
}

// A container that both heddle and Docker connect to a network is never without its tags there.
func (env backendsEnv) checkLentTags() {
	h := env.h
	env.RunContainer(h, "twice", "b")
	env.awaitReported()
	env.Sh(h, `heddle attach --container twice --network c --tag web --rate-out 1mbit && ! docker network connect c twice &&
		docker stop -t 0 twice && { docker network connect c twice || true; }`) // Docker may have remembered the first

	const list = "heddle endpoint ls --local --format '{{.Network}} {{.Tags}} {{.Name}}'"
	env.Sh(h, "cd /run/p; rm done; while [ ! -e done ]; do "+list+"; done >seen & docker start twice; touch done; wait")
	if seen := env.Stdout(h, "sort -u /run/p/seen"); strings.Contains(seen, "c []") {
		env.T.Errorf("an endpoint lacked the tag:\n%s", seen)
	}
	env.AwaitShell(h, `test "$(docker inspect -f '{{len .NetworkSettings.Networks}}' twice)" = 1`)
	env.AwaitPrints(h, list, "c [web] twice")
}
