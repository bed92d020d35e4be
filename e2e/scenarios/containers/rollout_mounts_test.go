//go:build linux

package containers

import (
	"encoding/json"
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

const rolloutMounts = `
name: p
x-heddle: {hosts: [n2]}
services:
  web:
    image: files
    restart: always
    command: sleep 1000
    container_name: web
    environment: {V: "${V:-1}"}
    healthcheck: {test: "true", start_period: 1h, start_interval: 100ms}
    deploy: {update_config: {order: stop-first}}
    tmpfs: [/data, /conf/cache]
    configs: [{source: inner, target: /conf/sub/inner}]
    volumes:
      - ./start:/bin/start${RO-:ro}
      - {type: bind, source: ./conf, target: /conf/, read_only: true}
      - ./certs:/certs:ro
      - ./plugins:/plugins:ro
      - /dev/null:/conf/masked:ro
      - /run/own:/conf/own:ro
      - ${MORE:-/run/own:/own:ro}
configs: {inner: {file: ./inner}}
networks: {default: {external: true, name: shop}}
`

const createMounts = `mkdir -p conf/empty certs && echo one >conf/site && echo inner >inner && echo cert >certs/pem &&
	printf '#!/bin/sh\necho started' >start && chmod +x start && echo odd >'conf/-a $b:é' && echo hunter2 >conf/masked &&
	echo private >conf/key && chmod 600 conf/key && ln -s site conf/link && ln -s ../etc/passwd conf/users`

// startRolloutPair returns a client, and a host that has the image "files".
func startRolloutPair(t *testing.T) (env harness.DockerEnv, client, h *lab.Host) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	base := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	docker := base.StartEngines(base.Workers())
	client, h = docker.Host(1), docker.Host(2)
	docker.CreateSharedNetwork("shop")
	docker.AllowSSH(client, h)
	docker.Sh(h, importFilesImage+"\necho host >/run/own")
	return docker, client, h
}

// copyContainer creates a container from another's definition, as Watchtower and Portainer do. before and after are
// the tool's other calls.
func copyContainer(env harness.Env, h *lab.Host, name, before, after string) {
	env.T.Helper()
	var old struct {
		Config     map[string]json.RawMessage
		HostConfig json.RawMessage
	}
	env.Must(json.Unmarshal([]byte(env.Stdout(h, "docker inspect --format '{{json .}}' "+name)), &old))
	old.Config["HostConfig"] = old.HostConfig
	request, err := json.Marshal(old.Config)
	env.Must(err)
	env.WriteFile(h, "/run/request.json", string(request))
	env.Sh(h, fmt.Sprintf(`%s && curl -sS --fail-with-body --unix-socket /run/docker.sock -H 'Content-Type: application/json' \
		-d @/run/request.json 'http://docker/containers/create?name=%s' && docker start %[2]s && %s`, before, name, after))
}

