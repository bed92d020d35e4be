//go:build linux

package containers

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

const rolloutWithRisks = `
x-heddle: {hosts: [deploy@n1]}
x-base: &base
  image: app:1
  deploy: {update_config: {monitor: 0s}}
services:
  db: {<<: *base, volumes: ["data:/data"]}
  migrate: {<<: *base, command: "true", volumes: ["/etc/ssh:/migrations:ro"]}
  web:
    <<: *base
    image: app:${V:-1}
    environment: [PASSWORD]
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: }
networks: {default: {external: true, name: shop}}
`

// addDeployUser adds a user who may use Docker and heddle, but not read their files.
const addDeployUser = `set -e
echo 'deploy:*:4242:4242::/:/bin/sh' | cat /etc/passwd - >/run/passwd && mount --bind /run/passwd /etc/passwd
chgrp 4242 /run/docker.sock /run/heddle/heddle.sock && chmod g+rw /run/docker.sock /run/heddle/heddle.sock
chmod 644 /etc/ssh/lab_authorized`

//heddle:tier ci engines
func TestRolloutShowsWhereItGoes(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	env.StartEngines(env.Hosts()).CreateSharedNetwork("shop")
	env.AllowSSH(env.Host(1), env.Hosts()...)
	for _, h := range env.Hosts() {
		env.Sh(h, importApps+"\n"+addDeployUser)
	}
	p := newRolloutProject(env, env.Host(1), "p", rolloutWithRisks)
	p.expect(0, "heddle rollout --strict 2>&1 >/dev/null && docker exec p-db-1 touch /data/row",
		"plan: project p, from compose.yaml, on deploy@n1", "plan: db on n1: create")

	t.Log("a skipped job")
	p.expect(1, "V=2 PASSWORD=secret heddle rollout --strict",
		"web on n1: replace (image, environment.PASSWORD)", "migrate: warning: web awaits this job", "no container was changed")
	p.override(`services: {migrate: {x-heddle: {rerun: "$RERUN"}}}`)
	p.expect(0, "V=2 RERUN=false heddle rollout --strict --dry-run", "migrate: unchanged")
	p.expect(0, "RERUN=true heddle rollout --strict", "plan: no changes")
	p.expect(0, "V=2 RERUN=true heddle rollout --strict && echo V=2 >.env", "migrate: done n1: web: start")

	t.Log("staging")
	const staging = " >staging.yaml && heddle rollout -f compose.yaml -f staging.yaml web --dry-run"
	p.expect(1, `echo '{x-heddle: {hosts: [n2]}, services: {web: {image: "app:1"}}}'`+staging, "n1: web: cannot give it the settings of staging.yaml", "!override")
	p.expect(0, `export V=1; echo '{x-heddle: {hosts: [n2]}}'`+staging, "web: warning: staging.yaml has other hosts")
	p.expect(0, `echo '{x-heddle: {hosts: !override [n2]}, services: {web: {image: "app:1"}}}'`+staging+" --strict", "web on n2: create")

	p.expect(0, `echo '{name: q, x-heddle: {hosts: !override [n2]}, networks: {default: {name: staging}}}' >staging.yaml &&
		heddle network create staging && heddle rollout -f compose.yaml -f staging.yaml --dry-run --strict`, "db on n2: create")

	t.Log("a second database")
	placeDatabase := func(hosts string) { p.override("services: {db: {x-heddle: {hosts: [" + hosts + "]}}}") }
	placeDatabase("deploy@n1, deploy@n2")
	p.expect(1, "heddle rollout db --strict", "n2: db: warning: this starts a second copy", "(project p)")
	placeDatabase("deploy@n2")
	p.expect(0, "heddle rollout db -p other --dry-run", "share a name with p-db-1 of project p on n1", "(project other)")
	p.expect(0, `{ until grep -qs -e Ctrl-C -e COMMAND_EXIT typescript; do sleep 0.1; done; printf '\003'; } | script -qfc 'exec heddle rollout db -p other'`,
		"continuing in 10s", "no container was changed")

	t.Log("data that the user cannot read")
	p.expect(1, "docker rm -f p-db-1 && ssh n2 docker volume create p_data && heddle rollout db", "which has its data in p_data")
	p.expect(0, "ssh n2 docker run --rm --network none -v p_data:/data app:1 touch /data/row && heddle rollout db --strict", "n2: db: done")
	p.override(`services: {web: {volumes: ["./private/a:/a", "./b:/b"]}}`)
	p.expect(1, "mkdir -m 700 private && heddle rollout web", "cannot send /run/p/private/a, which this host lacks", "cannot send /run/p/b, which this host lacks")
	p.expect(1, "docker inspect $(docker images -aq) $(docker ps -aq) | grep examine")
}

