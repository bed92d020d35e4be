//go:build linux

package e2e

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/released"
)

const taggedApp = "name=app,driver-opt=heddle.tags=web"

func (env testEnv) awaitReadyWithTags(h *lab.Host, want ...string) {
	env.t.Helper()
	env.awaitLines(h, want, "endpoint", "ls", "--format", tagFormat+`{{if ne .State "ready"}}{{.State}}{{end}}`)
}

// A container keeps its updated tags and limits until it is removed.
func TestContainerTagsAcrossRestart(t *testing.T) {
	t.Parallel()
	needDocker(t)
	base := startCluster(t, cluster.Config{Managers: 1})
	env, h := base.startEngines(base.Hosts()), base.Host(1)
	env.heddle(h, "network", "create", "app")
	env.awaitDockerNetworks(h, "app")
	env.runContainer(h, "box", taggedApp)
	env.runContainer(h, "manual", "none")
	env.heddle(h, "attach", "--container", "manual", "--network", "app", "--tag", "web")
	env.awaitReadyWithTags(h, "box[web]", "manual[web]")

	for _, name := range []string{"box", "manual"} {
		if got := env.heddleStderr(h, "endpoint", "update", name, "--tag-add", "api", "--tag-rm", "web", "--rate-in", "7mbit"); got != "" {
			t.Errorf("%s: got the warning %q", name, got)
		}
	}
	checkUpdated := func() {
		t.Helper()
		env.awaitReadyWithTags(h, "box[api]", "manual[api]")
		env.checkShapers(h, "box", "7Mbit", "")
		env.checkShapers(h, "manual", "7Mbit", "")
	}

	env.docker(h, "restart", "box", "manual")
	env.awaitShell(h, "docker exec manual ip address | grep 'inet 10'")
	checkUpdated()

	env.sh(h, "docker network disconnect app box && docker network connect --driver-opt heddle.tags=web app box")
	env.checkOutput(h, "heddle detach manual && heddle attach --container manual --network app", "keeps --tag-add api --rate-in 7mbit")
	checkUpdated()

	env.docker(h, "rm", "-f", "box")
	env.runContainer(h, "box", taggedApp)
	env.sh(h, "heddle detach manual && heddle attach --container manual --network app --rate-in 9mbit")
	env.awaitReadyWithTags(h, "box[web]", "manual[api]")
	env.checkShapers(h, "box", "", "")
	env.checkShapers(h, "manual", "9Mbit", "")
}

// startDockerOnLevel11 starts a host with the last release that forgot updates and ignored
// host_binding_ipv4 for Docker's containers.
func startDockerOnLevel11(t *testing.T) (_ dockerEnv, _ *lab.Host, upgrade func()) {
	t.Helper()
	old := buildCommit(t, released.Level11)
	env := startCluster(t, cluster.Config{Managers: 1, Lab: lab.Config{Bin: filepath.Dir(old)}})
	h := env.Host(1)
	return env.startEngines(env.Hosts()), h, func() {
		dir, err := cluster.Bin()
		env.must(err)
		env.must(h.StopDaemon())
		h.Install(filepath.Join(dir, "heddle"))
		env.must(h.StartDaemon())
	}
}

// An upgrade closes a port that should have been private, and a restart of its container keeps it closed.
func TestHostBindingAfterUpgrade(t *testing.T) {
	t.Parallel()
	needDocker(t)
	env, h, upgrade := startDockerOnLevel11(t)
	env.docker(h, "network", "create", "-d", "heddle", "--ipam-driver", "heddle", "-o", "driver=bridge",
		"-o", "com.docker.network.bridge.host_binding_ipv4=127.0.0.1", "private")
	env.docker(h, "run", "-d", "--name", "web", "--network", "private", "-p", "8080:80", "--stop-signal", "KILL", dockerd.Busybox, "httpd", "-f")
	public := "curl -s -m 2 " + h.Addr().String() + ":8080"
	isPrivate := "curl -s -m 2 127.0.0.1:8080 && ! " + public
	env.awaitShell(h, public)

	upgrade()
	env.awaitShell(h, isPrivate)
	env.docker(h, "restart", "web")
	env.awaitShell(h, isPrivate)
	env.sh(h, "docker rm -f web && docker network rm private")
}

// A container that the previous release quarantined sends no packet to the database, however it restarts.
// Its neighbor keeps its access.
func TestQuarantineLasts(t *testing.T) {
	t.Parallel()
	needDocker(t)
	env, h, upgrade := startDockerOnLevel11(t)
	engine := env.engines[h]
	const db = "10.90.0.200"
	env.writeFile(h, "/run/policy.toml", "[[allow]]\nfrom = 'tag:web,!tag:quarantine'\nto = 'tag:db'\n")
	createNetwork := func() {
		env.heddle(h, "network", "create", "app", "--subnet", "10.90.0.0/24")
		env.heddle(h, "policy", "apply", "app", "/run/policy.toml")
		env.heddle(h, "attach", "db", "--network", "app", "--tag", "db", "--ip", db)
		env.awaitDockerNetworks(h, "app")
	}
	createNetwork()

	// Each run logs the fate of its first packet.
	script := "rm -f /exit; ping -c 1 -W 1 " + db + " >/dev/null && echo open || echo closed; until [ -e /exit ]; do sleep 0.1; done"
	for _, name := range []string{"box", "other"} {
		env.docker(h, "run", "-d", "--name", name, "--network", taggedApp, "--restart", "always", "--stop-signal", "KILL",
			dockerd.Busybox, "sh", "-c", script)
	}
	env.awaitReadyWithTags(h, "box[web]", "other[web]", "db[db]")
	env.awaitShell(h, "docker logs box | grep open")
	env.heddle(h, "endpoint", "update", "box", "--tag-add", "quarantine")
	upgrade()

	for i, c := range []struct {
		name    string
		restart func()
	}{
		{"restart policy", func() { env.sh(h, "touch /proc/$(docker inspect -f '{{.State.Pid}}' box)/root/exit") }},
		{"daemon", func() {
			env.docker(h, "stop", "box")
			env.must(h.KillDaemon())
			env.must(h.StartDaemon())
			env.docker(h, "start", "box")
		}},
		{"dockerd", func() {
			env.must(engine.Stop())
			env.must(engine.Start(t.Context()))
		}},
		{"recreated network", func() {
			env.sh(h, `set -e; docker stop box other; docker network disconnect app box; docker network disconnect app other
				heddle detach db; heddle network rm app`)
			env.awaitShell(h, "! docker network inspect app")
			createNetwork()
			env.sh(h, "set -e; for c in box other; do docker network connect app $c; docker start $c; done")
		}},
		{"reboot", func() {
			env.must(h.KillDaemon())
			env.must(engine.Halt(t.Context()))
			env.simulateReboot(h)
			env.must(h.StartDaemon())
			env.must(engine.Start(t.Context()))
		}},
	} {
		t.Log(c.name)
		c.restart()
		env.awaitShell(h, `test "$(docker logs box | xargs)" = "open`+strings.Repeat(" closed", i+1)+`"`)
		env.awaitShell(h, "docker exec other ping -c 1 -W 1 "+db)
	}

	env.awaitShell(h, "heddle endpoint inspect box")
	env.heddle(h, "endpoint", "update", "box", "--tag-rm", "quarantine")
	env.docker(h, "restart", "box")
	env.awaitShell(h, "docker logs --tail 1 box | grep open")
}
