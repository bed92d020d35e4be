//go:build linux

package diagnostics

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// failingSite has a network for each incident, and a host for each fault of a host, so that all can happen at once.
// The clients run on site.docker and site.plain.
type failingSite struct {
	site
	*apps
	data, stopping, dying, drained *lab.Host
}

// Connections that used to work keep failing, for many reasons at once. Each reason makes one entry that
// explains it, and an alert. The ordinary work beside them raises no outage.
func TestFailingConnections(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	var f failingSite
	f.site, f.apps = startSite(t, 6)
	f.docker, f.plain, f.data, f.stopping, f.dying, f.drained = f.Host(2), f.Host(3), f.Host(4), f.Host(5), f.Host(6), f.Host(7)
	f.slack = time.Minute
	defer scrapeEvery("8s", f.Env, f.outside, f.nodes()...)()
	f.DockerEnv = f.StartEngines([]*lab.Host{f.docker, f.data, f.stopping, f.dying, f.drained})
	f.awaitPrometheus()

	wave := prepare(f,
		failingSite.deadHost, failingSite.deadBackend, failingSite.stoppedDocker, failingSite.restartLoop,
		failingSite.composeDown, failingSite.lostTag, failingSite.deadProcess, failingSite.wrongPort, failingSite.starvedLimit,
		failingSite.newAPI, failingSite.lostMemory, failingSite.lostRoute, failingSite.hungServer, failingSite.hungPool,
		failingSite.stoppedSpare, failingSite.deadVendor)
	wave = append(wave, f.optionalDestination()...)
	ordinary := prepare(f,
		failingSite.rolloutAndReboot, failingSite.oneOff, failingSite.happyEyeballs, failingSite.sharedAlias, failingSite.scan,
		failingSite.crawler, failingSite.optionalDependency, failingSite.searchDomains, failingSite.throttledBackup,
		failingSite.slowStart, failingSite.probes)
	for _, h := range []*lab.Host{f.docker, f.plain, f.manager} {
		f.awaitLearned(h)
	}

	f.dashboard = openServiceMap(f.Env, f.manager)
	history := f.recordHistory()
	steps := map[string]func(site){"incident": func(s site) { s.overlap(wave...) }}
	for _, o := range ordinary {
		steps[o.name], f.besides = o.do, append(f.besides, o.about)
	}
	if f.concurrently(steps); !t.Failed() {
		f.awaitSilence(wave...)
		if report, err := f.Do(t.Context(), f.manager, "doctor", "--cluster", "--strict"); err != nil {
			t.Fatalf("%v\n%s", err, report)
		}
	}
	f.checkHistory(history(), ordinary)
}

// prepare starts the applications of some cases, a few at a time.
func prepare[Case any](f failingSite, starts ...func(failingSite) Case) []Case {
	all := make([]Case, len(starts))
	var g errgroup.Group
	g.SetLimit(4)
	for i, start := range starts {
		g.Go(func() error {
			f.T.Run("start", func(t *testing.T) {
				f := f
				f.site = f.inSubtest(t)
				all[i] = start(f)
			})
			return nil
		})
	}
	if _ = g.Wait(); f.T.Failed() {
		f.T.FailNow()
	}
	return all
}

// open starts a shop without its proxy, which most incidents do not involve.
func (f failingSite) open(p shop) shop {
	p.define(f.site)
	p.up(f.site, p.db)
	p.up(f.site, p.web)
	return p
}

func (f failingSite) composeDown() incident {
	p := f.open(newShop("down", f.docker, f.data))
	p.up(f.site, p.proxy) // its requests keep working
	return outage("compose down", p.web, "db:5432", "no holder.* "+f.data.Name(),
		func(s site) { s.Compose(f.data, "down", "down") },
		func(s site, _ []string) {
			s.awaitVanished(p.db)
			p.up(s, p.db)
		})
}

// awaitVanished waits until the map shows a workload that has gone, and not an outside host in its place.
func (s site) awaitVanished(a app) {
	network := s.Heddle(s.manager, "network", "inspect", a.network, "--format", "{{.ID}}")
	s.await("the map keeps "+a.name(), func() error {
		s.dashboard.mu.Lock()
		defer s.dashboard.mu.Unlock()
		groups := slices.Sorted(maps.Keys(s.dashboard.lists["groups"]))
		if !slices.Contains(groups, "gone:"+network+"/"+a.role) || slices.Contains(groups, "dns:"+a.role) {
			return fmt.Errorf("it has the groups %q", groups)
		}
		return nil
	})
}

func (f failingSite) lostTag() incident {
	p := f.open(newShop("tag", f.docker, f.data))
	untagged := p
	untagged.dbTag = "database"
	return outage("a lost tag", p.web, "db:5432", "rule 2 would allow them if tag-db-1 .* had the tag db",
		func(s site) { untagged.up(s, p.db) },
		runsRemedy(f.data))
}

