//go:build linux

package diagnostics

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// ordinary is work in which connections fail, or might, although nothing is wrong. Its clients run on the manager,
// unless they need Docker.
type ordinary struct {
	name string
	// about matches the entries that concern it. They may be advice, and of failing connections only if mayAdvise is set.
	about     string
	mayAdvise bool
	do        func(site) // lasts long enough for an entry to appear
}

// longEnough is a number of requests, at one a second.
const longEnough = 60

func inNetwork(name string) string { return `network ` + name + `\b|\b` + name + `-(proxy|web|db)` }

// keepsFailing returns ordinary work that needs only time. It proves that some requests to a destination have failed.
func keepsFailing(name string, client app, to string, begin func(site)) ordinary {
	return ordinary{name: name, about: inNetwork(client.network), do: func(s site) {
		begin(s)
		want := client.tallies()[to].failed + longEnough
		for n := 0; n < want; n = client.tallies()[to].failed {
			s.awaitRequests(client, to, "fail", func(t tally) bool { return t.failed > n })
		}
	}}
}

func (f failingSite) happyEyeballs() ordinary {
	web, db := app{f.manager, "eyeballs", "web"}, app{f.data, "eyeballs", "db"}
	f.Heddle(f.manager, "network", "create", "eyeballs", "--ipv6")
	f.attach(f.site, db, serves("-proto", "tcp4"))
	f.attach(f.site, web, web.calls("-all", "db:5432"))
	return keepsFailing("happy eyeballs", web, "db:5432", func(site) {})
}

// sharedAlias has a client that checks each of a name's addresses, as HAProxy does.
func (f failingSite) sharedAlias() ordinary {
	web, _ := f.pair("twins", f.manager, "-all")
	spare := app{f.data, "twins", "spare"}
	f.attach(f.site, spare, serves(), "--alias", "db")
	return keepsFailing("a spare with a shared alias", web, "db:5432", func(site) { f.kill(spare) })
}

func (f failingSite) scan() ordinary {
	web, _ := f.pair("scan", f.manager)
	return keepsFailing("a scan", web, "db:1", func(s site) {
		f.kill(web)
		f.start(s, web, web.calls(ports("db", 1, 12)...)...)
	})
}

// crawler visits sites that work, sites that never have, and one that dies.
func (f failingSite) crawler() ordinary {
	var sites []string
	for n := 20; n < 40; n++ {
		name := fmt.Sprintf("site%d.example.test", n)
		f.Must(f.SetName(name, outsideAddr(n)))
		sites = append(sites, name+":443")
	}
	web := app{f.manager, "crawl", "web"}
	f.Heddle(f.manager, "network", "create", "crawl")
	f.attach(f.site, web, web.calls(append([]string{"-every", "3s"}, sites...)...))
	return ordinary{name: "a crawler", about: inNetwork("crawl"), do: func(s site) {
		s.Must(s.SetName("site20.example.test", outsideAddr(200)))
		s.awaitMore(web, sites[0], longEnough/3)
		s.checkFailing(web, sites[0])
	}}
}

func (f failingSite) optionalDependency() ordinary {
	web, _ := f.pair("extras", f.manager, "statsd:8125", outsideAddr(99).String()+":4317", "127.0.0.1:4317")
	return keepsFailing("an optional dependency", web, "statsd:8125", func(site) {})
}

// searchDomains has a policy deny the names that the resolver library tries first.
func (f failingSite) searchDomains() ordinary {
	web := app{f.manager, "search", "web"}
	f.Heddle(f.manager, "network", "create", "search")
	f.Enforce(f.manager, "search", shopPolicy)
	f.attach(f.site, web, []string{"true"})
	f.Sh(f.manager, `printf 'search corp.test lan.test\noptions ndots:5\n' >>/etc/netns/search-web/resolv.conf`)
	f.start(f.site, web, web.calls("pay.example.test:443")...)
	return ordinary{name: "search domains", about: inNetwork("search"), do: func(s site) {
		s.awaitMore(web, "pay.example.test:443", longEnough)
		s.awaitWorking(web, "pay.example.test:443")
		s.CheckOutput(s.manager, "heddle flows search", "pay.example.test.corp.test")
	}}
}

func (f failingSite) throttledBackup() ordinary {
	const streams, pagesPerSecond = 12, 4 // 1 Mbit/s allows a little less
	web, db := f.pair("backup", f.manager, append([]string{"-keep", "-every", "1s"}, slices.Repeat([]string{"db:5432"}, streams-1)...)...)
	return ordinary{name: "a throttled backup", about: inNetwork("backup"), do: func(s site) {
		s.Heddle(db.on, "endpoint", "update", db.name(), "--rate-out", "1mbit")
		began := time.Now()
		s.awaitMore(web, "db:5432", pagesPerSecond*longEnough)
		if took := time.Since(began); took < longEnough*time.Second*2/3 {
			s.T.Errorf("the backup took only %v, so the limit has not slowed it", took)
		}
	}}
}

func (f failingSite) slowStart() ordinary {
	web, db := f.pair("starting", f.manager)
	return ordinary{name: "a database that starts for 40 s", about: inNetwork("starting"), mayAdvise: true, do: func(s site) {
		f.detach(s, db)
		f.attach(s, db, []string{"true"})
		s.awaitRequests(web, "db:5432", "fail", func(t tally) bool { return t.failedStreak >= 40 })
		f.start(s, db, serves()...)
		s.awaitWorking(web, "db:5432")
	}}
}

