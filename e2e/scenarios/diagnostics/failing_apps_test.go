//go:build linux

package diagnostics

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// app is a workload that serves, or sends requests, or both. Each application has its own network.
type app struct {
	on            *lab.Host
	network, role string
}

func (a app) name() string { return a.network + "-" + a.role }

// container returns the name that Compose gives it.
func (a app) container() string { return a.name() + "-1" }

// callsDir has a file for each client, with the results of its requests.
const callsDir = "/run/calls/"

// tally counts a client's requests to one destination. A streak has those since the last different result.
type tally struct{ worked, failed, workedStreak, failedStreak int }

// tallies returns a client's results by destination.
func (a app) tallies() map[string]tally {
	text, _ := os.ReadFile(a.on.Path(callsDir + a.name())) // it may not have started yet
	all := map[string]tally{}
	for line := range strings.Lines(string(text)) {
		to, result, _ := strings.Cut(line, " ")
		t := all[to]
		if result == "ok\n" {
			t.worked, t.workedStreak, t.failedStreak = t.worked+1, t.workedStreak+1, 0
		} else {
			t.failed, t.failedStreak, t.workedStreak = t.failed+1, t.failedStreak+1, 0
		}
		all[to] = t
	}
	return all
}

func (s site) awaitRequests(client app, to, what string, holds func(tally) bool) {
	s.T.Helper()
	s.await(fmt.Sprintf("the requests from %s to %s %s", client.name(), to, what), func() error {
		if got := client.tallies()[to]; !holds(got) {
			return fmt.Errorf("got %+v", got)
		}
		return nil
	})
}

func (s site) awaitWorking(client app, to string) {
	s.T.Helper()
	s.awaitRequests(client, to, "work", func(t tally) bool { return t.workedStreak >= 2 })
}

// checkFailing proves that a fault has had its effect.
func (s site) checkFailing(client app, to string) {
	s.T.Helper()
	if got := client.tallies()[to]; got.failedStreak < 10 {
		s.T.Errorf("the requests from %s to %s do not keep failing: %+v", client.name(), to, got)
	}
}

// awaitMore waits until a client has sent further requests, which it does once a second.
func (s site) awaitMore(client app, to string, n int) {
	s.T.Helper()
	sent := func(t tally) int { return t.worked + t.failed }
	have := sent(client.tallies()[to])
	for want := have + n; have < want; have = sent(client.tallies()[to]) {
		s.awaitRequests(client, to, "go on", func(t tally) bool { return sent(t) > have })
	}
}

// awaitLearned waits until a node remembers each name that has worked for one of its clients.
func (s site) awaitLearned(h *lab.Host) {
	s.T.Helper()
	files, err := os.ReadDir(h.Path(callsDir))
	s.Must(err)
	s.await(h.Name()+" knows what works", func() error {
		known := map[[2]string]bool{}
		for _, f := range files {
			network, role, _ := strings.Cut(f.Name(), "-")
			for to, t := range (app{h, network, role}).tallies() {
				if name, _, _ := strings.Cut(to, ":"); t.worked > 0 {
					known[[2]string{f.Name(), name}] = true
				}
			}
		}

		query := fmt.Sprintf(`heddle_known_destinations{instance=%q} >= %d`, metricsAddr(h), max(1, len(known)))
		if len(s.series(query)) == 0 {
			return fmt.Errorf("it has %v of %v", s.Metrics(h)["heddle_known_destinations"], slices.Collect(maps.Keys(known)))
		}
		return nil
	})
}

// apps runs the programs of workloads. They outlive the subtests that start them.
type apps struct {
	mu        sync.Mutex
	processes map[app][]*lab.Process
}

func newApps(env harness.Env) *apps {
	all := &apps{processes: map[app][]*lab.Process{}}
	for _, h := range env.Hosts() {
		env.Sh(h, "mkdir "+callsDir)
	}
	env.T.Cleanup(func() {
		for a := range all.processes {
			all.kill(a)
		}
	})
	return all
}

func (all *apps) start(s site, a app, command ...string) {
	s.T.Helper()
	p, err := a.on.Start(lab.Command{Args: harness.InNetns(a.name(), command)})
	s.Must(err)

	all.mu.Lock()
	defer all.mu.Unlock()
	all.processes[a] = append(all.processes[a], p)
}

func (all *apps) running(a app) []*lab.Process {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.processes[a]
}

func (all *apps) kill(a app) {
	for _, p := range all.running(a) {
		_ = p.Kill() // it may have been killed before
		<-p.Done()
	}
}

// attach creates a workload that has its role as a name and as a tag, and runs a program in it.
func (all *apps) attach(s site, a app, command []string, flags ...string) {
	s.T.Helper()
	s.Heddle(a.on, append([]string{"attach", a.name(), "--network", a.network, "--alias", a.role, "--tag", a.role}, flags...)...)
	all.start(s, a, command...)
}

func (all *apps) detach(s site, a app) {
	s.T.Helper()
	all.kill(a)
	s.Heddle(a.on, "detach", a.name())
}

// serves returns the program of a database.
func serves(flags ...string) []string {
	return probe.Args("serve", append([]string{"-port", "5432"}, flags...)...)
}

// calls returns the program of a client.
func (a app) calls(args ...string) []string {
	return probe.Args("call", append([]string{"-log", callsDir + a.name()}, args...)...)
}

// shop is a site like the tutorial's: a proxy calls the service web, which calls a db that has no service.
type shop struct {
	proxy, web, db app
	// These replace the defaults of shopFile.
	proxyCalls, webCalls, dbTag string
	dbRestart                   string
}

