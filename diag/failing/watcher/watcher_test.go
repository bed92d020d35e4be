//go:build linux

package watcher

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/diag/failing"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

type severities = map[string]problem.Severity

// inSite runs a test in a world whose client web has used db and an outside API for a while.
func inSite(t *testing.T, name string, test func(w *world)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			w.add("db", nil)
			w.add("web", every(1, "db:5432", "pay.example:443"))
			w.pass(33 * time.Second)
			test(w)
		})
	})
}

func (w *world) expect(when string, want severities) {
	w.t.Helper()
	if got := w.reported(); !maps.Equal(got, want) {
		w.t.Errorf("%s: got %v, want %v", when, got, want)
	}
}

func (w *world) addrOf(name string) netip.Addr {
	return locked(w, func() netip.Addr { return w.workloads[name].IPs[0] })
}

func (w *world) habit(name string, act func(int) []string) {
	w.change(func() { w.workloads[name].act = act })
}

// pool gives a workload open connections to a server. They work unless change says otherwise.
func (w *world) pool(client, server string, change func(*datapath.TCPSocket)) {
	s := datapath.TCPSocket{Peer: netip.AddrPortFrom(w.addrOf(server), 5432), State: datapath.Open}
	change(&s)
	w.change(func() {
		wl := w.workloads[client]
		wl.sockets, wl.totals.Established = []datapath.TCPSocket{s, s}, 2
		wl.act = func(int) []string {
			wl.sent++
			if s.Retransmits > 0 {
				wl.totals.Failures++
				wl.totals.Timeouts++
			}
			return nil
		}
	})
}

// queue gives db connections from a peer with unread requests, and counters as if new ones kept arriving.
func (w *world) queue(peer netip.Addr, change func(*datapath.TCPSocket)) {
	s := datapath.TCPSocket{
		Local: netip.AddrPortFrom(w.addrOf("db"), 5432), Peer: netip.AddrPortFrom(peer, 40000), IsInbound: true, State: datapath.Open, Unread: 8,
	}
	change(&s)
	w.change(func() {
		db := w.workloads["db"]
		db.sockets = []datapath.TCPSocket{s, s, s}
		db.act = func(int) []string {
			db.sent++
			db.totals.Accepted++
			for i := range db.sockets {
				db.sockets[i].SinceReceived += time.Second
			}
			return nil
		}
	})
}

func asIs(*datapath.TCPSocket) {}

func scan(host string) func(int) []string {
	var all []string
	for port := range 40 {
		all = append(all, fmt.Sprint(host, ":", port+1))
	}
	return every(10, all...)
}

// crawl visits new hosts, and keeps retrying some dead ones.
func crawl(w *world) func(int) []string {
	for i := range 5 {
		w.fail(fmt.Sprintf("dead%d.example", i), deadOutside)
	}
	return func(second int) []string {
		return []string{fmt.Sprintf("site%d.example:443", second), fmt.Sprintf("dead%d.example:443", second%5)}
	}
}

func both(a, b func(int) []string) func(int) []string {
	return func(second int) []string { return slices.Concat(a(second), b(second)) }
}

