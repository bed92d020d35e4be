//go:build linux

package containers

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

const taggedApp = "name=app,driver-opt=heddle.tags=web"

func awaitReadyWithTags(env harness.Env, h *lab.Host, want ...string) {
	env.T.Helper()
	env.AwaitLines(h, want, "endpoint", "ls", "--format", harness.TagFormat+`{{if ne .State "ready"}}{{.State}}{{end}}`)
}

// A container keeps its updated tags and limits until it is removed.
func TestContainerTagsAcrossRestart(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	base := harness.StartCluster(t, cluster.Config{Managers: 1})
	env, h := base.StartEngines(base.Hosts()), base.Host(1)
	env.Heddle(h, "network", "create", "app")
	env.AwaitDockerNetworks(h, "app")
	env.RunContainer(h, "box", taggedApp)
	env.RunContainer(h, "manual", "none")
	env.Heddle(h, "attach", "--container", "manual", "--network", "app", "--tag", "web")
	awaitReadyWithTags(env.Env, h, "box[web]", "manual[web]")

	for _, name := range []string{"box", "manual"} {
		if got := env.HeddleStderr(h, "endpoint", "update", name, "--tag-add", "api", "--tag-rm", "web", "--rate-in", "7mbit"); got != "" {
			t.Errorf("%s: got the warning %q", name, got)
		}
	}
	checkUpdated := func() {
		t.Helper()
		awaitReadyWithTags(env.Env, h, "box[api]", "manual[api]")
		env.CheckShapers(h, "box", "7Mbit", "")
		env.CheckShapers(h, "manual", "7Mbit", "")
	}

	env.Docker(h, "restart", "box", "manual")
	env.AwaitShell(h, "docker exec manual ip address | grep 'inet 10'")
	checkUpdated()

	env.Sh(h, "docker network disconnect app box && docker network connect --driver-opt heddle.tags=web app box")
	env.CheckOutput(h, "heddle detach manual && heddle attach --container manual --network app", "keeps --tag-add api --rate-in 7mbit")
	checkUpdated()

	env.Docker(h, "rm", "-f", "box")
	env.RunContainer(h, "box", taggedApp)
	env.Sh(h, "heddle detach manual && heddle attach --container manual --network app --rate-in 9mbit")
	awaitReadyWithTags(env.Env, h, "box[web]", "manual[api]")
	env.CheckShapers(h, "box", "", "")
	env.CheckShapers(h, "manual", "9Mbit", "")
}

// startDockerOnRelease starts a host with the latest release.
func startDockerOnRelease(t *testing.T) (_ harness.DockerEnv, _ *lab.Host, upgrade func()) {
	t.Helper()
	old := harness.Release(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Lab: lab.Config{Bin: filepath.Dir(old)}})
	h := env.Host(1)
	return env.StartEngines(env.Hosts()), h, func() {
		dir, err := cluster.Bin()
		env.Must(err)
		env.Must(h.StopDaemon())
		h.Install(filepath.Join(dir, "heddle"))
		env.Must(h.StartDaemon())
	}
}

// A port that its network binds to the loopback address stays private after an upgrade, and after a restart of its container.
//
//heddle:tier release
func TestHostBindingAfterUpgrade(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	env, h, upgrade := startDockerOnRelease(t)
	env.Docker(h, "network", "create", "-d", "heddle", "--ipam-driver", "heddle", "-o", "driver=bridge",
		"-o", "com.docker.network.bridge.host_binding_ipv4=127.0.0.1", "private")
	env.Docker(h, "run", "-d", "--name", "web", "--network", "private", "-p", "8080:80", "--stop-signal", "KILL", dockerd.Busybox, "httpd", "-f")
	public := "curl -s -m 2 " + h.Addr().String() + ":8080"
	isPrivate := "curl -s -m 2 127.0.0.1:8080 && ! " + public
	env.AwaitShell(h, isPrivate)

	upgrade()
	env.AwaitShell(h, isPrivate)
	env.Docker(h, "restart", "web")
	env.AwaitShell(h, isPrivate)
	env.Sh(h, "docker rm -f web && docker network rm private")
}

// A container that the previous release quarantined sends no packet to the database, however it restarts.
// Its neighbor keeps its access.
//
//heddle:tier release
func TestQuarantineLasts(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	env, h, upgrade := startDockerOnRelease(t)
	engine := env.Engines[h]
	const db = "10.90.0.200"
	env.WriteFile(h, "/run/policy.toml", "[[allow]]\nfrom = 'tag:web,!tag:quarantine'\nto = 'tag:db'\n")
	createNetwork := func() {
		env.Heddle(h, "network", "create", "app", "--subnet", "10.90.0.0/24")
		env.Heddle(h, "policy", "apply", "app", "/run/policy.toml")
		env.Heddle(h, "attach", "db", "--network", "app", "--tag", "db", "--ip", db)
		env.AwaitDockerNetworks(h, "app")
	}
	createNetwork()

	// Each run logs the fate of its first packet.
	script := "rm -f /exit; ping -c 1 -W 1 " + db + " >/dev/null && echo open || echo closed; until [ -e /exit ]; do sleep 0.1; done"
	for _, name := range []string{"box", "other"} {
		env.Docker(h, "run", "-d", "--name", name, "--network", taggedApp, "--restart", "always", "--stop-signal", "KILL",
			dockerd.Busybox, "sh", "-c", script)
	}
	awaitReadyWithTags(env.Env, h, "box[web]", "other[web]", "db[db]")
	env.AwaitShell(h, "docker logs box | grep open")
	env.Heddle(h, "endpoint", "update", "box", "--tag-add", "quarantine")
	upgrade()

	for i, c := range []struct {
		name    string
		restart func()
	}{
		{"restart policy", func() { env.Sh(h, "touch /proc/$(docker inspect -f '{{.State.Pid}}' box)/root/exit") }},
		{"daemon", func() {
			env.Docker(h, "stop", "box")
			env.Must(h.KillDaemon())
			env.Must(h.StartDaemon())
			env.Docker(h, "start", "box")
		}},
		{"dockerd", func() {
			env.Must(engine.Stop())
			env.Must(engine.Start(t.Context()))
		}},
		{"recreated network", func() {
			env.Sh(h, `set -e; docker stop box other; docker network disconnect app box; docker network disconnect app other
				heddle detach db; heddle network rm app`)
			env.AwaitShell(h, "! docker network inspect app")
			createNetwork()
			env.Sh(h, "set -e; for c in box other; do docker network connect app $c; docker start $c; done")
		}},
		{"reboot", func() {
			env.Must(h.KillDaemon())
			env.Must(engine.Halt(t.Context()))
			env.SimulateReboot(h)
			env.Must(h.StartDaemon())
			env.Must(engine.Start(t.Context()))
		}},
	} {
		t.Log(c.name)
		c.restart()
		env.AwaitShell(h, `test "$(docker logs box | xargs)" = "open`+strings.Repeat(" closed", i+1)+`"`)
		env.AwaitShell(h, "docker exec other ping -c 1 -W 1 "+db)
	}

	env.AwaitShell(h, "heddle endpoint inspect box")
	env.Heddle(h, "endpoint", "update", "box", "--tag-rm", "quarantine")
	env.Docker(h, "restart", "box")
	env.AwaitShell(h, "docker logs --tail 1 box | grep open")
}