// deadProcess also has the client scan ports and crawl, which must not push its real problem out of any table.
func (f failingSite) deadProcess() incident {
	p := newShop("dead", f.docker, f.data)
	p.define(f.site)
	f.Enforce(f.manager, "dead", shopPolicy+"[[allow]]\nfrom = 'tag:web'\nto = ['tag:files', '203.0.113.0/24']\n")
	f.attach(f.site, app{f.data, "dead", "files"}, serves())
	p.up(f.site, p.db)
	p.up(f.site, p.web)

	scanned := ports("files", 1, 40)
	for n := 20; n < 60; n++ {
		scanned = append(scanned, outsideAddr(n).String()+":443")
	}
	return outage("a dead process beside a scan", p.web, "db:5432", "nothing listens on port 5432/tcp",
		func(s site) {
			s.Docker(f.docker, append([]string{"exec", "-d", p.web.container(), "/app", "probe", "call", "-every", "5s"}, scanned...)...)
			s.Docker(f.data, "exec", p.db.container(), "killall", "app")
		},
		func(s site, _ []string) { s.Docker(f.data, "restart", p.db.container()) })
}

func ports(name string, first, last int) (all []string) {
	for port := first; port <= last; port++ {
		all = append(all, fmt.Sprint(name, ":", port))
	}
	return all
}

// wrongPort recreates the client, so the new container has never reached the service.
func (f failingSite) wrongPort() incident {
	p := f.open(newShop("port", f.docker, f.data))
	p.up(f.site, p.proxy)
	wrong := p
	wrong.proxyCalls = "web:8080"
	return incident{
		name: "a wrong port", on: []*lab.Host{f.docker}, severity: "outage", code: "connections-failing",
		says:   effect(p.proxy, "web:8080", "service web has port 80"),
		inject: func(s site) { wrong.up(s, p.proxy) },
		repair: func(s site, _ []string) {
			s.checkFailing(p.proxy, "web:8080")
			p.up(s, p.proxy)
			s.awaitMore(p.proxy, "web:80", 2)
		},
	}
}

func (f failingSite) starvedLimit() incident {
	p := f.open(newShop("limit", f.docker, f.data))
	limit := func(s site, rate string) {
		s.Heddle(f.data, "endpoint", "update", p.db.container(), "--rate-out", rate)
	}
	return outage("kbit for mbit", p.web, "db:5432", "50kbit",
		func(s site) { limit(s, "50kbit") },
		func(s site, _ []string) { limit(s, "50mbit") })
}

func (f failingSite) newAPI() incident {
	p := f.open(newShop("api", f.docker, f.data))
	f.Must(f.SetName("mail.example.test", outsideAddr(2)))
	next := p
	next.webCalls = "db:5432 mail.example.test:443"
	return outage("a new API", p.web, "mail.example.test:443", `policy.*"tag:web".*"dns:mail.example.test"`,
		func(s site) { next.up(s, p.web) },
		func(s site, quoted []string) {
			rule := slices.DeleteFunc(quoted, func(q string) bool { return strings.HasPrefix(q, "heddle ") })
			s.Enforce(s.manager, "api", shopPolicy+strings.Join(rule, "\n"))
		}).as("warning")
}

// pair starts a client on a host, and a db on the data host, in a new network without a policy.
func (f failingSite) pair(network string, on *lab.Host, args ...string) (web, db app) {
	web, db = app{on, network, "web"}, app{f.data, network, "db"}
	f.Heddle(f.manager, "network", "create", network)
	f.attach(f.site, db, serves())
	f.attach(f.site, web, web.calls(append(args, "db:5432")...))
	return web, db
}

// lostMemory leaves the client's node nothing but its disk to tell that db has worked.
func (f failingSite) lostMemory() incident {
	web, db := f.pair("memory", f.plain)
	return outage("a restarted daemon and a new client", web, "db:5432", "no holder.* "+f.data.Name(),
		func(s site) {
			f.detach(s, web)
			f.detach(s, db)
			s.restartDaemon(f.plain)
			f.attach(s, web, web.calls("db:5432"))
		},
		func(s site, _ []string) { f.attach(s, db, serves()) })
}

func (f failingSite) lostRoute() incident {
	web := app{f.plain, "route", "web"}
	f.Heddle(f.manager, "network", "create", "route")
	f.attach(f.site, web, web.calls("pay.example.test:443"))
	return outage("no default route", web, "pay.example.test:443", f.plain.Name()+" has no default route",
		func(s site) { s.Sh(f.plain, "ip route del default") },
		func(s site, _ []string) { s.routeOutside(f.plain) })
}

func (f failingSite) hungServer() incident { return f.hang("hung") }

func (f failingSite) hungPool() incident { return f.hang("pooled", "-keep") }

