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
    command: sh -c 'while test -e /gate/closed; do sleep 0.1; done; echo ok >index.html && exec httpd -f'
    volumes: ["/run/gate:/gate:ro"]
    environment: [SETTING]
    labels: {heddle.service: store}
    depends_on: [db]
    pre_stop: [{command: "sh -c 'exit 7'"}]
    deploy: {update_config: {monitor: 0s}}
configs: {settings: {file: ./settings}}
volumes: {data: }
networks: {private: , default: {external: true, name: shop}}
`

const (
	versionsOnN2 = ` && ssh n2 'echo [$(for c in $(docker ps --format {{.Names}} | sort); do docker exec $c env | sed -n s/VERSION=//p; done)]'`
	updateApp    = "for h in n2 n3; do ssh $h docker tag app:2 app:live; done && heddle rollout"
)

func startRolloutCommands(t *testing.T, override string) (deployEnv, rolloutProject) {
	harness.Parallel(t)
	docker := startDockerCluster(t)
	env := deployEnv{docker, docker.Host(1), docker.Host(2), docker.Host(3)}
	env.AllowSSH(env.m, env.a, env.b)
	env.Sh(env.m, "heddle network create shop && heddle service create store --network shop --port 80 -p 8080:80")
	for _, h := range env.Workers() {
		env.Sh(h, importApps+"\nmkdir /run/gate && docker tag app:1 app:live && docker tag other:1 other:live")
	}
	p := newRolloutProject(env.Env, env.m, "p", rolloutCommands)
	p.override(override)
	p.expect(0, "echo one >settings && heddle rollout")
	return env, p
}

//heddle:tier ci engines
func TestRolloutCommands(t *testing.T) {
	// The rollback is of a service on a bridge, because each drain takes seconds.
	env, p := startRolloutCommands(t, `services:
  web: {image: "app:1"}
  worker: {image: "app:live", environment: [SETTING], networks: [private], deploy: {update_config: {monitor: 0s}}}`)
	load := env.StartLoad(50, env.portOf(env.b, 8080))
	p.expect(0, "heddle rollout web --force-recreate --hosts n3", "plan: web on n3: replace (--force-recreate)", "remove p-web-1")
	load.Stop("ok")
	p.expect(1, "heddle rollout --rollback", "no record that the last update changed an image")

	p.expect(0, updateApp+" worker", "is kept as heddle-kept:p-")
	p.expect(1, "SETTING=new heddle rollout --rollback", "the file differs from its containers", "no container was changed")
	p.expect(0, "heddle rollout --rollback"+versionsOnN2, "plan: worker on n3: replace (image, rollback)", "[1 1 1]")
	p.expect(0, "heddle rollout --rollback", "plan: no changes")

	p.expect(1, "heddle rollout --down --strict", "/anonymous is in the anonymous volume", "no container was changed")
	p.expect(0, "heddle rollout --down >log; cat log && grep -Eo '(web|db): remove p-' log | xargs", "hook of p-web-2 failed: exit code 7",
		"web: remove p- web: remove p- db: remove p-", "n2: remove network p_private", "n2: keep volume p_data")
	p.expect(0, "echo [$(ssh n2 docker ps -aq; ssh n3 docker ps -aq)] $(ssh n2 docker volume ls -q | wc -l) volumes", "[] 2 volumes")
}

//heddle:tier release
func TestRolloutCommandsAfterFailures(t *testing.T) {
	env, p := startRolloutCommands(t, "services: {}")
	p.expect(0, "ssh n2 docker tag other:2 other:live && heddle rollout && "+updateApp+versionsOnN2, "[2 2]")

	p.expect(0, "ssh n3 'docker rmi $(docker images --format {{.Repository}}:{{.Tag}} heddle-kept) | cut -d \" \" -f 2' >kept")
	p.expect(1, "heddle rollout --rollback", "n3: web: cannot roll back app:live", "no container was changed")
	p.expect(0, "ssh n3 docker tag app:1 $(cat kept) && heddle rollout --rollback --dry-run && heddle rollout", "would start", "plan: no changes")

	env.Sh(env.a, "touch /run/gate/closed")
	p.begin("heddle rollout --rollback", "wait until ready")(unix.SIGKILL)
	env.Sh(env.a, "rm /run/gate/closed")
	p.expect(1, "SETTING=new heddle rollout --rollback", "n3: web: cannot roll back, because the file differs")
	p.expect(0, "heddle rollout --rollback"+versionsOnN2, "n3: web: done", "[2 1]")
	p.expect(0, "heddle rollout --rollback db"+versionsOnN2, "as the newer one left it", "[1 1]")

	p.override("services: {web: {image: 'app:2'}}")
	p.expect(1, "heddle rollout && heddle rollout --rollback", "another name or tag", "with the earlier file")

	p.override("x-heddle: {hosts: [n1]}")
	p.expect(1, "heddle rollout --down", "cannot continue without n1", "no container was changed")
	p.expect(1, "heddle rollout --rollback", "cannot continue without n1", "no container was changed")
	p.override("x-heddle: {hosts: !override [n2]}")
	p.expect(1, "heddle rollout --down web", "n2: web: remove", "cannot remove p from hosts that are not listed", "on n3")
	p.expect(0, "rm compose.override.yaml settings && heddle rollout --down --dry-run", "plan: db on n2: remove p-db-1")
	p.expect(0, "heddle rollout --down --hosts n2", "n2: db: remove p-db-1", "still runs on hosts that --hosts omits")

	env.WriteFile(env.m, "/run/p/compose.yaml", "{x-heddle: {hosts: [n2, n3]}, services: {new: {image: missing, x-heddle: {hosts: [n2]}}}}")
	p.expect(0, "heddle rollout --down && heddle rollout --down", "n3: web: remove", "on n3: nothing to remove")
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
	const version = " && echo version $(docker exec p-web-1 env | sed -n s/VERSION=//p) && docker exec p-agent-1 ls /sys/class/net/eth0"
	p.expect(0, "heddle rollout --profile debug && heddle rollout --pull never --force-recreate", "migrate: unchanged", "web: done")
	p.expect(0, "heddle rollout --pull never --force-recreate migrate", "migrate: stop and recreate")

	killHalfway := func(command string) {
		p.expect(0, "touch closed")
		p.begin(command, "web: wait until ready")(unix.SIGKILL)
		p.expect(0, "rm closed")
	}
	killHalfway("V=2 heddle rollout")
	p.expect(0, "V=2 heddle rollout --rollback"+version, "version 1")

	p.expect(0, "V=2 heddle rollout"+version, "version 2")
	killHalfway("V=2 heddle rollout --rollback")
	p.expect(0, "V=2 heddle rollout --rollback >log; cat log && ! grep -e migrate -e build log"+version, "version 1")
	p.expect(0, "heddle rollout --rollback web agent", "plan: no changes")
	p.expect(1, "heddle rollout --rollback migrate", "which is a job")

	p.expect(1, "heddle rollout --down web", "name agent too")
	killHalfway("heddle rollout --pull never --force-recreate")
	p.expect(0, "docker compose run -d --rm debug && heddle rollout --down && echo [$(docker ps -aq)]",
		"web: remove p-web-1.previous", "debug: remove p-debug-run", "debug: remove p-debug-1", "[]")
}
