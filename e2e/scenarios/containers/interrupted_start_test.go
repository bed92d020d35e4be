//go:build linux

package containers

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// intercept serves a host's socket at from with handle, whose next forwards a request to the one at to.
func intercept(env harness.Env, h *lab.Host, from, to string, handle func(w http.ResponseWriter, r *http.Request, next http.Handler)) {
	dial := func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", h.Path(to)) }
	proxy := &httputil.ReverseProxy{
		Transport:    &http.Transport{DialContext: dial, DisableKeepAlives: true},
		Rewrite:      func(r *httputil.ProxyRequest) { r.Out.URL.Scheme, r.Out.URL.Host, r.Out.Host = "http", "socket", "" },
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) },
		ErrorLog:     log.New(io.Discard, "", 0),
	}
	env.Sh(h, "rm -f "+from)
	l, err := net.Listen("unix", h.Path(from))
	env.Must(err)

	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { handle(w, r, proxy) })}
	go func() { _ = server.Serve(l) }()
	env.T.Cleanup(func() { _ = server.Close() })
}

// interruption restarts the daemon at the next call of one of the driver's methods.
type interruption struct {
	method    string
	kill      bool // after the call has taken effect, instead of gracefully before it
	staysDown bool // after the kill
	killFirst bool // before the call, which then reaches the next daemon
	done      chan error
}

// interruptedHost is a Docker host with the networks app and back, whose driver calls can be interrupted.
type interruptedHost struct {
	harness.DockerEnv
	h    *lab.Host
	next *atomic.Pointer[interruption]
}

const ownSockets = "--config=/run/sockets.toml"

// configure restarts the daemon with ownSockets, until the test ends.
func configure(env harness.Env, h *lab.Host, setting string) {
	env.WriteFile(h, "/run/sockets.toml", setting)
	env.RestartWithFlags(h, ownSockets)
	env.T.Cleanup(func() { env.RestartWithFlags(h) })
}

func startInterruptedHost(t *testing.T) interruptedHost {
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1})
	env := interruptedHost{h: hosts.Host(1), next: new(atomic.Pointer[interruption])}
	configure(hosts, env.h, `docker-plugin = "/run/driver.sock"`)
	intercept(hosts, env.h, "/run/docker/plugins/heddle.sock", "/run/driver.sock", env.handle)

	env.DockerEnv = hosts.StartEngines(hosts.Hosts())
	env.Sh(env.h, "heddle network create app --subnet 10.70.0.0/24 && heddle network create back")
	env.AwaitDockerNetworks(env.h, "app", "back")
	return env
}

func (env interruptedHost) handle(w http.ResponseWriter, r *http.Request, daemon http.Handler) {
	i := env.next.Load()
	switch {
	case i == nil || !strings.HasSuffix(r.URL.Path, "."+i.method) || !env.next.CompareAndSwap(i, nil):
		daemon.ServeHTTP(w, r)
	case i.kill:
		daemon.ServeHTTP(httptest.NewRecorder(), r)
		err := env.h.KillDaemon()
		if !i.staysDown {
			err = errors.Join(err, env.h.StartDaemon(ownSockets))
		}
		i.done <- err
		panic(http.ErrAbortHandler)
	case i.killFirst:
		i.done <- errors.Join(env.h.KillDaemon(), env.h.StartDaemon(ownSockets))
		daemon.ServeHTTP(w, r)
	default:
		i.done <- errors.Join(env.h.StopDaemon(), env.h.StartDaemon(ownSockets))
		daemon.ServeHTTP(w, r)
	}
}

// interrupt runs a command, which may fail, and waits for the interruption that it leads to.
func (env interruptedHost) interrupt(i interruption, command string) {
	env.T.Helper()
	i.done = make(chan error, 1)
	env.next.Store(&i)
	env.T.Logf("%s, kill %t: %s", i.method, i.kill || i.killFirst, env.Stdout(env.h, command+" 2>&1 || true"))
	env.WaitFor(harness.SlowTimeout, "Docker calls "+i.method, func(context.Context) error {
		if len(i.done) == 0 {
			return errors.New("it has not")
		}
		return nil
	})
	if len(i.done) == 0 {
		env.T.FailNow()
	}
	env.Must(<-i.done)
}