// hang stops a server's process. Its kernel still accepts connections, and acknowledges their requests.
func (f failingSite) hang(network string, flags ...string) incident {
	web, db := f.pair(network, f.docker, append(flags, "db:5432", "db:5432", "db:5432")...)
	var atStop tally
	return incident{
		name: "a hung server, " + network, on: []*lab.Host{f.data}, severity: "outage", code: "connections-failing",
		says: effect(web, `\S*db`, "hangs"),
		inject: func(s site) {
			s.Must(f.running(db)[0].Signal(unix.SIGSTOP))
			atStop = web.tallies()["db:5432"]
		},
		repair: func(s site, _ []string) {
			const inFlight = 4
			if got := web.tallies()["db:5432"]; got.worked > atStop.worked+inFlight {
				s.T.Errorf("the requests still work: %+v, and before %+v", got, atStop)
			}
			s.Must(f.running(db)[0].Signal(unix.SIGCONT))
			s.awaitRequests(web, "db:5432", "work", func(t tally) bool { return t.worked > atStop.worked+inFlight })
		},
	}
}

// optionalDestination removes two destinations of a client, and runs the printed command that silences one.
func (f failingSite) optionalDestination() []incident {
	web, db := f.pair("optional", f.docker, "cache:5432")
	cache := app{f.data, "optional", "cache"}
	f.attach(f.site, cache, serves())

	silenced := incident{
		name: "an optional destination", on: []*lab.Host{f.docker}, severity: "outage", code: "connections-failing",
		says:   effect(web, "cache", "heddle.optional=cache"),
		inject: func(s site) { f.detach(s, cache) },
		repair: func(s site, quoted []string) {
			s.runsLabel(quoted)
			s.checkFailing(web, "cache:5432") // until the test ends
		},
	}
	var required incident
	required = outage("a required destination", web, "db:5432", "no holder",
		func(s site) { f.detach(s, db) },
		func(s site, _ []string) {
			s.await("the label silences only the cache", func() error {
				list, err := s.list(web.on)
				if slices.ContainsFunc(list, silenced.matches) || !slices.ContainsFunc(list, required.matches) {
					return fmt.Errorf("%s (%v) lists:%s", web.on.Name(), err, lines(list))
				}
				return nil
			})
			f.attach(s, db, serves())
		})
	return []incident{silenced, required}
}

// causedBy makes the cluster's entry that of a cause which only the holder's node knows. It names the clients.
func (i incident) causedBy(code, says string, client app) incident {
	i.local = &incident{code: i.code, says: i.says}
	i.code, i.says = code, says+".*"+client.name()
	return i
}

func (f failingSite) stoppedDocker() incident {
	p := newShop("engine", f.docker, f.stopping)
	p.dbRestart = "always"
	f.open(p)
	return outage("Docker stops", p.web, "db:5432", "",
		func(s site) { s.Must(s.Engines[f.stopping].Stop()) },
		func(s site, _ []string) { s.Must(s.Engines[f.stopping].Start(s.T.Context())) },
	).causedBy("engine-stopped", "Docker", p.web)
}

func (f failingSite) restartLoop() incident {
	p := newShop("loop", f.docker, f.data)
	p.dbRestart = "always"
	f.open(p)
	return outage("a restart loop", p.web, "db:5432", "",
		func(s site) { s.Sh(f.data, "touch /run/faults/loop && docker restart loop-db-1") },
		func(s site, _ []string) {
			s.Sh(f.data, "rm /run/faults/loop && docker rm -f loop-db-1")
			p.up(s, p.db)
		},
	).causedBy("restart-loop", "container loop-db-1", p.web)
}

// powerOff makes a host that has Docker vanish.
func (s site) powerOff(h *lab.Host) {
	s.Must(s.Cut(h))
	s.Must(h.KillDaemon())
	s.Must(s.Engines[h].Halt(s.T.Context()))
	s.SimulateReboot(h)
}

func (s site) powerOn(h *lab.Host) {
	s.Must(s.Lab.Join(h))
	s.Must(h.StartDaemon("--metrics-address", metricsAddr(h)))
	s.Must(s.Engines[h].Start(s.T.Context()))
}

// deadHost boots the host again, without the db, which has no restart policy.
func (f failingSite) deadHost() incident {
	p := f.open(newShop("power", f.docker, f.dying))
	rebooted := outage("", p.web, "db:5432", "no holder.* "+f.dying.Name()+".*`docker ", nil, nil)
	i := outage("a dead host, and its reboot", p.web, "db:5432", "",
		func(s site) { s.powerOff(f.dying) },
		func(s site, _ []string) {
			s.powerOn(f.dying)
			s.awaitEverywhere(rebooted)
			p.up(s, p.db)
		})
	i.code, i.says = "node-unreachable", f.dying.Name()+".*"+p.web.name()
	return i
}

// deadBackend has a service's only backend on the host that deadHost powers off. Nobody calls it, so no request fails.
func (f failingSite) deadBackend() incident {
	p := newShop("solo", f.dying, nil)
	p.webCalls = "127.0.0.1:80"
	p.define(f.site)
	p.up(f.site, p.web)
	return incident{
		name: "a service on the dead host", on: []*lab.Host{f.manager}, severity: "warning", code: "last-resort",
		says:   "service web in network solo.*" + f.dying.Name(),
		alerts: `ALERTS{network="solo",service="web"}`,
		inject: func(site) {},
		repair: func(site, []string) {},
	}
}