const rolloutFromRegistry = `
services:
  db:
    image: 127.0.0.1:5000/db
    volumes: ["data:/data"]
    cpus: ${CPUS:-0}
    healthcheck: {test: "${CHECK:-works}", start_period: 1m, start_interval: 200ms}
  web: {image: "127.0.0.1:5000/${WEB:-web}", deploy: {update_config: {monitor: 0s}}}
volumes: {data: }
`

// startRegistry starts a registry with a password, and logs in.
func (p rolloutProject) startRegistry() {
	testenv.NeedTools(p.T, "docker-registry")
	p.WriteFile(p.host, "/run/p/users", "deploy:$2a$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n") // the password is "secret"
	p.WriteFile(p.host, "/run/p/registry.yml",
		`{version: 0.1, storage: {inmemory: {}}, http: {addr: "127.0.0.1:5000"}, auth: {htpasswd: {realm: test, path: /run/p/users}}}`)
	_, err := p.host.Start(lab.Command{Args: []string{"docker-registry", "serve", "/run/p/registry.yml"}})
	p.Must(err)
	p.AwaitShell(p.host, "echo secret | docker login --username deploy --password-stdin 127.0.0.1:5000")
}

// publish pushes a version of an image. The host is left with the image that it had.
func (p rolloutProject) publish(name, version string) {
	p.expect(0, `name=127.0.0.1:5000/`+name+`; docker tag $name saved
		tar -C /run/app -c . | docker import -c "ENV NAME=$name VERSION=`+version+`" -c 'CMD ["serve"]' -c 'STOPSIGNAL SIGKILL' - $name &&
		docker push -q $name && docker rmi $name && if docker tag saved $name; then docker rmi saved; fi`)
}

//heddle:tier ci engines
func TestRolloutRestoresImages(t *testing.T) {
	p := startRolloutHost(t, rolloutFromRegistry)
	p.startRegistry()
	p.publish("db", "1")
	p.publish("web", "1")
	p.expect(0, "heddle rollout && docker inspect -f '{{.Image}}' p-db-1 >first")

	p.publish("db", "2")
	p.expect(1, "WEB=typo heddle rollout --pull always", "db: undo: tag the previous image")
	p.expect(0, "heddle rollout", "plan: no changes")
	p.expect(1, "heddle rollout db --pull always", "--allow-downtime")

	const update = "heddle rollout db --allow-downtime --pull always"
	p.expect(0, update+" && "+update+" && docker image inspect -f ok $(cat first)", "replace, stop-first (image)", "is kept as heddle-kept:p-")
	p.publish("db", "3")
	p.expect(0, update+" && ! docker image inspect -f ok $(cat first)")

	p.expect(0, "docker tag $(docker images -q heddle-kept) 127.0.0.1:5000/db && heddle rollout --pull never --allow-downtime && docker exec p-db-1 env",
		"VERSION=2")

	const run = "docker inspect -f '{{.Id}} {{.State.StartedAt}}' p-db-1"
	p.expect(1, run+" >run && CPUS=9999 "+update, "stop-first (image, cpus)", "of CPUs", "db previous ready")
	p.expect(0, run+" | cmp run")

	p.begin("CHECK=false "+update, "wait until ready")
	p.Must(p.host.KillDaemon())
	p.AwaitPrints(p.host, "cat /run/p/log", "waiting for heddle to respond")
	p.expect(0, "kill -INT -$(cat pid)")
	p.StartDaemons(p.host)
	p.AwaitShell(p.host, "grep 'db  *previous  *ready' /run/p/log")
}
