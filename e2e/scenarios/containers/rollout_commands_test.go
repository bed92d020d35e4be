//go:build linux

package containers

import (
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/harness"
)

const rolloutCommands = `
x-heddle: {hosts: [n2, n3]}
services:
  db:
    image: other:live
    x-heddle: {hosts: [n2]}
    volumes: ["data:/data", /anonymous]
    networks: [private]
    configs: [{source: settings}]
    deploy: {update_config: {order: stop-first, monitor: 0s}}
  web:
    image: app:live
    command: sh -c 'echo ok >index.html && exec httpd -f'
    labels: {heddle.service: store}
    depends_on: [db]
    pre_stop: [{command: "sh -c 'exit 7'"}]
    deploy: {update_config: {monitor: 0s}}
configs: {settings: {file: ./settings}}
volumes: {data: }
networks: {private: , default: {external: true, name: shop}}
`

func startRolloutCommands(t *testing.T) (deployEnv, rolloutProject) {
	harness.Parallel(t)
	docker := startDockerCluster(t)
	env := deployEnv{docker, docker.Host(1), docker.Host(2), docker.Host(3)}
	env.AllowSSH(env.m, env.a, env.b)
	env.Sh(env.m, "heddle network create shop && heddle service create store --network shop --port 80 -p 8080:80")
	for _, h := range env.Workers() {
		env.Sh(h, importApps+"\ndocker tag app:1 app:live && docker tag other:1 other:live")
	}
	p := newRolloutProject(env.Env, env.m, "p", rolloutCommands)
	p.expect(0, "echo one >settings && heddle rollout")
	return env, p
}

//heddle:tier ci engines
func TestRolloutCommands(t *testing.T) {
	env, p := startRolloutCommands(t)
	load := env.StartLoad(50, env.portOf(env.b, 8080))
	p.expect(0, "heddle rollout web --force-recreate --hosts n3", "plan: web on n3: replace (--force-recreate)", "remove p-web-1")
	load.Stop("ok")

	p.expect(1, "heddle rollout --down --strict", "/anonymous is in the anonymous volume", "no container was changed")
	p.expect(0, "heddle rollout --down >log; cat log && grep -Eo '(web|db): remove p-' log | xargs", "hook of p-web-2 failed: exit code 7",
		"web: remove p- web: remove p- db: remove p-", "n2: remove network p_private")
	p.expect(0, "echo [$(ssh n2 docker ps -aq; ssh n3 docker ps -aq)] $(ssh n2 docker volume ls -q | wc -l) volumes", "[] 2 volumes")
}

//heddle:tier release
func TestDownWithOtherHosts(t *testing.T) {
	env, p := startRolloutCommands(t)
	p.override("x-heddle: {hosts: [n1]}")
	p.expect(1, "heddle rollout --down", "list the others in --hosts", "no container was changed")
	p.expect(0, "rm compose.override.yaml settings && heddle rollout --down --dry-run", "plan: db on n2: remove p-db-1")
	p.expect(0, "heddle rollout --down --hosts n2", "n2: db: remove p-db-1", "plan: keep p-web-1 on n3")
	p.override("x-heddle: {hosts: !override [n2]}")
	p.expect(1, "heddle rollout --down", "cannot remove p-web-1 on n3 from hosts that the file does not list")

	env.WriteFile(env.m, "/run/p/compose.yaml", "{x-heddle: {hosts: [n2, n3]}, services: {new: {image: missing, x-heddle: {hosts: [n2]}}}}")
	p.expect(0, "rm compose.override.yaml && heddle rollout --down && heddle rollout --down", "n3: web: remove")
}

const rolloutCommandsWithJob = `
x-base: &base
  build: {dockerfile_inline: "FROM app:${V:-1}"}
  pull_policy: build
  deploy: {update_config: {order: stop-first, monitor: 0s}}
services:
  migrate: {<<: *base, command: "true"}
  web:
    <<: *base
    command: sh -c 'while test -e /gate/closed; do sleep 0.1; done; touch /ready && serve'
    volumes: ["/run/p:/gate:ro"]
    healthcheck: {test: test -e /ready, start_period: 1m, start_interval: 200ms}
    depends_on: {migrate: {condition: service_completed_successfully}}
  agent: {image: "app:1", network_mode: "service:web", deploy: {update_config: {order: stop-first, monitor: 0s}}}
  debug: {image: "app:1", profiles: [debug], deploy: {update_config: {monitor: 0s}}}
`

//heddle:tier release engines
func TestRolloutCommandsWithBuildsAndJobs(t *testing.T) {
	p := startRolloutHost(t, rolloutCommandsWithJob)
	p.expect(0, "heddle rollout --profile debug && heddle rollout --pull never --force-recreate", "migrate: unchanged", "web: done")
	p.expect(0, "heddle rollout --pull never --force-recreate migrate", "migrate: stop and recreate")

	p.expect(0, "touch closed")
	p.begin("heddle rollout --pull never --force-recreate", "web: wait until ready")(unix.SIGKILL)
	p.expect(0, "docker compose run -d --rm debug && heddle rollout --down && echo [$(docker ps -aq)]",
		"web: remove p-web-1.previous", "debug: remove p-debug-run", "debug: remove p-debug-1", "[]")
}