// Relative bind mounts reach a host that lacks them, and follow the client's files.
//
//heddle:tier ci engines
func TestRolloutSendsMounts(t *testing.T) {
	env, client, h := startRolloutPair(t)
	p := newRolloutProject(env.Env, client, "p", rolloutMounts)
	const rollout = "heddle rollout --strict"
	inWeb := func(script, want string) {
		t.Helper()
		p.expect(0, "ssh n2 \"docker exec web sh -c '"+script+"'\"", want)
	}

	p.expect(1, createMounts+" && mkdir data && RO= MORE=./data:/more "+rollout,
		"cannot send /run/p/data, which this host lacks, because it is a writable directory",
		"web: warning: on n2, start is sent and becomes read-only", "no container was changed")
	p.expect(0, rollout, "send certs, conf, inner, plugins, start", "/plugins is an empty directory")
	inWeb("start && cd /conf && cat link ./-a* sub/inner own users && ls -d empty /plugins && touch cache/a", "started one odd inner host app:x")
	inWeb("! cat /conf/key && ! ls /conf/default && ! ls /.heddle-files/web/files", "Permission denied")
	env.Sh(h, `! docker exec -u 0 web grep -r hunter2 /.heddle-files && ! docker exec -u 0 web touch /conf/new && test ! -e /run/p`)

	t.Log("Watchtower and Portainer")
	copyContainer(env.Env, h, "web", "docker kill web && docker rm --force --volumes web", "true")
	copyContainer(env.Env, h, "web", "docker stop web && docker rename web web-old && docker network disconnect --force shop web-old", "docker rm web-old")

	t.Log("another checkout, which lacks a directory")
	p.expect(0, "cp -a . ../ci && cd ../ci && rm -r certs && chmod g+w conf/site && "+rollout, "plan: no changes", "it keeps the copy of certs")
	p.expect(0, "cd ../ci && echo two >conf/added && rm conf/link && "+rollout, "replace, stop-first (new /conf)")
	inWeb("cat /conf/added /certs/pem && test ! -e /conf/link", "two cert")
	p.expect(1, "cd ../ci && mkdir certs && "+rollout, "it loses the files that an earlier rollout sent")
	p.expect(0, "ssh n2 docker volume ls -q | wc -l | grep -x 1")
}

const rolloutMountsOnHosts = `
name: p
x-heddle: {hosts: [n2, n3]}
services:
  web:
    image: files
    restart: always
    command: sleep 1000
    environment: {V: "${V:-1}"}
    tmpfs: [/data]
    deploy: {update_config: {monitor: 0s}}
    volumes: ["${MOUNT:-./conf:/conf:ro}"]
networks: {default: {external: true, name: shop}}
`

// n2 has production's directory, and the checkout has one for development.
//
//heddle:tier release
func TestRolloutKeepsHostMounts(t *testing.T) {
	harness.Parallel(t)
	env := startDockerCluster(t)
	env.CreateSharedNetwork("shop")
	env.AllowSSH(env.Host(1), env.Workers()...)
	for _, h := range env.Workers() {
		env.Sh(h, importFilesImage)
	}
	p := newRolloutProject(env.Env, env.Host(1), "p", rolloutMountsOnHosts)
	const (
		rollout = "heddle rollout --strict"
		read    = ` && for h in n2 n3; do ssh $h 'docker exec $(docker ps -q) cat /conf/key'; done`
	)

	p.expect(0, "echo text >site && MOUNT=./site:/site heddle rollout --dry-run", "on n2, n3, site is sent and becomes read-only", "n3: web: would start")
	p.expect(1, "ssh n2 'mkdir -p /run/p/conf && echo production >/run/p/conf/key' && "+rollout, "n3: web: cannot mount /run/p/conf as an empty directory")
	p.expect(0, "mkdir conf && echo development >conf/key && "+rollout+" --hosts n2")
	p.expect(1, rollout, "n3: web: cannot begin to send conf, because it differs from the copy that the service mounts on n2")
	p.expect(0, "echo production >conf/key && "+rollout+" >log 2>&1 && cat log && ! grep note: log", "plan: web on n3: send conf")
	p.expect(0, "echo rotated >conf/key && "+rollout+read, "on n2, containers mount the host's own copy, which differs", "production rotated")

	t.Log("the host's copy is emptied, and then deleted")
	p.expect(0, "ssh n2 rm /run/p/conf/key && ssh n3 mkdir -p /run/p/conf && "+rollout, "plan: no changes", "on n2, it mounts the host's empty directory")
	p.expect(0, "ssh n2 rm -r /run/p && "+rollout, "plan: no changes")
	p.expect(1, "V=2 "+rollout, "still mounts the host's deleted copy", "`heddle rollout --send conf --strict`")
	p.expect(0, rollout+" --send conf"+read, "rotated rotated")
	p.expect(0, "ssh n2 'mkdir -p /run/p/conf && echo old >/run/p/conf/key' && "+rollout, "plan: no changes")

	t.Log("a new host, from a checkout that lacks the directory")
	p.expect(1, "ssh n2 rm -r /run/p && ssh n3 'rm -r /run/p; docker rm -f $(docker ps -q)' && rm -r conf && "+rollout+" --hosts n3", "n2 has a copy")
}