func TestFailuresAreReportedAndClear(t *testing.T) {
	const outage, warning = problem.Outage, problem.Warning
	for name, c := range map[string]struct {
		inject func(*world)
		repair func(*world) // in addition to the faults' removal
		want   severities
	}{
		"no listener":   {inject: func(w *world) { w.fail("db", refused) }, want: severities{"db": outage}},
		"a lost tag":    {inject: func(w *world) { w.fail("db", denied) }, want: severities{"db": outage}},
		"a tight limit": {inject: func(w *world) { w.fail("db", starved) }, want: severities{"db": outage}},
		"no route":      {inject: func(w *world) { w.fail("pay.example", noRoute) }, want: severities{"pay.example": outage}},
		"a dead API":    {inject: func(w *world) { w.fail("pay.example", deadOutside) }, want: severities{"pay.example": warning}},
		"no holder": {
			inject: func(w *world) { w.remove("db") },
			repair: func(w *world) { w.add("db", nil) },
			want:   severities{"db": outage},
		},
		"a cached address without a holder": {
			inject: func(w *world) { w.habit("web", every(1, w.addrOf("db").String()+":5432")); w.remove("db") },
			repair: func(w *world) { w.add("db", nil); w.habit("web", every(1, "db:5432")) },
			want:   severities{"db": outage},
		},
		"a hasty proxy with a cached address": {
			inject: func(w *world) {
				w.change(func() { w.workloads["web"].isHasty = true })
				w.habit("web", every(3, w.addrOf("db").String()+":5432"))
				w.pass(20 * time.Second)
				w.add("db", nil)
			},
			repair: func(w *world) { w.habit("web", every(1, "db:5432")) },
			want:   severities{"db": outage},
		},
		"a health check that resets its connections": {
			inject: func(w *world) {
				w.change(func() { w.workloads["web"].resets = true })
				w.pass(8 * time.Minute)
				w.fail("db", refused)
			},
			want: severities{"db": outage},
		},
		"no holder in a macvlan network": {
			inject: func(w *world) {
				w.change(func() { w.driver = overlay.DriverMacvlan })
				w.remove("db")
				w.habit("web", nil) // its last reading has only successes
				w.pass(failing.Interval)
				w.habit("web", every(1, "db:5432"))
			},
			repair: func(w *world) { w.add("db", nil) },
			want:   severities{"db": outage},
		},
		"a crash of the explanation": {
			inject: func(w *world) {
				w.add("bug", nil)
				w.habit("web", every(1, "bug:80"))
				w.pass(30 * time.Second)
				w.fail("bug", refused)
			},
			want: severities{"bug": outage},
		},
		"a successor with the wrong port": {
			inject: func(w *world) { w.fail("db:8080", refused); w.add("web", every(1, "db:8080")) },
			repair: func(w *world) { w.habit("web", every(1, "db:5432")) },
			want:   severities{"db": outage},
		},
		"a restart of the daemon": {
			inject: func(w *world) { w.stop(); w.fail("db", refused); w.start() },
			want:   severities{"db": outage},
		},
		"a new API that the policy lacks": {
			inject: func(w *world) {
				w.fail("new.example", deniedLookup)
				w.fail("new.example.corp.example", deniedLookup)
				w.habit("web", every(1, "db:5432", "new.example.corp.example:0", "new.example:443"))
			},
			want: severities{"new.example": warning},
		},
		"an address that has never had a holder": {
			inject: func(w *world) { w.add("job", every(1, "10.0.9.9:80")) },
			repair: func(w *world) { w.remove("job") },
			want:   severities{"10.0.9.9": warning},
		},
		"beside the same client's scan and crawl": {
			inject: func(w *world) {
				w.add("other", nil)
				w.fail("other", refused)
				w.habit("web", both(every(1, "db:5432"), both(scan("other"), crawl(w))))
				w.pass(5 * time.Minute)
				w.remove("db")
			},
			repair: func(w *world) { w.add("db", nil) },
			want:   severities{"db": outage},
		},
		"beside more scanners than samplers": {
			inject: func(w *world) {
				w.add("other", nil)
				w.fail("other", refused)
				for i := range 3 * maxSamplers {
					w.add(fmt.Sprint("scanner", i), scan("other"))
				}
				w.pass(time.Minute)
				w.fail("db", refused)
			},
			want: severities{"db": outage},
		},
		"a stalled pool": {
			inject: func(w *world) {
				w.fail("db", denied)
				w.pool("web", "db", func(s *datapath.TCPSocket) { s.Retransmits, s.SinceReceived = 5, time.Minute })
			},
			repair: func(w *world) { w.pool("web", "db", asIs) },
			want:   severities{"db": outage},
		},
		"a pool whose lookup was not seen": {
			inject: func(w *world) {
				w.add("app", nil)
				w.pool("app", "db", asIs)
				w.pass(20 * time.Second)
				w.remove("web")
				w.remove("db")
				w.add("app", every(1, "db:5432"))
			},
			repair: func(w *world) { w.add("db", nil) },
			want:   severities{"db": outage},
		},
		"a server that hangs": {
			inject: func(w *world) { w.queue(w.addrOf("web"), asIs) },
			repair: func(w *world) { w.change(func() { w.workloads["db"].sockets = nil }) },
			want:   severities{"db": outage},
		},
	} {
		inSite(t, name, func(w *world) {
			c.inject(w)
			w.pass(55 * time.Second)
			w.expect("within a minute", c.want)
			for range 60 {
				w.pass(10 * time.Second)
				if w.expect("while it lasts", c.want); w.t.Failed() {
					return
				}
			}

			w.repair()
			if c.repair != nil {
				c.repair(w)
			}
			w.pass(30 * time.Second)
			w.expect("after the repair", nil)
			if w.costs.mostSamplers > maxSamplers {
				w.t.Errorf("%d samplers were open", w.costs.mostSamplers)
			}
		})
	}
}

