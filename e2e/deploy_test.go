//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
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
	dockerEnv
	m, a, b *lab.Host
}

// Containers of a real nginx enter and leave service with Docker's lifecycle.
func TestDeployments(t *testing.T) {
	t.Parallel()
	docker := startDockerCluster(t, "--live-restore")
	env := deployEnv{docker, docker.Host(1), docker.Host(2), docker.Host(3)}
	env.createSharedNetwork("shop")
	env.importNginx(env.a, env.b)
	env.heddle(env.m, "service", "create", "store", "--network", "shop", "--port", "80", "-p", "8080:80")
	env.attach(env.m, "client", "shop")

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
			env.t = t
			step.run(env)
			for _, h := range env.Workers() {
				env.sh(h, "docker ps -aq | xargs -r docker rm -f")
			}
		})
	}
}

// servicePaths returns the paths to the service: its virtual IP, and its port on both workers.
func (env deployEnv) servicePaths() []httpPath {
	return []httpPath{{env.m, "client", "http://store"}, env.portOf(env.a, 8080), env.portOf(env.b, 8080)}
}

func (env deployEnv) portOf(h *lab.Host, port uint16) httpPath {
	return httpPath{host: env.m, url: "http://" + netip.AddrPortFrom(h.Addr(), port).String()}
}

// byName returns the path to the containers' shared DNS name.
func (env deployEnv) byName() httpPath { return httpPath{env.m, "client", "http://web"} }

// awaitBackend waits until the first host sees a backend of the service store in a state.
func (env testEnv) awaitBackend(name, want string) {
	env.t.Helper()
	env.waitFor(slowTimeout, fmt.Sprintf("the state of %s is %q", name, want), func(ctx context.Context) error {
		var all []cluster.Backend
		err := env.JSON(ctx, env.Host(1), &all, "service", "ps", "store", "--format", "json")
		hasState := func(b cluster.Backend) bool {
			return b.Workload == name && strings.TrimSuffix(b.Out+": "+b.Detail, ": ") == want
		}
		if err == nil && !slices.ContainsFunc(all, hasState) {
			err = fmt.Errorf("the backends are %+v", all)
		}
		return err
	})
}

// awaitPrints waits until a shell command prints all of words.
func (env testEnv) awaitPrints(h *lab.Host, line string, words ...string) {
	env.t.Helper()
	env.waitFor(slowTimeout, fmt.Sprintf("%s prints %q", line, words), func(context.Context) error {
		out := env.shell(h.Name(), line)
		if slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(out, word) }) {
			return errors.New(out)
		}
		return nil
	})
}

// deploymentGuide returns the guide's code block in a language.
func (env deployEnv) deploymentGuide(language string) string {
	env.t.Helper()
	page, err := os.ReadFile("../docs/guide/deploying.md")
	block := regexp.MustCompile("(?s)```" + language + "\n(.*?)```").FindSubmatch(page)
	if block == nil {
		env.t.Fatalf("the guide has no %s block: %v", language, err)
	}
	return string(block[1])
}

// compose runs a script in the project's directory, after applying settings to the service web.
func (env deployEnv) compose(settings, script string) {
	env.t.Helper()
	env.sh(env.a, "mkdir -p /run/shop")
	env.writeFile(env.a, "/run/shop/compose.yaml", env.deploymentGuide("yaml"))
	env.writeFile(env.a, "/run/shop/compose.override.yaml", "services: {web: {"+settings+"}}")
	env.sh(env.a, "cd /run/shop\n"+script)
}

// followGuide replaces the service's only container with one that takes 3 s to listen.
func (env deployEnv) followGuide() {
	env.compose("hostname: v1", "docker compose up -d --wait")
	for _, path := range env.servicePaths() {
		env.awaitServedBy(path, "v1")
	}

	load := env.startLoad(200, env.servicePaths()[0], env.portOf(env.b, 8080))
	others := env.startLoad(20, env.byName(), env.portOf(env.a, 8080))
	env.compose("hostname: v2, environment: [START_DELAY=3]", env.deploymentGuide("sh"))
	load.awaitOnly("v2")
	others.awaitOnly("v2")
	load.stop("ok")
	others.stop("ok")
}