const rolloutMountsInherited = `
name: p
x-heddle: {hosts: [n2]}
x-base: &base
  image: files
  user: "0"
  restart: always
  command: sleep 1000
  deploy: {update_config: {order: stop-first, monitor: 0s}}
services:
  job: {image: files, command: cat /app/sql/1, restart: "no", tmpfs: [/data], volumes: ["./sql:/app/sql:ro"]}
  app:
    <<: *base
    command: sh -c '! grep broken /app/site && exec sleep 1000'
    healthcheck: {test: "! grep -e broken -e slow /app/site", start_period: 1h, start_interval: 100ms}
    depends_on: {job: {condition: service_completed_successfully}}
    volumes: [".:/app:ro", "state:/app/var/state", "/dev/null:/app/log:ro", "/dev/null:/app/pid:ro"]
    pre_start: [{command: cp /app/site /app/var/state/hook}]
  side: {<<: *base, volumes_from: [app], volumes: ["state:${SIDE:-/app/side}"]}
volumes: {state: }
networks: {default: {external: true, name: shop}}
`

// The whole project is sent. Jobs, hooks and volumes_from see it, and a failed or killed update returns to it.
//
//heddle:tier release
func TestRolloutRestoresMounts(t *testing.T) {
	env, client, h := startRolloutPair(t)
	useNewerCompose(env.Env, client)
	p := newRolloutProject(env.Env, client, "p", rolloutMountsInherited)
	const (
		rollout = "heddle rollout --strict"
		read    = " && ssh n2 docker exec p-side-1 cat /app/site /app/side/hook"
	)

	p.expect(1, "mkdir sql && echo 1 >sql/1 && echo one >site && SIDE=/app/sql "+rollout, "service side covers /app/sql")
	p.override(`services: {side: {volumes: ["./sql:/sql"]}}`)
	p.expect(1, rollout, "because service side writes there")
	p.override(`services: {side: {volumes: ["../other:/other:ro"]}}`)
	p.expect(1, "mkdir ../other && "+rollout, "cannot mount /run/other", "inside the project's directory")
	p.expect(0, "rm compose.override.yaml && "+rollout+read, "one one")
	p.expect(0, "cp -a . ../copy && cd ../copy && "+rollout, "plan: no changes")
	p.expect(0, "echo 2 >sql/2 && echo two >site && "+rollout+read, "plan: job on n2: replace (new /app/sql)", "two two")

	p.expect(0, "echo slow >site")
	end := p.begin(rollout, "app: stop and recreate")
	env.AwaitPrints(h, "docker exec p-app-1 cat /app/site", "slow")
	end(unix.SIGKILL)
	p.expect(1, "rm -rf heddle-* && ssh n2 docker volume prune -f && echo broken >site && "+rollout, "app previous ready")
	env.CyclePower(h)
	env.AwaitPrints(h, "docker exec p-app-1 cat /app/site", "two")
}

// A host without space for the files keeps its old container, and nothing of the new one.
//
//heddle:tier release
func TestRolloutMountsOnFullDisk(t *testing.T) {
	env, client, h := startRolloutPair(t)
	env.Sh(h, "mount -t tmpfs -o size=1m none $(docker info --format '{{.DockerRootDir}}')/volumes")
	p := newRolloutProject(env.Env, client, "p", rolloutMounts)
	p.expect(0, createMounts+" && heddle rollout && ssh n2 docker ps -aq >before")
	p.expect(1, "truncate -s 2M conf/large && heddle rollout", "failed to send", "no space left", "web previous ready")
	p.expect(0, "ssh n2 docker ps -aq | cmp before && ssh n2 docker volume ls -q | wc -l | grep -x 1")
}