func newShop(name string, front, back *lab.Host) shop {
	return shop{proxy: app{front, name, "proxy"}, web: app{front, name, "web"}, db: app{back, name, "db"}}
}

const shopPolicy = `
[[allow]]
from = "tag:proxy"
to = "tag:web"
ports = "80/tcp"

[[allow]]
from = "tag:web"
to = "tag:db"
ports = "5432/tcp"

[[allow]]
from = "tag:web"
to = "dns:pay.example.test"
ports = "443/tcp"
`

// shopFile's db keeps running without its server, and exits at once while /run/faults has its name.
const shopFile = `
x-app: &app
  image: ` + dockerd.Busybox + `
  pull_policy: never
  stop_signal: SIGKILL
  volumes: ["{PROBE}:/app:ro", "` + callsDir + `:/calls", "/run/faults:/faults"]
  labels: {version: "${VERSION:-1}"}
services:
  proxy:
    <<: *app
    command: /app probe call -log /calls/{NAME}-proxy {PROXY_CALLS}
    networks: {default: {driver_opts: {heddle.tags: proxy}}}
  web:
    <<: *app
    restart: unless-stopped
    command: sh -c "httpd; exec /app probe call -log /calls/{NAME}-web {WEB_CALLS}"
    networks: {default: {driver_opts: {heddle.tags: web, heddle.service: web}}}
    deploy: {update_config: {order: start-first, monitor: 1s}}
  db:
    <<: *app
    restart: "{DB_RESTART}"
    command: sh -c "test ! -e /faults/{NAME} || exit 1; /app probe serve -port 5432 & exec sleep 3000"
    networks: {default: {driver_opts: {heddle.tags: {DB_TAG}}}}
    deploy: {update_config: {order: stop-first, monitor: 1s}}
networks:
  default: {external: true, name: {NAME}}
`

// define creates the shop's network, service and policy.
func (p shop) define(s site) {
	name := p.web.network
	s.Heddle(s.manager, "network", "create", name)
	s.Heddle(s.manager, "service", "create", "web", "--network", name, "--port", "80")
	s.Enforce(s.manager, name, shopPolicy)
}

// up starts or updates some of the shop's containers, which are on one host.
func (p shop) up(s site, some ...app) {
	s.T.Helper()
	h, name := some[0].on, some[0].network
	s.Must(os.MkdirAll(h.Path("/run/faults"), 0o755))
	s.WriteFile(h, "/run/"+name+".yml", strings.NewReplacer(
		"{NAME}", name, "{PROBE}", probe.Args("")[0],
		"{PROXY_CALLS}", cmp.Or(p.proxyCalls, "web:80"), "{WEB_CALLS}", cmp.Or(p.webCalls, "db:5432"),
		"{DB_TAG}", cmp.Or(p.dbTag, "db"), "{DB_RESTART}", cmp.Or(p.dbRestart, "no"),
	).Replace(shopFile))
	s.await("Docker has the network "+name, func() error { return s.Engines[h].Get(s.T.Context(), "/networks/"+name, new(struct{})) })

	args := []string{"up", "-d"}
	for _, a := range some {
		args = append(args, a.role)
	}
	s.Compose(h, name, args...)
}

// effect returns the regular expression for the entry of a client's failing connections.
func effect(client app, to, reason string) string {
	return fmt.Sprintf(`^connections from [^:]*%s[^:]* to %s(:\d+)? in network %s keep failing: .*%s`, client.role, to, client.network, reason)
}

// outage returns the incident in which a client's requests to HOST:PORT fail. Its repair also checks that
// they did, and that they work again.
func outage(name string, client app, to, reason string, inject func(site), repair func(site, []string)) incident {
	host, _, _ := strings.Cut(to, ":")
	return incident{
		name: name, on: []*lab.Host{client.on}, severity: "outage", code: "connections-failing", says: effect(client, host, reason),
		inject: inject,
		repair: func(s site, quoted []string) {
			s.checkFailing(client, to)
			repair(s, quoted)
			s.awaitWorking(client, to)
		},
	}
}

func (i incident) as(severity string) incident {
	i.severity = severity
	return i
}

// concurrently runs each function as a subtest, and waits for all.
func (s site) concurrently(steps map[string]func(site)) {
	var all sync.WaitGroup
	for name, step := range steps {
		all.Go(func() { s.T.Run(name, func(t *testing.T) { step(s.inSubtest(t)) }) })
	}
	all.Wait()
}

// startSite starts a manager and workers, and Prometheus on a host that stands for the internet. That host
// forwards nothing, and serves port 443 at 203.0.113.0/27.
func startSite(t *testing.T, workers int) (site, *apps) {
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: workers, Spare: 1})
	s := site{DockerEnv: harness.DockerEnv{Env: env}, manager: env.Host(1), outside: env.Spare()[0]}
	s.Sh(s.outside, "sysctl -qw net.ipv4.ip_forward=0 && for a in $(seq 31); do echo addr add 203.0.113.$a dev lo; done | ip -batch -")
	s.StartServer(s.outside, probe.Args("serve", "-port", "443"))
	s.Must(s.SetName("pay.example.test", outsideAddr(1)))
	for _, h := range s.nodes() {
		s.routeOutside(h)
	}
	return s, newApps(env)
}

func outsideAddr(n int) netip.Addr { return netip.AddrFrom4([4]byte{203, 0, 113, byte(n)}) }

func (s site) routeOutside(h *lab.Host) {
	s.Sh(h, "ip route replace default via "+s.outside.Addr().String())
}