// awaitServedBy waits until a path leads only to the given backends.
func (env deployEnv) awaitServedBy(path httpPath, backends ...string) {
	env.t.Helper()
	load := env.startLoad(200, path)
	load.awaitOnly(backends...)
	load.stop("ok", "refused")
}

// startDownloads starts a request on each path that stays in progress until the returned function is
// called, which checks that it completes.
func (env testEnv) startDownloads(paths ...httpPath) (finish func()) {
	env.t.Helper()
	downloads := httpLoad{env: env}
	for _, path := range paths {
		path.url += "/large"
		downloads.clients = append(downloads.clients, env.startHTTPClient(path, "download"))
	}
	downloads.await("the response begins", func([]string) bool { return true })

	return func() {
		env.t.Helper()
		for _, c := range downloads.clients {
			_ = c.Signal(unix.SIGUSR1)
		}
		for _, c := range downloads.clients {
			if err := c.Wait(env.t.Context()); err != nil {
				env.t.Errorf("%s: %v: %q", c.url, err, c.lines())
			}
		}
	}
}

// runNginx starts a backend of the service whose host name is its name.
func (env deployEnv) runNginx(h *lab.Host, name string, flags ...string) {
	env.t.Helper()
	run := []string{"run", "-d", "--name", name, "--hostname", name, "--network", "name=shop,alias=web,driver-opt=service=store"}
	env.docker(h, slices.Concat(run, flags, []string{dockerd.Nginx})...)
}

// stopPlainly stops containers that close their listener at once, while they have requests in progress
// on every path.
func (env deployEnv) stopPlainly() {
	paths := append(env.servicePaths(), env.byName())
	inBackground := func(h *lab.Host, script string) (wait func()) {
		done := make(chan error, 1)
		go func() { done <- h.Run(env.t.Context(), "sh", "-c", script) }()
		return func() {
			if err := <-done; err != nil {
				env.t.Error(err)
			}
		}
	}

	// Compose replaces a container while one on another host serves.
	env.compose("hostname: v1", "docker compose up -d --wait")
	env.awaitServedBy(env.portOf(env.a, 8080), "v1")
	env.awaitServedBy(env.portOf(env.b, 8080), "v1")
	env.awaitServedBy(paths[0], "v1")
	finish := env.startDownloads(paths...)
	env.runNginx(env.b, "other", "--stop-timeout", "60", "-p", "8081:80")
	env.awaitBackend("other", containerActive)

	racing := env.startLoad(50, paths...)
	env.compose("hostname: v2, environment: [START_DELAY=3]", "true")
	wait := inBackground(env.a, "cd /run/shop && docker compose up -d --wait")
	env.awaitBackend("shop-web-1", containerStopping)
	racing.awaitOnly("other")
	racing.stop("ok", "refused")

	load := env.startLoad(50, paths...)
	finish()
	wait()
	load.await("the new container responds", func(results []string) bool {
		return strings.HasSuffix(results[len(results)-1], " ok v2")
	})
	load.stop("ok")

	// The service's last backend stops.
	env.docker(env.a, "rm", "-f", "shop-web-1")
	for _, path := range paths {
		env.awaitServedBy(path, "other")
	}
	finish = env.startDownloads(append(paths, env.portOf(env.b, 8081))...)
	wait = inBackground(env.b, "docker stop other")
	env.awaitBackend("other", containerStopping)
	env.checkOutput(env.m, "heddle resolve web --network shop", env.containerAddr(env.b, "other", "shop").String())
	finish()
	wait()
}