func TestOrdinaryWork(t *testing.T) {
	for name, c := range map[string]struct {
		work  func(*world)
		worst severities
	}{
		"nothing":          {work: func(*world) {}},
		"a short restart":  {work: func(w *world) { w.remove("db"); w.pass(15 * time.Second); w.add("db", nil) }},
		"a slow server":    {work: func(w *world) { w.fail("db", slow) }},
		"a scan":           {work: func(w *world) { w.add("other", nil); w.fail("other", refused); w.add("nmap", scan("other")) }},
		"a crawler":        {work: func(w *world) { w.habit("web", crawl(w)) }},
		"an isolated host": {work: func(w *world) { w.fail("stats.example", noRoute); w.add("job", every(1, "stats.example:443")) }},
		"an optional dependency": {work: func(w *world) {
			w.fail("192.0.2.9", deadOutside)
			w.habit("web", every(1, "db:5432", "statsd:0", "192.0.2.9:80"))
		}},
		"a stale socket":                     {work: func(w *world) { w.pool("web", "db", func(s *datapath.TCPSocket) { s.Retransmits = 9 }) }},
		"an outside client that is not read": {work: func(w *world) { w.queue(netip.MustParseAddr("192.0.2.9"), asIs) }},
		"a server that leaks sockets": {work: func(w *world) {
			w.queue(w.addrOf("web"), func(s *datapath.TCPSocket) { s.State, s.HasSent, s.SinceSent = datapath.Closing, true, time.Hour })
		}},
		"a server that answers before it reads": {work: func(w *world) {
			w.queue(w.addrOf("web"), func(s *datapath.TCPSocket) { s.HasSent = true })
		}},
		"a sweep of the subnet": {work: func(w *world) {
			var all []string
			for i := range 100 {
				all = append(all, fmt.Sprintf("10.0.9.%d:22", i))
			}
			w.add("nmap", every(10, all...))
		}},
		"a one-off container": {work: func(w *world) {
			w.fail("db:1", refused)
			w.add("run", every(1, "db:1"), "com.docker.compose.oneoff", "True")
		}},
		"a silenced client": {work: func(w *world) {
			w.add("web", every(1, "db:5432"), problem.LabelSilence, "connections-failing")
			w.remove("db")
		}},
		"search domains": {work: func(w *world) {
			w.fail("pay.example.corp.example", deniedLookup)
			w.habit("web", every(1, "pay.example.corp.example:0", "pay.example:443"))
		}},
		"a brief failure each minute": {work: func(w *world) {
			for range 8 {
				w.fail("db", refused)
				w.pass(3 * time.Second)
				w.repair()
				w.pass(time.Minute)
			}
		}},
		"a project that stops host by host": {work: func(w *world) {
			w.pass(failing.Interval - time.Duration(time.Now().Unix()%10)*time.Second) // until a round has just ended
			w.remove("db")
			w.pass(22 * time.Second)
			w.remove("web")
		}},
		"requests behind a slow one": {
			work: func(w *world) {
				w.queue(w.addrOf("web"), asIs)
				w.pass(40 * time.Second)
				w.change(func() { w.workloads["db"].sockets = nil })
			},
			worst: severities{"db": problem.Warning},
		},
		"a database that starts for 50 s": {
			work:  func(w *world) { w.add("db", nil); w.fail("db", refused); w.pass(50 * time.Second); w.repair() },
			worst: severities{"db": problem.Advice},
		},
		"a first start that takes minutes": {
			work: func(w *world) {
				w.add("new", nil)
				w.fail("new", refused)
				w.add("job", every(1, "new:5432"))
				w.pass(2*time.Minute + 55*time.Second)
				for range 8 { // the first success is late in a reading
					w.pass(10 * time.Second)
					w.change(func() { w.faults["new"] = fault{} })
					w.pass(time.Second)
					w.fail("new", refused)
					w.pass(9 * time.Second)
				}
				w.repair()
			},
			worst: severities{"new": problem.Warning},
		},
		"a stopped spare": {
			work: func(w *world) {
				w.add("spare", nil)
				w.habit("web", every(1, "db:5432", "spare:5432"))
				w.pass(time.Minute)
				w.fail("spare", refused)
				w.pass(time.Minute)
			},
			worst: severities{"spare": problem.Warning},
		},
		"a removed spare, whose port only a pool has shown": {
			work: func(w *world) {
				w.add("spare", nil)
				w.add("api", nil)
				w.pool("api", "spare", asIs)
				w.habit("api", every(1, "db:5432", "spare:5432"))
				w.pass(failing.Interval * 2)
				w.change(func() { w.workloads["api"].sockets, w.workloads["api"].totals.Established = nil, 0 })
				w.remove("spare")
			},
			worst: severities{"spare": problem.Warning},
		},
		"a removed server, whose port no socket has shown": {
			work: func(w *world) {
				w.add("auth", nil)
				w.add("catalog", nil)
				w.habit("web", every(1, "auth:80", "catalog:80"))
				w.pass(time.Minute)
				w.remove("auth")
			},
			worst: severities{"auth": problem.Outage},
		},
		"a removed one of numbered servers": {
			work: func(w *world) {
				w.add("db2", nil)
				w.habit("web", every(1, "db:5432", "db2:5432"))
				w.pass(time.Minute)
				w.remove("db2")
			},
			worst: severities{"db2": problem.Warning},
		},
		"a second port that has never worked": {
			work: func(w *world) {
				w.fail("db:9187", refused)
				w.habit("web", every(1, "db:5432", "db:9187", "db:9187", "db:9187", "db:9187"))
			},
			worst: severities{"db": problem.Warning},
		},
		"a name that was only looked up": {
			work: func(w *world) {
				w.add("peer", nil)
				w.add("dig", every(1, "peer:0"))
				w.pass(time.Minute)
				w.remove("peer")
			},
			worst: severities{"peer": problem.Warning},
		},
	} {
		inSite(t, name, func(w *world) {
			c.work(w)
			w.pass(12 * time.Minute)
			if !maps.Equal(w.worst, c.worst) {
				w.t.Errorf("it raised %v, want %v", w.worst, c.worst)
			}
		})
	}
}

