//go:build linux

package containers

import (
	"crypto/sha256"
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/harness"
)

const rolloutSecret = `
name: p
x-heddle: {hosts: ["${FIRST:-n2}", n3]}
services:
  app:
    image: files
    restart: always
    environment: {V: "${V:-1}"}
    command: sh -c 'test $$V != broken && exec sleep 1000'
    healthcheck: {test: "test $$V != slow", start_period: 1h, start_interval: 100ms}
    deploy: {update_config: {order: stop-first}}
    tmpfs: [/data]
    secrets: [{source: db, target: "${TARGET:-db}"}, token]
secrets:
  db: {file: "${FILE:-./db.txt}"}
  token: {file: ./token}
networks: {default: {external: true, name: shop}}
`

// The checkout has a secret for development, and n2 has production's. Only the checkout has the token.
//
//heddle:tier ci engines
func TestRolloutKeepsHostSecrets(t *testing.T) {
	harness.Parallel(t)
	env := startDockerCluster(t)
	n2, n3 := env.Host(2), env.Host(3)
	env.CreateSharedNetwork("shop")
	env.AllowSSH(env.Host(1), n2, n3)
	for _, h := range env.Workers() {
		env.Sh(h, importFilesImage)
	}
	checkSecrets := func(onN2, onN3 string) {
		t.Helper()
		const read = "docker exec p-app-1 cat /run/secrets/db || echo none"
		if got, want := env.Stdout(n2, read)+" "+env.Stdout(n3, read), onN2+" "+onN3; got != want {
			t.Fatalf("got the secrets %q, want %q", got, want)
		}
	}
	const (
		rollout    = "heddle rollout --strict"
		production = "ssh n2 'mkdir -p /run/p && echo production >/run/p/db.txt' && "
		refusal    = "app: cannot begin to send db.txt, because it differs from the copy that the service mounts on "
		ownOnN2    = "on n2, containers mount the host's own copy, which differs from this machine's"
		switching  = "`heddle rollout --send db.txt --strict`"
	)
	p := newRolloutProject(env.Env, env.Host(1), "p", rolloutSecret)
	p.expect(0, "echo development >db.txt && echo one >token && "+production+rollout+" --hosts n2", "db.txt: note: "+ownOnN2)

	// A second host
	p.expect(1, rollout+" --dry-run", "n3: "+refusal+"n2", switching)
	p.expect(1, rollout+" --hosts n3", "n3: "+refusal)
	p.expect(1, "TARGET=other "+rollout, "n3: "+refusal)
	p.expect(0, "FIRST=n2:23 "+rollout+" --hosts n3 --dry-run", "not compared with the copies of every host", "app on n2 may use another copy")
	checkSecrets("production", "none")
	p.expect(0, "echo production >db.txt && "+rollout+" >log 2>&1 && cat log && ! grep note: log", "plan: app on n3: send db.txt, token")

	// A rotation reaches the host that gets the file already, and every plan names the one that does not.
	p.expect(0, "echo rotated >db.txt && "+rollout, "plan: app on n3: replace", ownOnN2)
	checkSecrets("production", "rotated")
	hash := func(secret string) string { return fmt.Sprintf("%.4x", sha256.Sum256([]byte(secret+"\n"))) }
	p.expect(0, rollout+" >log 2>&1 && cat log && ! grep -e production -e rotated -e "+hash("production")+" -e "+hash("rotated")+" log",
		"plan: no changes", "db.txt: note: on n3, a rollout sends this machine's copy; "+ownOnN2, switching)

	// The host's file is deleted.
	p.expect(0, "ssh n2 rm /run/p/db.txt && "+rollout, "plan: no changes", ownOnN2)
	p.expect(1, "V=2 "+rollout, "n2: "+refusal+"this host")
	p.expect(0, "echo production >db.txt && "+rollout+" --dry-run", "plan: app on n2: replace", "plan: app on n2: send db.txt")
	p.expect(1, "echo rotated >db.txt && ssh n2 docker stop p-app-1 && "+rollout, "n2: app: cannot begin to send db.txt, because it may differ")
	p.expect(0, production+"ssh n2 docker start p-app-1")

	// The switch can fail, survives a kill, and lasts.
	p.expect(1, rollout+" --send db", `invalid --send "db"`)
	p.expect(1, "V=broken "+rollout+" --send db.txt", "n2 app previous ready")
	checkSecrets("production", "rotated")
	end := p.begin("V=slow "+rollout+" --send ./db.txt", "stop and recreate")
	env.AwaitPrints(n2, "docker exec p-app-1 cat /run/secrets/db", "rotated")
	end(unix.SIGKILL)
	p.expect(0, rollout+" && "+rollout+" >log 2>&1 && cat log && ! grep note: log", "plan: no changes")
	checkSecrets("rotated", "rotated")
	env.Sh(n2, "grep -x production /run/p/db.txt")
	p.expect(0, "cp db.txt new.txt && ssh n2 cp /run/p/db.txt /run/p/new.txt && FILE=./new.txt "+rollout+" --hosts n2 --dry-run",
		"plan: app on n2: send token", "new.txt: note: "+ownOnN2)
	p.override("services: {other: {image: files, tmpfs: [/data], secrets: [db]}}")
	p.expect(0, rollout+" --dry-run", "on n2 (app), n3, a rollout sends this machine's copy; on n2 (other), containers mount the host's own copy")

	// It also lasts on a host that had no copy at the time.
	p.expect(0, "rm compose.override.yaml && V=2 "+rollout+" --hosts n3 --send db.txt && ssh n3 'mkdir /run/p && echo old >/run/p/db.txt' && V=2 "+rollout+" --hosts n3", "plan: no changes")
}