const (
	allEndpoints = "heddle endpoint ls --local --format '{{.Name}} {{.Network}} {{.State}} {{.Tags}} {{.Aliases}}' | sort"
	networksOf   = `docker inspect -f '{{.State.Status}}{{range $name, $_ := .NetworkSettings.Networks}} {{$name}}{{end}};' `
)

// The daemon restarts at each call that a container's restart causes, and the container returns as it was.
//
//heddle:tier ci engines
func TestInterruptedDriverCalls(t *testing.T) {
	harness.Parallel(t)
	env := startInterruptedHost(t)
	h := env.h
	env.Docker(h, "run", "-d", "--name", "web", "--restart", "always", "--stop-signal", "KILL", "-p", "8080:80",
		"--network", "name=app,ip=10.70.0.200,mac-address=02:00:00:00:00:70,alias=www,driver-opt=heddle.tags=web",
		"--network", "name=back,alias=inner,driver-opt=heddle.tags=client", dockerd.Busybox, "httpd", "-f", "-h", "/etc")
	env.AwaitPrints(h, allEndpoints, "www", "inner")
	env.Sh(h, allEndpoints+" >/run/endpoints")

	for _, method := range []string{
		"RevokeExternalConnectivity", "Leave", "DeleteEndpoint", "ReleaseAddress",
		"RequestAddress", "CreateEndpoint", "Join", "ProgramExternalConnectivity",
	} {
		for _, kill := range []bool{false, true} {
			// A user's start resets the restart policy's delay.
			pid := env.Stdout(h, "docker restart web >/dev/null && docker inspect -f '{{.State.Pid}}' web")
			env.interrupt(interruption{method: method, kill: kill}, "kill -9 "+pid)
			env.AwaitShell(h, fmt.Sprintf("%s | diff - /run/endpoints >&2; curl -sf -m 1 --noproxy '*' http://%s:8080/hostname", allEndpoints, h.Addr()))
			env.CheckOutput(h, "docker exec web ip addr", "10.70.0.200/24", "02:00:00:00:00:70")
		}
	}

	// The endpoint has been created, but is not on disk yet. This start needs no second attempt.
	env.interrupt(interruption{method: "Join", killFirst: true}, "docker restart web && touch /run/restarted")
	env.Sh(h, "test -e /run/restarted")
	env.AwaitShell(h, allEndpoints+" | diff - /run/endpoints >&2")
	env.AwaitShell(h, "! heddle status | grep -e start-failed -e engine-sync >&2")
}

// Docker gives up on the daemon, which returns to an endpoint that holds the container's address and port.
//
//heddle:tier release
func TestDaemonStaysDownDuringStart(t *testing.T) {
	harness.Parallel(t)
	env := startInterruptedHost(t)
	h := env.h
	env.RunContainer(h, "web", "name=app,ip=10.70.0.200,driver-opt=heddle.tags=web", "--restart", "always", "-p", "8080:80")
	env.AwaitPrints(h, allEndpoints, "web app ready [web]")

	env.interrupt(interruption{method: "ProgramExternalConnectivity", kill: true, staysDown: true}, "docker restart web")
	env.Must(h.StartDaemon(ownSockets))
	env.AwaitShell(h, "docker exec web httpd -h /etc")
	env.AwaitPrints(h, allEndpoints, "web app ready [web]")
	env.Sh(h, fmt.Sprintf("curl -sf -m 5 --noproxy '*' http://%s:8080/hostname", h.Addr()))
}

// A worker needs a manager for its first address in a network.
//
//heddle:tier release
func TestStartIsRepeatedUntilManagerReturns(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	env, manager, h := hosts.StartEngines(hosts.Workers()), hosts.Host(1), hosts.Host(2)
	env.CreateSharedNetwork("app")
	env.StopDaemons(manager)

	env.Sh(h, "! docker run -d --name web --network app --restart always --label com.docker.compose.service=web busybox sleep 1000")
	env.AwaitShell(h, "heddle status | grep 'start-failed'")
	env.Sh(h, "! docker run -d --name off --network app --restart always busybox sleep 1000 && docker update --restart no off")
	env.StartDaemons(manager)
	env.AwaitShell(h, "docker exec web true; ! heddle status | grep start-failed")
	env.Sh(h, "! docker exec off true")
}