// probes traces a path that used to work, and whose two programs have ended.
func (f failingSite) probes() ordinary {
	web, db := f.pair("probes", f.manager)
	clock := app{f.manager, "extras", "web"}
	return ordinary{name: "trace and doctor", about: inNetwork("probes"), do: func(s site) {
		f.kill(web)
		f.kill(db)
		s.CheckOutput(web.on, "heddle doctor -v", "workloads")

		const pause = 6 // shorter than the interval of the readings
		for range longEnough / pause {
			s.AwaitPrints(web.on, "heddle trace probes-web probes-db --port 5432", "refused")
			s.awaitMore(clock, "db:5432", pause)
		}
	}}
}

// oneOff is a `compose run` of a service whose own connections to db work.
func (f failingSite) oneOff() ordinary {
	f.open(newShop("oneoff", f.data, f.data))
	job := app{f.data, "oneoff", "job"}
	return keepsFailing("a one-off container", job, "db:5433", func(s site) {
		s.Compose(f.data, "oneoff", "run", "-d", "web", "/app", "probe", "call", "-log", "/calls/"+job.name(), "db:5433")
	})
}

// rolloutAndReboot follows the tutorial, with replicas of web on two hosts.
func (f failingSite) rolloutAndReboot() ordinary {
	p := f.open(newShop("routine", f.data, f.data))
	p.up(f.site, p.proxy)
	p.up(f.site, app{f.drained, "routine", "web"})
	return ordinary{name: "a rollout and a drained reboot", about: inNetwork("routine") + `|\b` + f.drained.Name() + `\b`, do: func(s site) {
		s.Heddle(f.drained, "node", "drain", "--grace", "5s")
		s.powerOff(f.drained)
		s.Sh(f.data, "VERSION=2 heddle rollout -p routine -f /run/routine.yml web db")
		s.awaitMore(p.proxy, "web:80", longEnough*2/3)
		s.powerOn(f.drained)
		s.Heddle(f.drained, "node", "activate")
		s.awaitWorking(p.proxy, "web:80")
	}}
}

// stoppedSpare has a client that still reaches another workload on the same port.
func (f failingSite) stoppedSpare() incident {
	web, _ := f.pair("spare", f.manager, "standby:5432")
	standby := app{f.data, "spare", "standby"}
	f.attach(f.site, standby, serves())
	return outage("a stopped spare with its own name", web, "standby:5432", "listen",
		func(site) { f.kill(standby) },
		func(s site, _ []string) { f.start(s, standby, serves()...) }).as("warning")
}

func (f failingSite) deadVendor() incident {
	web, addr := app{f.manager, "vendor", "web"}, outsideAddr(3).String()
	f.Must(f.SetName("vendor.example.test", outsideAddr(3)))
	f.Heddle(f.manager, "network", "create", "vendor")
	f.attach(f.site, web, web.calls("vendor.example.test:443"))
	return outage("an outside API that dies", web, "vendor.example.test:443", "no cause in the cluster",
		func(s site) { s.Sh(s.outside, "ip addr del "+addr+"/32 dev lo") },
		func(s site, _ []string) { s.Sh(s.outside, "ip addr add "+addr+"/32 dev lo") }).as("warning")
}

// recordHistory collects every entry that the dashboard or a node of ordinary work shows, until stop is called.
func (f failingSite) recordHistory() (stop func() []cluster.Problem) {
	ctx, cancel := context.WithCancel(f.T.Context())
	seen, done := map[cluster.Problem]bool{}, make(chan struct{})
	go func() {
		defer close(done)
		for tick := time.Tick(2 * time.Second); ctx.Err() == nil; <-tick {
			all := f.shown()
			for _, h := range []*lab.Host{f.manager, f.data} {
				list, _ := f.list(h) // the awaits report a node that does not answer
				all = append(all, list...)
			}
			for _, p := range all {
				seen[p] = true
			}
		}
	}()

	return func() []cluster.Problem {
		cancel()
		<-done
		return slices.SortedFunc(maps.Keys(seen), func(a, b cluster.Problem) int { return strings.Compare(a.Text, b.Text) })
	}
}

func (f failingSite) checkHistory(history []cluster.Problem, work []ordinary) {
	for _, o := range work {
		about := regexp.MustCompile(o.about)
		raised := slices.DeleteFunc(slices.Clone(history), func(p cluster.Problem) bool {
			isAllowed := p.Severity == "advice" && (o.mayAdvise || p.Code != "connections-failing")
			return isAllowed || !about.MatchString(p.Text)
		})
		if len(raised) > 0 {
			f.T.Errorf("%s has raised:%s", o.name, lines(raised))
		}
	}

	// The two warnings among the incidents have their clients on the manager, too.
	query := fmt.Sprintf(`max_over_time(heddle_problems{instance=%q,code="connections-failing",severity="outage"}[1h]) > 0`, metricsAddr(f.manager))
	if len(f.series(query)) > 0 {
		f.T.Errorf("the clients on the manager have caused an outage; the history is:%s", lines(history))
	}
}
