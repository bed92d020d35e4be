//go:build linux

package watcher

import (
	"bytes"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/diag/failing"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// uses starts some servers, and lets web use them for a while. A failure among them opens the sampler, which shows their ports.
func (w *world) uses(destinations ...string) {
	for _, d := range destinations {
		name, _, _ := strings.Cut(d, ":")
		w.add(name, nil)
	}
	w.habit("web", every(1, append(destinations, "db:5432")...))
	w.fail("db", refused)
	w.pass(5 * time.Second)
	w.repair()
	w.pass(time.Minute)
}

func (w *world) remedies() string {
	var all []string
	for _, p := range w.watcher.Report().Problems {
		all = append(all, p.Remedy)
	}
	return strings.Join(all, "\n")
}

// silence runs the label's command in the remedies.
func (w *world) silence(want string) {
	w.t.Helper()
	match := regexp.MustCompile("heddle.optional=([^'`]*)").FindStringSubmatch(w.remedies())
	if match == nil || match[1] != want {
		w.t.Fatalf("got the remedies %q, want the label %s", w.remedies(), want)
	}
	w.label(problem.LabelOptional, match[1])
	w.pass(10 * time.Second)
	w.expect("with the label", nil)
}

func TestRequiredDestinations(t *testing.T) {
	const outage, warning = problem.Outage, problem.Warning
	stall := func(s *datapath.TCPSocket) { s.Retransmits, s.SinceReceived = 5, time.Minute }
	for name, c := range map[string]struct {
		required      string
		work          func(*world)
		without, with severities // the worst that is ever reported
	}{
		"a stopped database": {"db", func(w *world) { w.remove("db") }, severities{"db": outage}, severities{"db": outage}},
		"a managed database": {
			"pay.example", func(w *world) { w.fail("pay.example", deadOutside) },
			severities{"pay.example": warning},
			severities{"pay.example": outage},
		},
		"a managed database beside a crawl": {
			"pay.example", func(w *world) {
				w.habit("web", both(every(1, "pay.example:443"), crawl(w)))
				w.pass(time.Minute)
				w.fail("pay.example", deadOutside)
			},
			nil,
			severities{"pay.example": outage},
		},
		"a managed database that was never reached": {
			"*.cloud.example:5432", func(w *world) {
				w.fail("a.cloud.example", deadOutside)
				w.add("app", every(1, "a.cloud.example:5432", "typo.cloud.example:0"))
			},
			nil,
			severities{"a.cloud.example": outage},
		},
		"a name that has never resolved": {
			"queue", func(w *world) { w.add("app", every(1, "queue:5672", "statsd:0")) }, nil, severities{"queue": outage},
		},
		"a service whose port another shares": {
			"login,catalog", func(w *world) { w.uses("login:80", "catalog:80"); w.remove("login") },
			severities{"login": warning},
			severities{"login": outage},
		},
		"a pool that a firewall has forgotten": {"db", func(w *world) { w.pool("web", "db", stall) }, nil, severities{"db": outage}},
		"a server that hangs": {
			"db", func(w *world) { w.queue(w.addrOf("web"), asIs) }, severities{"db": outage}, severities{"db": outage},
		},

		"a retired collector": {
			"db", func(w *world) { w.uses("traces:4317"); w.remove("traces") },
			severities{"traces": outage},
			severities{"traces": warning},
		},
		"a load test": {
			"db", func(w *world) {
				w.uses("staging:80")
				w.fail("staging", fault{datapath.Unanswered, problem.CauseUnknown})
			},
			severities{"staging": outage},
			severities{"staging": warning},
		},
		"another server that hangs": {
			"web", func(w *world) { w.queue(w.addrOf("web"), asIs) }, severities{"db": outage}, severities{"db": warning},
		},
		"a probe of another port": {
			"db", func(w *world) { w.fail("db:9187", refused); w.habit("web", every(1, "db:5432", "db:9187")) },
			severities{"db": warning},
			severities{"db": warning},
		},
		"a scan":          {"db", func(w *world) { w.add("nmap", scan("db")); w.fail("db", refused); w.habit("web", nil) }, nil, nil},
		"long polls":      {"db", func(w *world) { w.fail("db", slow) }, nil, nil},
		"a short restart": {"db", func(w *world) { w.remove("db"); w.pass(15 * time.Second); w.add("db", nil) }, nil, nil},
		"a slow start": {
			"db", func(w *world) { w.add("db", nil); w.fail("db", refused); w.pass(50 * time.Second); w.repair() },
			severities{"db": problem.Advice},
			severities{"db": problem.Advice},
		},
	} {
		for label, want := range map[string]severities{"": c.without, c.required: c.with} {
			inSite(t, name+"/"+label, func(w *world) {
				w.label(problem.LabelRequired, label)
				c.work(w)
				w.pass(6 * time.Minute)
				if !maps.Equal(w.worst, want) {
					w.t.Errorf("it raised %v, want %v", w.worst, want)
				}
			})
		}
	}
}

func TestClientLeavesItsDatabasesNetwork(t *testing.T) {
	inSite(t, "and the node has nothing else in it", func(w *world) {
		w.stop()
		w.remove("db")
		w.change(func() { w.saved = bytes.ReplaceAll(w.saved, []byte(`"shop"`), []byte(`"back"`)) })
		w.start()
		w.pass(time.Minute)
		w.expect("without the label", nil)

		back := overlay.Network{ID: "other"}
		back.Name, back.Labels = "back", map[string]string{problem.LabelRequired: "db"}
		w.change(func() { w.requiring = []overlay.Network{back} })
		w.pass(time.Minute)
		w.expect("with the label", severities{"db": problem.Outage})
		if got := w.remedies(); !strings.Contains(got, "attach the client to network back again") {
			w.t.Errorf("got the remedy %q", got)
		}

		w.add("db", nil)
		w.pass(30 * time.Second)
		w.expect("once the name resolves", nil)
	})
}

// A round that spans the change takes db's address for one outside the client's remaining network.
func TestClientIsDisconnectedFromItsDatabase(t *testing.T) {
	for holder, want := range map[failing.Holder]string{{}: "attach the client", {Workload: "db", Node: "n2"}: "start it"} {
		inSite(t, want, func(w *world) {
			w.stop()
			w.remove("db")
			back := overlay.Network{ID: "other"}
			back.Name, back.Labels = "back", map[string]string{problem.LabelRequired: "db"}

			var known []failing.Known
			_ = w.LoadDestinations(&known)
			here := &known[slices.IndexFunc(known, func(k failing.Known) bool { return k.Name == "db" })]
			former := *here
			former.Network, here.Holder = "back", holder
			_ = w.SaveDestinations(append(known, former))
			w.change(func() { w.requiring = []overlay.Network{back} })

			w.start()
			if w.pass(time.Minute); !strings.Contains(w.remedies(), want) {
				w.t.Errorf("got the remedy %q, want %q", w.remedies(), want)
			}
		})
	}
}

func TestOfferedLabelHidesNoOutage(t *testing.T) {
	inSite(t, "probes of closed ports", func(w *world) {
		w.label(problem.LabelOptional, "statsd")
		w.fail("db:9187", refused)
		w.fail("db:9100", refused)
		w.habit("web", every(1, "db:5432", "db:9187", "db:9100"))
		w.pass(time.Minute)
		w.silence("statsd,db:9100,db:9187")

		w.remove("db")
		w.pass(time.Minute)
		w.expect("without db", severities{"db": problem.Outage})
	})
	inSite(t, "a required destination", func(w *world) {
		w.label(problem.LabelRequired, "db")
		w.fail("db:9187", refused)
		w.add("scraper", every(1, "db:9187"))
		w.pass(2 * time.Minute)
		w.silence("db:9187")

		w.remove("db")
		w.pass(time.Minute)
		if w.expect("without db", severities{"db": problem.Outage}); strings.Contains(w.remedies(), problem.LabelOptional) {
			w.t.Errorf("got the remedy %q", w.remedies())
		}
	})
}

func TestQuestionNamesSpare(t *testing.T) {
	for _, c := range []struct{ required, stopped, other, want string }{
		{"", "primary", "standby", "standby;"},
		{"pg1,pg2", "pg1", "pg2", "pg2"},
		{"login,catalog", "login", "catalog", "start it"},
	} {
		inSite(t, c.stopped, func(w *world) {
			w.label(problem.LabelRequired, c.required)
			w.uses(c.stopped+":3306", c.other+":3306")
			w.remove(c.stopped)
			if w.pass(time.Minute); !strings.HasPrefix(w.remedies(), c.want) {
				w.t.Errorf("got the remedy %q, want %q", w.remedies(), c.want)
			}
		})
	}
}

func TestFailingServerIsNoSpare(t *testing.T) {
	for name, end := range map[string]func(w *world, server string){
		"removed":  (*world).remove,
		"refusing": func(w *world, server string) { w.fail(server, refused) },
	} {
		// The sampler is open after a brief failure, so it sees their last successes in the round of their first failures.
		for second := range 10 {
			inSite(t, fmt.Sprint("both ", name, " in second ", second), func(w *world) {
				w.uses("pg1:3306", "pg2:3306")
				w.fail("db", refused)
				w.pass(time.Second)
				w.repair()
				w.pass(failing.Interval + time.Duration(second)*time.Second)
				end(w, "pg1")
				end(w, "pg2")
				w.pass(50 * time.Second)
				w.expect("without a server", severities{"pg1": problem.Outage, "pg2": problem.Outage})
			})
		}

		inSite(t, "the spare is "+name+" later", func(w *world) {
			w.uses("pg1:3306", "pg2:3306")
			w.remove("pg1")
			w.pass(time.Minute)
			end(w, "pg2")
			w.pass(15 * time.Second)
			w.add("pg2", nil)
			w.repair()
			if w.pass(2 * time.Minute); !maps.Equal(w.worst, severities{"pg1": problem.Warning}) {
				w.t.Errorf("a restart of the spare raised %v", w.worst)
			}

			end(w, "pg2")
			w.pass(70 * time.Second)
			w.expect("without a server", severities{"pg1": problem.Outage, "pg2": problem.Outage})
			if strings.Contains(w.remedies(), "pg2;") {
				w.t.Errorf("a remedy names the spare: %s", w.remedies())
			}

			w.add("pg2", nil)
			w.repair()
			w.pass(70 * time.Second)
			w.expect("with the spare again", severities{"pg1": problem.Warning})
		})
	}

	inSite(t, "a closed port beside the spare's", func(w *world) {
		w.uses("pg1:3306", "pg2:3306")
		w.fail("pg2:9104", refused)
		w.habit("web", both(every(1, "pg1:3306", "pg2:9104"), every(60, "pg2:3306")))
		w.remove("pg1")
		if w.pass(30 * time.Minute); w.worst["pg1"] != problem.Warning {
			w.t.Errorf("it raised %v", w.worst)
		}
	})
}

// The remedy after a switchover is to recreate the client without the former primary. A restart must not hide an outage.
func TestRecreatedClientForgetsOnlyWhatHadSpare(t *testing.T) {
	switchOver := func(w *world) {
		w.uses("pg1:3306", "pg2:3306")
		w.remove("pg1")
		w.pass(time.Minute)
	}
	lasts := func(w *world, want severities) {
		for range 20 {
			w.pass(failing.Interval)
			w.expect("after the restart", want)
		}
	}

	inSite(t, "without the former primary", func(w *world) {
		switchOver(w)
		w.expect("before", severities{"pg1": problem.Warning})
		w.add("web", every(1, "pg2:3306"))
		lasts(w, nil)
	})
	for range 16 { // the order of a map must not matter
		inSite(t, "without it and its refusing spare", func(w *world) {
			switchOver(w)
			w.fail("pg2", refused)
			w.pass(70 * time.Second)
			w.add("web", every(1, "db:5432"))
			lasts(w, nil)
		})
	}
	inSite(t, "with the former primary", func(w *world) {
		switchOver(w)
		w.add("web", every(1, "pg1:3306", "pg2:3306"))
		w.pass(30 * time.Second)
		lasts(w, severities{"pg1": problem.Warning})
	})
	inSite(t, "in a restart loop", func(w *world) {
		switchOver(w)
		for range 8 {
			w.add("web", every(1, "pg1:3306", "pg2:3306"))
			w.pass(failing.Interval)
		}
		w.expect("during the loop", severities{"pg1": problem.Warning})
	})
	inSite(t, "a required primary", func(w *world) {
		w.label(problem.LabelRequired, "pg1,pg2")
		switchOver(w)
		w.add("web", every(1, "pg2:3306"))
		lasts(w, severities{"pg1": problem.Outage})
	})
	inSite(t, "a primary that the policy denies", func(w *world) {
		w.uses("pg1:3306", "pg2:3306")
		w.fail("pg1", deniedLookup)
		w.pass(time.Minute)
		w.add("web", every(1, "pg1:3306", "pg2:3306"))
		lasts(w, severities{"pg1": problem.Outage})
	})
	inSite(t, "no spare, and rare attempts", func(w *world) {
		w.remove("db")
		w.pass(time.Minute)
		w.add("web", every(120, "db:5432"))
		lasts(w, severities{"db": problem.Outage})
	})
}

func TestEntriesThatMatchNothing(t *testing.T) {
	unmatched := func(w *world) string {
		var all []string
		for _, p := range w.watcher.Report().Problems {
			if p.Code == problem.InvalidLabel {
				all = append(all, fmt.Sprint(strings.Fields(p.Text)[2], p.Witnesses))
			}
		}
		return strings.Join(all, " ")
	}
	inSite(t, "beside those that match", func(w *world) {
		w.add("idle", nil)
		w.label(problem.LabelRequired, "DB,idle,dv,db:5432,db:5433,db:x,db.shop,pay.example,*.example,pya.example,198.18.0.0,192.0.2.1")
		const want = `"dv"0 "db:5433"1 "db:x"1 "pya.example"1 "192.0.2.1"1`
		if w.pass(time.Minute); unmatched(w) != want {
			w.t.Errorf("got %s, want %s", unmatched(w), want)
		}

		w.remove("idle")
		if w.pass(time.Minute); unmatched(w) != want {
			w.t.Errorf("while a workload is being replaced: got %s, want %s", unmatched(w), want)
		}
	})
}

// The server's node does not see which of its names the clients use.
func TestHangUnderAnotherName(t *testing.T) {
	inSite(t, "is an outage", func(w *world) {
		w.change(func() { w.workloads["db"].Aliases = []string{"primary"} })
		w.label(problem.LabelRequired, "primary")
		w.queue(w.addrOf("web"), asIs)
		w.pass(2 * time.Minute)
		w.expect("with its alias in the label", severities{"db": problem.Outage})
	})
}