// heddle repairs only what its own absence has broken.
//
//heddle:tier ci engines
func TestInterruptedStartRespectsUser(t *testing.T) {
	harness.Parallel(t)
	env := startInterruptedHost(t)
	h := env.h
	env.RunContainer(h, "stopped", "app", "--restart", "always")
	env.RunContainer(h, "job", "app")
	env.RunContainer(h, "web", "app", "--network", "back", "--restart", "always", "-p", "8080:80")
	env.RunContainer(h, "rival", "app", "--restart", "always", "-p", "8081:80")
	env.Sh(h, "docker stop stopped job rival")
	env.RunContainer(h, "holder", "app", "-p", "8081:80")
	env.CheckOutput(h, "docker start rival", "8081")
	env.AwaitPrints(h, "heddle status", "start-failed", "container rival")
	env.Docker(h, "rm", "-f", "holder")

	env.interrupt(interruption{method: "Join", kill: true}, "docker start job")
	env.AwaitPrints(h, networksOf+"job", "exited app;")
	env.AwaitShell(h, "! heddle status | grep 'container job' >&2")
	env.Docker(h, "network", "disconnect", "app", "job")

	env.interrupt(interruption{method: "Join", kill: true}, "docker stop web && docker network disconnect back web && docker start web")
	env.AwaitPrints(h, networksOf+"web", "running app;")
	env.CheckOutput(h, networksOf+"job", "exited;")
	if running := env.Docker(h, "ps", "--format", "{{.Names}}"); running != "web" {
		t.Errorf("the running containers are %q, want only web", running)
	}
}

// Docker's API is closed while it starts the containers, one of which has an update.
func TestBootWithUpdatedContainer(t *testing.T) { bootWithUpdatedContainer(t, 10) }

//heddle:tier release
func TestBootWithManyContainers(t *testing.T) { bootWithUpdatedContainer(t, 40) }

func bootWithUpdatedContainer(t *testing.T, count int) {
	harness.Parallel(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1})
	env, h := hosts.StartEngines(hosts.Hosts()), hosts.Host(1)
	var listings atomic.Int32
	var isSilent atomic.Bool
	intercept(hosts, h, "/run/api.sock", "/run/docker.sock", func(w http.ResponseWriter, r *http.Request, docker http.Handler) {
		if isSilent.Load() {
			<-r.Context().Done()
		} else if strings.HasSuffix(r.URL.Path, "/containers/json") && !r.URL.Query().Has("filters") {
			listings.Add(1)
		}
		docker.ServeHTTP(w, r)
	})
	configure(hosts, h, `docker-socket = "/run/api.sock"`)
	env.Sh(h, "heddle network create app && heddle network create back")
	env.AwaitDockerNetworks(h, "app", "back")

	allNamed := fmt.Sprintf(`test "$(%s | grep -c '^c.* ready')" = %d`, allEndpoints, 2*count)
	env.Sh(h, fmt.Sprint("seq ", count, " | xargs -P 2 -I N docker run -d --name cN --restart always --stop-signal KILL --network app --network back busybox sleep 3000"))
	env.AwaitShell(h, allNamed)
	env.Heddle(h, "endpoint", "update", "c7", "--network", "app", "--tag-add", "quarantine")
	if n := listings.Load(); n > 3 { // one at the start, and one every few minutes
		t.Errorf("heddle has listed all containers %d times", n)
	}

	env.Must(errors.Join(env.Engines[h].Stop(), env.Engines[h].Start(t.Context())))
	if log := h.DaemonLog(); strings.Contains(log, "Docker request failed") {
		t.Fatal("heddle has refused a start")
	}
	env.AwaitShell(h, allNamed)
	if tagged := env.Stdout(h, allEndpoints+" | grep quarantine | cut -d ' ' -f 1,2"); tagged != "c7 app" {
		t.Errorf("the tag is on %q, want c7 in app", tagged)
	}

	isSilent.Store(true)
	env.Sh(h, `docker restart c7 c8 && test "$(`+allEndpoints+` | grep -c quarantine)" = 1`)
}

// These are the upgrade steps of a daemon that runs in Docker.
//
//heddle:tier release
func TestPluginIsTurnedOff(t *testing.T) {
	harness.Parallel(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1})
	env, h := hosts.StartEngines(hosts.Hosts()), hosts.Host(1)
	env.CreateSharedNetwork("app")
	env.RunContainer(h, "web", "app")

	env.Sh(h, "docker network disconnect app web && heddle docker uninstall")
	configure(hosts, h, `docker-plugin = ""`)
	env.Sh(h, "heddle attach --container web --network app && heddle run --network app -- ping -c 1 web && ! docker network inspect app")
}