// changeStates takes a container through every state, and checks what the diagnostics say.
func (env deployEnv) changeStates() {
	m, a, b := env.m, env.a, env.b
	check := []string{"--health-cmd", "test -e /ready", "--health-interval", "300ms", "--health-retries", "1"}
	env.runNginx(a, "one", append(check, "--health-start-period", "1h", "--health-start-interval", "300ms",
		"--stop-signal", "USR1", "--stop-timeout", "1")...) // nginx survives that signal
	addr := env.containerAddr(a, "one", "shop").String()

	env.awaitBackend("one", containerStarting)
	const why = "one on n2 is starting (container has not passed its health check yet)"
	env.awaitPrints(m, "heddle status", why)
	env.awaitPrints(m, "heddle doctor", why, "docker inspect")
	env.awaitPrints(m, "heddle trace client store --port 80", why)
	env.awaitPrints(m, "heddle trace 203.0.113.7 n3 --port 8080", why)
	for _, name := range []string{"one", "web", "tasks.store"} {
		env.awaitPrints(m, "heddle resolve --network shop "+name, addr)
	}

	env.runNginx(b, "ignored", append(check, "--label", "heddle.lifecycle=false")...)
	env.awaitServedBy(env.byName(), "ignored")
	env.awaitServedBy(env.portOf(a, 8080), "ignored")
	env.docker(b, "rm", "-f", "ignored")

	// The only backend stays in service through a reload, and through restarts after which Docker's
	// check has no result.
	env.docker(a, "exec", "one", "touch", "/ready")
	env.awaitServedBy(env.portOf(b, 8080), "one")
	load := env.startLoad(20, env.portOf(b, 8080))
	pid := env.docker(a, "inspect", "--format", "{{.State.Pid}}", "one")
	env.docker(a, "kill", "-s", "HUP", "one")
	if err := errors.Join(a.KillDaemon(), a.StartDaemon(), env.engines[a].Kill()); err != nil {
		env.t.Fatal(err)
	}
	env.sh(a, "rm /proc/"+pid+"/root/ready")
	if err := env.engines[a].Start(env.t.Context()); err != nil {
		env.t.Fatal(err)
	}
	env.awaitPrints(a, "docker ps", "health: starting")
	env.docker(a, "rename", "one", "first")
	env.awaitBackend("first", containerActive) // heddle has read Docker's state again
	env.docker(a, "exec", "first", "touch", "/ready")
	env.awaitPrints(a, "docker ps", "(healthy)")
	load.stop("ok")

	env.docker(a, "kill", "-s", "USR1", "first")
	env.awaitPrints(m, "heddle events --since 1h --until 0s --filter name=first", containerStopping)
	env.awaitBackend("first", containerActive)
	env.docker(a, "exec", "first", "rm", "/ready")
	env.awaitBackend("first", containerUnhealthy)
	env.awaitPrints(a, "heddle status", "container first fails its health check")
	env.heddle(m, "network", "update", "shop", "--label", "heddle.lifecycle=false")
	env.awaitBackend("first", containerActive)
	env.heddle(m, "network", "update", "shop", "--label", "heddle.lifecycle=true")
	env.docker(a, "pause", "first")
	env.awaitBackend("first", containerPaused)
}

// A container of Podman has the health that Podman reports, and its last response arrives.
func TestPodmanLifecycle(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.prepareForRuntimes(h)
	env.usePodman(h, "netavark")
	env.sh(h, "mkdir -p /run/podman")
	api, err := h.Start(lab.Command{Args: []string{"podman", "system", "service", "-t", "0", "unix:///run/podman/podman.sock"}})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = api.Kill() }()
	env.sh(h, `heddle network create shop && heddle service create store --network shop --port 80 &&
		heddle podman install && podman network create -d heddle shop`)

	// Once it has seen an unhealthy container, heddle is connected to Podman.
	const run = "podman run -d --network shop:service=store --health-cmd 'test -e /ready' --health-interval disable --health-retries 1"
	env.sh(h, run+" --name old busybox sleep 1000; ! podman healthcheck run old")
	env.awaitBackend("old", containerUnhealthy)

	env.sh(h, run+" --name new busybox sleep 1000")
	env.awaitBackend("new", containerStarting)
	env.sh(h, "podman exec new touch /ready && podman healthcheck run new")
	env.awaitBackend("new", containerActive)
	env.sh(h, "heddle endpoint drain --timeout 0 $(podman ps -q --filter name=new)")
	env.awaitBackend("new", "drained")

	// This server exits as soon as it has written its only response.
	env.writeFile(h, "/run/root/respond", `#!/bin/sh
		while read -r line && [ ${#line} -gt 1 ]; do :; done
		printf 'HTTP/1.0 200 OK\r\nContent-Length: 500000\r\n\r\n'; head -c 500000 /dev/zero`)
	env.sh(h, "podman run -d --name once --network shop -v /run/root/respond:/respond busybox nc -l -p 80 -e /respond")
	env.awaitPrints(h, "podman exec once netstat -ltn", ":80")
	env.attach(h, "client", "shop")
	finish := env.startDownloads(httpPath{h, "client", "http://once"})
	finish()
	env.sh(h, "podman rm -af -t 0")
}
