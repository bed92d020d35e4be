//go:build linux

package containers

import (
	"os"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// This file tests what the rollouts of earlier versions have left on the hosts.

// createCarrier stores the config of rolloutMounts as commit 03ebd786 did, and makes the request in copyContainer use it.
const createCarrier = `set -e; cd /run; mkdir -m 700 files; echo inner >files/0; chmod 444 files/0
docker create --name carrier --network none --tmpfs /data --label heddle-rollout.files=p \
	--mount type=volume,target=/.heddle-files/web,volume-nocopy,volume-label=heddle-rollout.files=p files none
tar -c files | docker cp - carrier:/.heddle-files/web
volume=$(docker inspect --format '{{(index .Mounts 0).Source}}' carrier)
sed -i "s#/run/p/inner#$volume/files/0#; s#\"VolumesFrom\":null#\"VolumesFrom\":[\"$(docker ps -aqf name=carrier --no-trunc):ro\"]#" request.json
docker rm web; rm -r files p/inner`

// deployWithInheritedFiles deploys rolloutMounts as commit 03ebd786 did: the container inherits the volume of sent
// files from a carrier that is gone, and its bind mounts are Docker's empty directories.
func deployWithInheritedFiles(env harness.Env, p rolloutProject, h *lab.Host) {
	env.T.Helper()
	env.Sh(h, "touch /run/p/inner")
	p.expect(0, "DOCKER_HOST=ssh://n2 docker compose create")
	copyContainer(env, h, "web", createCarrier, "docker rm --volumes carrier")
	env.AwaitShell(h, "docker ps -qf health=healthy | grep .")
}

// Containers with files in the format of commit 03ebd786 stay, and so do those that mount Docker's empty directories.
//
//heddle:tier release
func TestRolloutKeepsReleasedMounts(t *testing.T) {
	env, client, h := startRolloutPair(t)
	p := newRolloutProject(env.Env, client, "p", rolloutMounts)
	env.Sh(h, "mkdir -p /run/p && cd /run/p && mkdir -p conf/cache conf/sub certs plugins && touch start conf/masked conf/own conf/sub/inner")
	p.expect(0, createMounts)
	deployWithInheritedFiles(env.Env, p, h)

	p.expect(0, "heddle rollout --strict", "plan: no changes", "empty directory in place of this machine's certs")
	p.expect(0, "V=2 heddle rollout --strict --send certs && ssh n2 docker exec web cat /certs/pem /conf/sub/inner", "cert inner")
	p.expect(0, "ssh n2 docker volume ls -q | wc -l | grep -x 1")
}

const rolloutPlaceholder = `
services:
  db:
    image: app:${V:-1}
    secrets: [password]
    healthcheck: {test: works, start_period: 1m, start_interval: 200ms}
    deploy: {update_config: {order: stop-first, monitor: "${MONITOR:-0s}"}}
secrets: {password: {environment: PASSWORD}}
`

// A placeholder of format 1 restores its container, with the secret. testdata/placeholder-format1 has the request that
// created one for rolloutPlaceholder, with a tag in place of the image ID, and its record. Never regenerate them.
//
//heddle:tier release
func TestRolloutRestoresPlaceholderFormat1(t *testing.T) {
	p := startRolloutHost(t, rolloutPlaceholder)
	for _, name := range []string{"request.json", "record.json"} {
		text, err := os.ReadFile("testdata/placeholder-format1/" + name)
		p.Must(err)
		p.WriteFile(p.host, "/run/p/"+name, string(text))
	}
	p.expect(0, `curl -sS --fail-with-body --unix-socket /run/docker.sock -H 'Content-Type: application/json' -d @request.json \
		'http://docker/containers/create?name=p-db-1.previous' && docker cp record.json p-db-1.previous:/.heddle-previous.json`)

	p.expect(1, "V=broken PASSWORD=two heddle rollout", "db previous ready")
	p.expect(0, "docker exec p-db-1 sh -c 'echo version $VERSION $(cat /run/secrets/password)'", "version 1 one")
	p.expect(0, "docker ps -a --format '[{{.Names}}]' | xargs | grep -Fx '[p-db-1]'")
}