func TestSlowCases(t *testing.T) {
	inSite(t, "a client that retries once a minute", func(w *world) {
		w.habit("web", every(60, "db:5432"))
		w.fail("db", refused)
		w.pass(5 * time.Minute)
		for range 30 {
			w.expect("while it lasts", severities{"db": problem.Outage})
			w.pass(time.Minute)
		}
	})
	inSite(t, "a database that never finishes its start", func(w *world) {
		w.add("db", nil)
		w.fail("db", refused)
		w.pass(90 * time.Second)
		w.expect("after 90 s", severities{"db": problem.Outage})
		w.add("web", every(1, "db:5432"))
		w.pass(50 * time.Second)
		w.expect("after its client's restart", severities{"db": problem.Outage})
	})
	inSite(t, "a client that exits without its database", func(w *world) {
		w.remove("db")
		for _, pause := range []time.Duration{1, 2, 4, 8, 16, 32, 60, 60, 60} {
			w.add("web", every(1, "db:5432"))
			w.pass(time.Second)
			w.remove("web")
			w.pass(pause * time.Second)
		}
		w.expect("in its restart loop", severities{"db": problem.Outage})
		if got := fmt.Sprint(w.watcher.Report().Problems); !strings.Contains(got, "db has no holder; it last ran as db on n1") {
			w.t.Errorf("got %s, want the former holder", got)
		}
		w.pass(40 * time.Second)
		w.expect("once it stays away", nil)
	})
	inSite(t, "a client that gives up", func(w *world) {
		w.remove("db")
		w.pass(time.Minute)
		w.habit("web", nil)
		w.pass(4 * time.Minute)
		w.expect("after 4 minutes", severities{"db": problem.Outage})
		w.pass(90 * time.Second)
		w.expect("after over 5 minutes", nil)
	})
	inSite(t, "a repair while the client pauses", func(w *world) {
		w.remove("db")
		w.pass(20 * time.Minute)
		w.habit("web", nil)
		w.pass(20 * time.Second)
		w.expect("before the repair", severities{"db": problem.Outage})
		w.add("db", nil)
		w.pass(30 * time.Second)
		w.expect("after the repair", nil)
	})
}

