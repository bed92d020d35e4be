//go:build linux

package containers

import (
	"errors"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// The states of containers, as in `heddle service ps`.
const (
	containerActive    = ""
	containerStarting  = "starting: container has not passed its health check yet"
	containerUnhealthy = "unhealthy: container fails its health check"
	containerPaused    = "unhealthy: container is paused"
	containerStopping  = "leaving: container is stopping"
)

// deployEnv is a cluster with the network shop and the service store of the deployment guide. Its
// clients are on m, and its containers on a and b. They share the name web.
type deployEnv struct {
	harness.DockerEnv
	m, a, b *lab.Host
}

// Containers of a real nginx enter and leave service with Docker's lifecycle.
//
//heddle:tier ci engines
func TestDeployments(t *testing.T) {
	harness.Parallel(t)
	docker := startDockerCluster(t, "--live-restore")
	env := deployEnv{docker, docker.Host(1), docker.Host(2), docker.Host(3)}
	env.CreateSharedNetwork("shop")
	env.ImportNginx(env.a, env.b)
	env.Heddle(env.m, "service", "create", "store", "--network", "shop", "--port", "80", "-p", "8080:80")
	env.Attach(env.m, "client", "shop")

	for _, step := range []struct {
		name string
		run  func(deployEnv)
	}{
		{"the guide loses no request", deployEnv.followGuide},
		{"plain stops finish their requests", deployEnv.stopPlainly},
		{"health and signals", deployEnv.changeStates},
		{"a broken check is a last resort", deployEnv.useBrokenCheck},
		{"strict health survives a commit", deployEnv.commitStrictly},
		{"slow and cut off backends", deployEnv.rankSlowAndCutOff},
	} {
		t.Run(step.name, func(t *testing.T) {
			env := env
			env.T = t
			step.run(env)
			for _, h := range env.Workers() {
				env.Sh(h, "docker ps -aq | xargs -r docker rm -f")
			}
		})
	}
}

// servicePaths returns the paths to the service: its virtual IP, and its port on both workers.
func (env deployEnv) servicePaths() []harness.HTTPPath {
	return []harness.HTTPPath{{Host: env.m, Workload: "client", URL: "http://store"}, env.portOf(env.a, 8080), env.portOf(env.b, 8080)}
}

func (env deployEnv) portOf(h *lab.Host, port uint16) harness.HTTPPath {
	return harness.HTTPPath{Host: env.m, URL: "http://" + netip.AddrPortFrom(h.Addr(), port).String()}
}

// byName returns the path to the containers' shared DNS name.
func (env deployEnv) byName() harness.HTTPPath {
	return harness.HTTPPath{Host: env.m, Workload: "client", URL: "http://web"}
}

// deploymentGuide returns the guide's code block in a language.
func (env deployEnv) deploymentGuide(language string) string {
	env.T.Helper()
	page, err := os.ReadFile("../../../docs/guide/deploying.md")
	block := regexp.MustCompile("(?s)```" + language + "\n(.*?)```").FindSubmatch(page)
	if block == nil {
		env.T.Fatalf("the guide has no %s block: %v", language, err)
	}
	return string(block[1])
}

// compose runs a script in the project's directory, after applying settings to the service web.
func (env deployEnv) compose(settings, script string) {
	env.T.Helper()
	env.Sh(env.a, "mkdir -p /run/shop")
	env.WriteFile(env.a, "/run/shop/compose.yaml", env.deploymentGuide("yaml"))
	env.WriteFile(env.a, "/run/shop/compose.override.yaml", "services: {web: {"+settings+"}}")
	env.Sh(env.a, "cd /run/shop\n"+script)
}

// followGuide replaces the service's only container with one that takes 3 s to listen.
func (env deployEnv) followGuide() {
	env.compose("hostname: v1", "docker compose up -d --wait")
	for _, path := range env.servicePaths() {
		env.awaitServedBy(path, "v1")
	}

	load := env.StartLoad(200, env.servicePaths()[0], env.portOf(env.b, 8080))
	others := env.StartLoad(20, env.byName(), env.portOf(env.a, 8080))
	env.compose("hostname: v2, environment: [START_DELAY=3]", env.deploymentGuide("sh"))
	load.AwaitOnly("v2")
	others.AwaitOnly("v2")
	load.Stop("ok")
	others.Stop("ok")
}

// awaitServedBy waits until a path leads only to the given backends.
func (env deployEnv) awaitServedBy(path harness.HTTPPath, backends ...string) {
	env.T.Helper()
	load := env.StartLoad(200, path)
	load.AwaitOnly(backends...)
	load.Stop("ok", "refused")
}

// startDownloads starts a request on each path that stays in progress until the returned function is
// called, which checks that it completes.
func startDownloads(env harness.Env, paths ...harness.HTTPPath) (finish func()) {
	env.T.Helper()
	downloads := harness.HTTPLoad{Env: env}
	for _, path := range paths {
		path.URL += "/large"
		downloads.Clients = append(downloads.Clients, env.StartHTTPClient(path, "download"))
	}
	downloads.Await("the response begins", func([]string) bool { return true })

	return func() {
		env.T.Helper()
		for _, c := range downloads.Clients {
			_ = c.Signal(unix.SIGUSR1)
		}
		for _, c := range downloads.Clients {
			if err := c.Wait(env.T.Context()); err != nil {
				env.T.Errorf("%s: %v: %q", c.URL, err, c.Lines())
			}
		}
	}
}

// runNginx starts a backend of the service whose host name is its name.
func (env deployEnv) runNginx(h *lab.Host, name string, flags ...string) {
	env.T.Helper()
	run := []string{"run", "-d", "--name", name, "--hostname", name, "--network", "name=shop,alias=web,driver-opt=service=store"}
	env.Docker(h, slices.Concat(run, flags, []string{dockerd.Nginx})...)
}

// stopPlainly stops containers that close their listener at once, while they have requests in progress
// on every path.
func (env deployEnv) stopPlainly() {
	paths := append(env.servicePaths(), env.byName())
	inBackground := func(h *lab.Host, script string) (wait func()) {
		done := make(chan error, 1)
		go func() { done <- h.Run(env.T.Context(), "sh", "-c", script) }()
		return func() {
			if err := <-done; err != nil {
				env.T.Error(err)
			}
		}
	}

	// Compose replaces a container while one on another host serves.
	env.compose("hostname: v1", "docker compose up -d --wait")
	env.awaitServedBy(env.portOf(env.a, 8080), "v1")
	env.awaitServedBy(env.portOf(env.b, 8080), "v1")
	env.awaitServedBy(paths[0], "v1")
	finish := startDownloads(env.Env, paths...)
	env.runNginx(env.b, "other", "--stop-timeout", "60", "-p", "8081:80")
	env.AwaitBackend("other", containerActive)

	racing := env.StartLoad(50, paths...)
	env.compose("hostname: v2, environment: [START_DELAY=3]", "true")
	wait := inBackground(env.a, "cd /run/shop && docker compose up -d --wait")
	env.AwaitBackend("shop-web-1", containerStopping)
	racing.AwaitOnly("other")
	racing.Stop("ok", "refused")

	load := env.StartLoad(50, paths...)
	finish()
	wait()
	load.Await("the new container responds", func(results []string) bool {
		return strings.HasSuffix(results[len(results)-1], " ok v2")
	})
	load.Stop("ok")

	// The service's last backend stops.
	env.Docker(env.a, "rm", "-f", "shop-web-1")
	for _, path := range paths {
		env.awaitServedBy(path, "other")
	}
	finish = startDownloads(env.Env, append(paths, env.portOf(env.b, 8081))...)
	wait = inBackground(env.b, "docker stop other")
	env.AwaitBackend("other", containerStopping)
	env.CheckOutput(env.m, "heddle resolve web --network shop", env.ContainerAddr(env.b, "other", "shop").String())
	finish()
	wait()
}

// changeStates takes a container through every state, and checks what the diagnostics say.
func (env deployEnv) changeStates() {
	m, a, b := env.m, env.a, env.b
	check := []string{"--health-cmd", "test -e /ready", "--health-interval", "300ms", "--health-retries", "1"}
	env.runNginx(a, "one", append(check, "--health-start-period", "1h", "--health-start-interval", "300ms",
		"--stop-signal", "USR1", "--stop-timeout", "1")...) // nginx survives that signal
	addr := env.ContainerAddr(a, "one", "shop").String()

	env.AwaitBackend("one", containerStarting)
	const why = "one on n2 is starting (container has not passed its health check yet)"
	env.AwaitPrints(m, "heddle status", why)
	env.AwaitPrints(m, "heddle doctor", why, "docker inspect")
	env.AwaitPrints(m, "heddle trace client store --port 80", why)
	env.AwaitPrints(m, "heddle trace 203.0.113.7 n3 --port 8080", why)
	for _, name := range []string{"one", "web", "tasks.store"} {
		env.AwaitPrints(m, "heddle resolve --network shop "+name, addr)
	}

	env.runNginx(b, "ignored", append(check, "--label", "heddle.lifecycle=false")...)
	env.awaitServedBy(env.byName(), "ignored")
	env.awaitServedBy(env.portOf(a, 8080), "ignored")
	env.Docker(b, "rm", "-f", "ignored")

	// The only backend stays in service through a reload, and through restarts after which Docker's
	// check has no result.
	env.Docker(a, "exec", "one", "touch", "/ready")
	env.AwaitBackend("one", containerActive) // it serves even before, as a last resort
	env.awaitServedBy(env.portOf(b, 8080), "one")
	load := env.StartLoad(20, env.portOf(b, 8080))
	pid := env.Docker(a, "inspect", "--format", "{{.State.Pid}}", "one")
	env.Docker(a, "kill", "-s", "HUP", "one")
	if err := errors.Join(a.KillDaemon(), a.StartDaemon(), env.Engines[a].Kill()); err != nil {
		env.T.Fatal(err)
	}
	env.Sh(a, "rm /proc/"+pid+"/root/ready")
	if err := env.Engines[a].Start(env.T.Context()); err != nil {
		env.T.Fatal(err)
	}
	env.AwaitPrints(a, "docker ps", "health: starting")
	env.Docker(a, "rename", "one", "first")
	env.AwaitBackend("first", containerActive) // heddle has read Docker's state again
	env.Docker(a, "exec", "first", "touch", "/ready")
	env.AwaitPrints(a, "docker ps", "(healthy)")
	load.Stop("ok")

	env.Docker(a, "kill", "-s", "USR1", "first")
	env.AwaitPrints(m, "heddle events --since 1h --until 0s --filter name=first", containerStopping)
	env.AwaitBackend("first", containerActive)
	env.Docker(a, "exec", "first", "rm", "/ready")
	env.AwaitBackend("first", containerUnhealthy)
	env.AwaitPrints(a, "heddle status", "container first fails its health check")
	env.Heddle(m, "network", "update", "shop", "--label", "heddle.lifecycle=false")
	env.AwaitBackend("first", containerActive)
	env.Heddle(m, "network", "update", "shop", "--label", "heddle.lifecycle=true")
	env.Docker(a, "pause", "first")
	env.AwaitBackend("first", containerPaused)
}

// A container of Podman has the health that Podman reports, and its last response arrives.
func TestPodmanLifecycle(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.PrepareForRuntimes(h)
	env.UsePodman(h, "netavark")
	env.Sh(h, "mkdir -p /run/podman")
	api, err := h.Start(lab.Command{Args: []string{"podman", "system", "service", "-t", "0", "unix:///run/podman/podman.sock"}})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = api.Kill() }()
	env.Sh(h, `heddle network create shop && heddle service create store --network shop --port 80 &&
		heddle podman install && podman network create -d heddle shop`)

	// Once it has seen an unhealthy container, heddle is connected to Podman.
	const run = "podman run -d --network shop:service=store --health-cmd 'test -e /ready' --health-interval disable --health-retries 1"
	env.Sh(h, run+" --name old busybox sleep 1000; ! podman healthcheck run old")
	env.AwaitBackend("old", containerUnhealthy)

	env.Sh(h, run+" --name new busybox sleep 1000")
	env.AwaitBackend("new", containerStarting)
	env.Sh(h, "podman exec new touch /ready && podman healthcheck run new")
	env.AwaitBackend("new", containerActive)
	env.Sh(h, "heddle endpoint drain --timeout 0 $(podman ps -q --filter name=new)")
	env.AwaitBackend("new", "drained")

	// This server exits as soon as it has written its only response.
	env.WriteFile(h, "/run/root/respond", `#!/bin/sh
		while read -r line && [ ${#line} -gt 1 ]; do :; done
		printf 'HTTP/1.0 200 OK\r\nContent-Length: 500000\r\n\r\n'; head -c 500000 /dev/zero`)
	env.Sh(h, "podman run -d --name once --network shop -v /run/root/respond:/respond busybox nc -l -p 80 -e /respond")
	env.AwaitPrints(h, "podman exec once netstat -ltn", ":80")
	env.Attach(h, "client", "shop")
	finish := startDownloads(env, harness.HTTPPath{Host: h, Workload: "client", URL: "http://once"})
	finish()
	env.Sh(h, "podman rm -af -t 0")
}
