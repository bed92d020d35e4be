//go:build linux

package containers

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// useNewerCompose gives a host the first version of Compose in which a hook is a whole container specification.
func useNewerCompose(env harness.Env, h *lab.Host) {
	const plugins = "/opt/heddle-compose/cli-plugins"
	testenv.NeedTools(env.T, plugins+"/docker-compose")
	env.Sh(h, "ln -sf "+plugins+"/docker-compose $DOCKER_CONFIG/cli-plugins/")
}

const rolloutHook = `
name: p
x-heddle: {hosts: [n2]}
services:
  app:
    image: files
    user: "0"
    restart: always
    command: sleep 1000
    environment: {V: "${V:-1}"}
    volumes: ["data:/data"]
    secrets: [key]
    deploy: {update_config: {order: stop-first, monitor: 0s}}
    pre_start:
      - command: sh -c 'cat /run/secrets/key /migrations/* >/data/migrated; touch /log/line'
        volumes: ["${DIR:-./migrations}:/migrations:ro", "/run/scratch:/scratch", "./log:/log"]
secrets: {key: {file: ./key}}
volumes: {data: }
networks: {default: {external: true, name: shop}}
`

func TestRolloutChecksHookMounts(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	base := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	env := base.StartEngines(base.Workers())
	client, h := env.Host(1), env.Host(2)
	useNewerCompose(env.Env, client)
	env.CreateSharedNetwork("shop")
	env.AllowSSH(client, h)
	env.Sh(h, importFilesImage)
	const (
		rollout = "heddle rollout --strict"
		refusal = "n2: app: cannot mount /run/p/migrations in its pre_start hook"
		note    = "n2: app: note: its pre_start hook finds nothing in /migrations"
	)

	p := newRolloutProject(env.Env, client, "p", rolloutHook)
	p.expect(1, "mkdir migrations && echo one >migrations/1.sql && echo secret >key && "+rollout, refusal, "no container was changed")

	// The service runs already, and the host has only an empty directory, such as Docker creates.
	p.expect(0, "ssh n2 'mkdir -p /run/p/migrations /run/p/log && touch /run/p/migrations/0.sql' && "+rollout+" && ssh n2 rm /run/p/migrations/0.sql")
	p.expect(0, rollout, "plan: no changes", note)
	p.expect(0, "V=2 "+rollout+" --dry-run", "would stop and recreate", note)
	p.expect(0, "cp -r . ../copy && cd ../copy && V=2 "+rollout+" --dry-run", "would stop and recreate", note)
	p.expect(1, "cp -r migrations new && DIR=./new "+rollout, "cannot mount /run/p/new in its pre_start hook")
	p.override("services: {app: {pre_start: [{command: 'true', secrets: [{source: key, target: other}]}]}}")
	p.expect(1, rollout, "cannot mount /run/p/key in its pre_start hook")

	p.expect(0, "rm compose.override.yaml && ssh n2 'cat >/run/p/migrations/1.sql' <migrations/1.sql")
	p.expect(0, "V=2 "+rollout+" >log 2>&1 && ! grep note: log && ssh n2 docker exec p-app-1 cat /data/migrated", "secret one")
}
