//go:build linux

package containers

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
)

const rolloutPlaced = `
x-base: &base
  image: app:1
  deploy: {update_config: {order: stop-first, monitor: 0s}}
services:
  db: {<<: *base, volumes: ["${DATA:-data}:/data"], env_file: db.env}
  migrate: {<<: *base, command: ping -c 1 db, depends_on: [db]}
  web: {<<: *base, image: "app:${V:-1}", depends_on: {migrate: {condition: service_completed_successfully}}}
volumes: {data: }
networks: {default: {external: true, name: shop}}
`

// The file says where services run, and nothing separates a database from its data unnoticed.
//
//heddle:tier ci engines
func TestRolloutKnowsWhereDataLives(t *testing.T) {
	harness.Parallel(t)
	env := startDockerCluster(t)
	env.CreateSharedNetwork("shop")
	env.AllowSSH(env.Host(1), env.Workers()...)
	for _, h := range env.Workers() {
		env.Sh(h, importApps)
	}
	p := newRolloutProject(env.Env, env.Host(1), "p", rolloutPlaced)
	const hosts = "x-heddle: {hosts: [n2, n3]}\n"
	placeDatabase := func(host string) { p.override(hosts + "services: {db: {x-heddle: {hosts: [" + host + "]}}}") }

	placeDatabase("n3")
	p.expect(0, "touch db.env && heddle rollout", "n3: migrate: done n2: web: start", "n2: web: done n3: web: start")
	env.Sh(env.Host(3), "docker exec p-db-1 touch /data/row")
	p.expect(1, "heddle rollout --hosts n1", "does not list the host n1")
	p.expect(0, "V=2 heddle rollout --hosts root@n2", "db is left alone", "omits: p-web-1 on n3", "n2: web: done")
	p.expect(0, "heddle rollout --status", "n2 web previous ready p-web-1 app:2", "n3 web current ready", "n3 migrate current exited")
	p.expect(0, "heddle rollout --status db --format json", `[ { "Host": "n3", "Service": "db", "Version": "current"`)

	p.override("services: {}")
	p.expect(0, "heddle rollout --hosts n2 --dry-run", "n2: db: warning: this starts a second copy under the same name as that on n3")
	p.override(hosts)
	p.expect(1, "heddle rollout", "own copy of the volume data", "services: db: x-heddle: {hosts: [n3]}")
	placeDatabase("n2")
	p.expect(1, "heddle rollout db", "cannot move it here from n3")

	const renamed = `echo '{services: {sql: {image: busybox, volumes: ["data:/sql"]}}, volumes: {data: }}' | heddle rollout -f - -p p --hosts n3`
	p.expect(1, renamed, "p-db-1 of a renamed or deleted service", "web is not in the Compose file", "p-web-1 on n2")
	p.expect(1, "ssh n3 docker rm -f p-db-1 && heddle rollout db", "which has its data in p_data")
	p.expect(0, "ssh n2 docker tag app:1 app:2 && V=2 heddle rollout web --dry-run", "different images under the tag app:2")

	placeDatabase("n3")
	p.expect(0, "DATA=/run/p/data heddle rollout db && ssh n3 touch /run/p/data/row")
	for _, client := range []string{"HOME=/run/home DATA='~/data'", "DATA=./other", "mkdir sub && cd sub && DATA=./other"} {
		p.expect(1, client+" heddle rollout db", "would move from its data in /run/p/data", "absolute path", "no container was changed")
	}
	p.expect(0, "DATA=/run/p/other heddle rollout db", "db: done")
}