func TestEntryNamesClientsAndLabel(t *testing.T) {
	inSite(t, "two replicas", func(w *world) {
		w.label(problem.LabelOptional, "*.stats.example")
		w.add("cache", nil)
		for _, name := range []string{"web", "web2"} {
			w.add(name, every(1, "db:5432", "cache:6379"), "com.docker.compose.service", "web")
		}
		w.pass(30 * time.Second)
		w.remove("db")
		w.remove("cache")
		w.pass(time.Minute)

		const want = "connections from web on n1, web2 on n1 to db in network shop keep failing: it last ran as db on n1; start it; " +
			"to silence this destination, run `heddle network update shop --label 'heddle.optional=*.stats.example,db'`"
		all := w.watcher.Report().Problems
		if len(all) != 2 || all[1].String() != want || !all[1].Failures()[0].IsGone {
			w.t.Fatalf("got %+v, want two, with %q", all, want)
		}

		if want := map[string]bool{"db": true, "cache": true}; !maps.Equal(w.former, want) {
			w.t.Errorf("the resolver got the former names %v, want %v", w.former, want)
		}

		w.label(problem.LabelOptional, "*.stats.example,db")
		w.pass(10 * time.Second)
		w.expect("with the label", severities{"cache": problem.Outage})
	})
	inSite(t, "a reused address", func(w *world) {
		addr := w.addrOf("db")
		w.remove("db")
		w.add("other", nil)
		w.change(func() {
			w.workloads["other"].IPs = []netip.Addr{addr}
			w.publish()
		})
		w.habit("web", nil) // its last reading has only successes
		w.pass(20 * time.Second)
		w.habit("web", every(1, "db:5432"))
		w.pass(time.Minute)
		if all := w.watcher.Report().Problems; len(all) != 1 || !strings.Contains(all[0].Text, "it last ran as db") {
			w.t.Errorf("got %+v, want the former holder", all)
		}
	})
	inSite(t, "one missing route", func(w *world) {
		w.habit("web", every(1, "pay.example:443", "mail.example:25"))
		w.pass(30 * time.Second)
		w.fail("pay.example", noRoute)
		w.fail("mail.example", noRoute)
		w.pass(time.Minute)
		if all := w.watcher.Report().Problems; len(all) != 1 || !strings.Contains(all[0].Text, "mail.example:25, pay.example:443") {
			w.t.Errorf("got %+v, want one entry for both", all)
		}
	})
}

func TestWorkIsBounded(t *testing.T) {
	anHour := func(w *world) costs {
		w.pass(20 * time.Minute)
		w.change(func() { w.costs = costs{samplers: w.costs.samplers} })
		w.pass(time.Hour)
		return locked(w, func() costs { return w.costs })
	}

	inSite(t, "idle", func(w *world) {
		w.habit("web", nil)
		if got := anHour(w); got.saves > 1 || got != (costs{saves: got.saves}) {
			w.t.Errorf("an idle hour cost %+v", got)
		}
	})
	inSite(t, "healthy", func(w *world) {
		if got := anHour(w); got.sampledSeconds > 0 || got.listings > 2 || got.saves > 1 || got.explanations > 0 {
			w.t.Errorf("a healthy hour cost %+v", got)
		}
	})
	inSite(t, "failing", func(w *world) {
		w.fail("db:1", refused)
		w.add("job", every(1, "db:1"))
		if got := anHour(w); got.sampledSeconds > 600 || got.listings > 20 || got.explanations > 12 {
			w.t.Errorf("a failing hour cost %+v", got)
		}
	})
	inSite(t, "crawling", func(w *world) {
		w.habit("web", crawl(w))
		if got := anHour(w); got.saves > 1 || w.watcher.Report().Known > 32 {
			w.t.Errorf("a crawler's hour cost %+v, and left %d names", got, w.watcher.Report().Known)
		}
	})
}

func TestBadDisk(t *testing.T) {
	inSite(t, "full", func(w *world) {
		w.change(func() { w.saveErr, w.saved = syscall.ENOSPC, nil })
		w.add("job", every(1, "db:5432"))
		w.pass(2 * time.Minute)
		w.remove("db")
		w.pass(time.Minute)
		w.expect("on a full disk", severities{"db": problem.Outage})

		w.change(func() { w.saveErr = nil })
		w.pass(failing.Interval) // the node lists the failure until then
		if saved := locked(w, func() string { return string(w.saved) }); !strings.Contains(saved, `"role":"job"`) {
			w.t.Errorf("it has saved %q once there was space", saved)
		}
	})
	for name, fault := range map[string]func(*world){
		"slow to fail":           func(w *world) { w.saveErr, w.saveTime = syscall.EIO, 12*time.Second },
		"full, with slow rounds": func(w *world) { w.saveErr, w.readTime = syscall.ENOSPC, 12*time.Second },
	} {
		inSite(t, name, func(w *world) {
			w.change(func() { fault(w); w.costs = costs{} })
			w.add("job", every(1, "db:5432"))
			w.pass(10 * time.Minute)
			if saves := locked(w, func() int { return w.costs.saves }); saves < 9 || saves > 10 {
				w.t.Errorf("got %d attempts in ten minutes, want one a minute", saves)
			}
		})
	}
	inSite(t, "corrupt", func(w *world) {
		w.stop()
		w.change(func() { w.saved = []byte(`[{"name": 1`) })
		w.start()
		w.pass(40 * time.Second)
		w.fail("db", refused)
		w.pass(50 * time.Second)
		w.expect("after learning again", severities{"db": problem.Outage})
	})
}
