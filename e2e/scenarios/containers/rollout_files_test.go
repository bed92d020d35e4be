//go:build linux

package containers

import (
	"crypto/sha256"
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

const rolloutFiles = `
name: p
x-heddle: {hosts: [n2]}
services:
  db:
    image: files
    command: sh -c '! grep broken /data/site && exec sleep 1000'
    read_only: true
    tmpfs: [/run]
    volumes: ["data:/data"]
    restart: always
    healthcheck: {test: "! grep -e broken -e slow /data/site", start_period: 1h, start_interval: 100ms}
    post_start: [{command: "sh -c 'while grep -q slow /data/site; do sleep 1; done'"}]
    deploy: {update_config: {order: stop-first}}
    configs: [{source: site, target: /data/site}, empty, {source: own, mode: 0444}]
    secrets: [{source: key, mode: 0400}]
configs:
  site: {file: "${SITE:-./conf/site}"}
  empty: {file: ./empty}
  own: {file: /run/own}
secrets: {key: {file: ./key}}
volumes: {data: }
networks: {default: {external: true, name: shop}}
`

// importFilesImage creates an image with a named user and a volume.
const importFilesImage = `set -e
mkdir -p /run/app/bin /run/app/etc /run/app/conf && cd /run/app
cp "$(command -v busybox)" bin/ && chroot . /bin/busybox --install -s /bin
echo app:x:70:70::/:/bin/sh >etc/passwd && touch conf/default
tar -c . | pigz -0n | docker import -c 'USER app' -c 'VOLUME /data' -c 'STOPSIGNAL SIGKILL' - files`

// A host gets the configs and secrets that it lacks, keeps them through failures, and then loses them.
//
//heddle:tier ci engines
func TestRolloutSendsFiles(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	base := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	env := base.StartEngines(base.Workers())
	client, h := env.Host(1), env.Host(2)
	env.CreateSharedNetwork("shop")
	env.AllowSSH(client, h)
	env.Sh(h, importFilesImage+"\necho host >/run/own && mkdir -p /run/p/key") // as Docker leaves it

	const key = "hunter2\x00\xff$$HOME\r\n."
	p := newRolloutProject(env.Env, client, "p", rolloutFiles)
	env.WriteFile(client, "/run/p/key", key)
	hash := fmt.Sprintf("%x", sha256.Sum256([]byte(key)))
	checkFiles := func(site string) {
		t.Helper()
		const script = "docker exec p-db-1 sh -c 'cat /data/site /empty /own; sha256sum /run/secrets/key; stat -c %u:%a /run/secrets/key'"
		env.AwaitPrints(h, script, site+"\nhost\n"+hash, "70:400")
	}
	checkLeft := func(volumes, containers int) {
		t.Helper()
		const script = "echo $(docker volume ls -q | grep -vc _) $(docker ps -aq | wc -l)"
		if got, want := env.Stdout(h, script), fmt.Sprint(volumes, containers); got != want {
			t.Fatalf("got %s anonymous volumes and containers, want %s", got, want)
		}
	}

	p.expect(1, "mkdir conf && truncate -s 11M empty && heddle rollout",
		"cannot send /run/p/conf/site", "does not exist on this machine", "the limit is 10 MiB", "no container was changed")
	p.expect(1, ": >empty && echo one >conf/site && cp conf/site ../site && SITE=../site heddle rollout", "cannot mount /run/site")
	p.expect(0, "heddle rollout --dry-run", "plan: db on n2: send conf/site, empty, key", "mode do not apply to /own")
	checkLeft(0, 0)

	p.expect(0, "heddle rollout >log 2>&1 && ssh n2 docker inspect p-db-1 >>log && ! grep -e hunter2 -e "+hash[:12]+" log")
	checkFiles("one")
	env.Sh(h, `key=$(docker inspect -f '{{range .Mounts}}{{if eq .Destination "/run/secrets/key"}}{{.Source}}{{end}}{{end}}' p-db-1) &&
		grep -q hunter2 $key && test $(stat -c %u:%a ${key%/*}) = 0:700 &&
		! docker export p-db-1 | grep -q hunter2 && test "$(find /run/p | xargs)" = "/run/p /run/p/key"`)
	p.expect(0, "cp -r . ../copy && cd ../copy/conf && heddle rollout", "plan: no changes")

	// The placeholder keeps the earlier files, also through a kill and a prune. The hook keeps the carrier alive.
	p.expect(0, "echo slow >conf/site")
	end := p.begin("heddle rollout", "stop and recreate")
	env.AwaitPrints(h, "docker exec p-db-1 cat /data/site", "slow")
	end(unix.SIGKILL)
	checkLeft(2, 3)
	p.expect(1, "ssh n2 docker volume prune -f && echo broken >conf/site && heddle rollout", "db previous ready")
	env.CyclePower(h)
	checkFiles("one")
	checkLeft(1, 1)

	p.expect(0, "echo two >conf/site && heddle rollout -f - <compose.yaml", "replace, stop-first (new /data/site)", "db: done")
	checkFiles("two")
	checkLeft(1, 1)
	p.expect(0, "ssh n2 'mkdir /run/p/conf && echo three >/run/p/conf/site' && heddle rollout", "mounts the host's /run/p/conf/site", "send empty, key")
	checkFiles("three")
	p.expect(0, "cd ../copy && echo three >conf/site && heddle rollout", "plan: no changes")
	env.Sh(h, "docker compose -p p down -v && docker volume prune -f --filter label=heddle-rollout.files")
	checkLeft(0, 0)
}
