//go:build linux

package diagnostics

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

var (
	onIncident = flag.String("on-incident", "",
		"shell command to run during each wave of incidents, such as 'heddle dashboard'")
	patience = flag.Duration("patience", time.Minute, "how long an incident may take to appear or to clear; the manual promises a minute")
)

// site is a small shop. Its operator works on the manager, and Prometheus runs outside.
type site struct {
	harness.DockerEnv
	manager, docker, plain, outside *lab.Host
	dashboard                       *serviceMap
	// besides has regular expressions for the advice that other work may raise during a wave.
	besides []string
	// slack extends the patience, for a site so large that it competes with itself for the CPU.
	slack time.Duration
}

func (s site) inSubtest(t *testing.T) site {
	s.Env = s.InSubtest(t)
	return s
}

func (s site) nodes() []*lab.Host { return slices.Concat(s.Managers(), s.Workers()) }

// incident is a fault, and the one entry that it must add to the cluster's list.
type incident struct {
	name           string
	inject         func(site)
	on             []*lab.Host // the nodes whose own status has the entry
	severity, code string
	says           string // a regular expression for its text and remedy
	alerts         string // selects the series of its alert, if that is not the one for its code
	// local replaces code and says for the nodes' own lists, if only the cluster's list has the cause.
	local *incident
	// repair gets the parts of the remedy that are in backquotes.
	repair func(s site, quoted []string)
}

func (i incident) matches(p cluster.Problem) bool {
	return p.Code == i.code && p.Severity == i.severity && regexp.MustCompile(i.says).MatchString(p.Text+"; "+p.Remedy)
}

// onNodes returns the incident as the nodes in i.on list it.
func (i incident) onNodes() incident {
	if i.local != nil {
		i.code, i.says = i.local.code, i.local.says
	}
	return i
}

// alert selects the series of the alert that the incident must start.
func (i incident) alert() string {
	if i.alerts != "" {
		return i.alerts
	}
	if i.code == "service-down" {
		return `ALERTS{alertname="HeddleServiceDown",severity="critical"}`
	}
	return fmt.Sprintf(`ALERTS{code=%q,severity=%q}`, i.code, map[string]string{"outage": "critical", "warning": "warning"}[i.severity])
}

// newAlerts selects the alerts that depend on the list of problems.
const newAlerts = `ALERTS{alertname=~"HeddleOutage|HeddleProblem|HeddleServiceDown"}`

// overlap injects independent incidents in their order, and repairs them at once when all have appeared. Each is a subtest.
func (s site) overlap(wave ...incident) {
	var appeared, repaired sync.WaitGroup
	inspected := make(chan struct{})
	defer repaired.Wait()
	defer close(inspected)

	var mu sync.Mutex
	var present []incident
	for _, i := range wave {
		var injected sync.WaitGroup
		injected.Add(1)
		appeared.Add(1)
		isInjected, hasAppeared := sync.OnceFunc(injected.Done), sync.OnceFunc(appeared.Done)
		repaired.Go(func() {
			defer hasAppeared() // also if the subtest fails, or is not selected
			defer isInjected()
			s.T.Run(i.name, func(t *testing.T) {
				s := s.inSubtest(t)
				i.inject(s)
				isInjected()
				entry := s.awaitEverywhere(i)

				mu.Lock()
				present = append(present, i)
				mu.Unlock()
				hasAppeared()
				<-inspected
				i.repair(s, quotedIn(entry.Remedy))
			})
		})
		injected.Wait()
	}

	appeared.Wait()
	if !s.T.Failed() {
		s.inspect(present)
	}
}

func quotedIn(remedy string) (quoted []string) {
	for _, match := range regexp.MustCompile("`(.*?)`").FindAllStringSubmatch(remedy, -1) {
		quoted = append(quoted, match[1])
	}
	return quoted
}

// awaitEntry returns the incident's entry on the dashboard.
func (s site) awaitEntry(i incident) (entry cluster.Problem) {
	s.T.Helper()
	began := time.Now()
	s.await("the dashboard shows the incident", func() error {
		shown := s.shown()
		at := slices.IndexFunc(shown, i.matches)
		if at < 0 {
			return fmt.Errorf("want %s %s with %#q, got:%s", i.severity, i.code, i.says, lines(shown))
		}
		entry = shown[at]
		return nil
	})
	s.T.Logf("after %v:%s", time.Since(began).Round(time.Second), lines([]cluster.Problem{entry}))
	return entry
}

// awaitEverywhere is like awaitEntry, but also waits for the nodes' own lists, their metrics and the alert.
func (s site) awaitEverywhere(i incident) cluster.Problem {
	entry := s.awaitEntry(i)
	i = i.onNodes()
	s.await("every view shows the incident", func() error {
		for _, h := range i.on {
			if err := s.checkListed(h, i); err != nil {
				return err
			}
		}
		if i.severity != "advice" && len(s.series(i.alert())) == 0 {
			return fmt.Errorf("no alert matches %s: %v", i.alert(), s.series("ALERTS"))
		}
		return nil
	})
	s.CheckOutput(i.on[0], "heddle status", "["+i.severity+": "+i.code+"]")
	return entry
}

// checkListed also requires that Prometheus counts the entry, because incidents with one code share their alert.
func (s site) checkListed(h *lab.Host, i incident) error {
	list, err := s.list(h)
	if !slices.ContainsFunc(list, i.matches) {
		return fmt.Errorf("want %s %s with %#q on %s (%v), got:%s", i.severity, i.code, i.says, h.Name(), err, lines(list))
	}

	alike := count(list, func(p cluster.Problem) bool { return p.Code == i.code && p.Severity == i.severity })
	query := fmt.Sprintf(`heddle_problems{instance=%q,code=%q,severity=%q} == %d`, metricsAddr(h), i.code, i.severity, alike)
	if len(s.series(query)) == 0 {
		return fmt.Errorf("no series has %s", query)
	}
	return nil
}

// inspect requires one entry for each incident on the dashboard and in doctor's report, and beside them only advice.
func (s site) inspect(wave []incident) {
	s.await("the dashboard shows only the incidents", func() error {
		shown := slices.DeleteFunc(relevant(s.shown(), wave...), s.isBesides)
		isMissing := func(i incident) bool { return !slices.ContainsFunc(shown, i.matches) }
		if len(shown) != len(wave) || slices.ContainsFunc(wave, isMissing) {
			return fmt.Errorf("want %d entries, got:%s", len(wave), lines(shown))
		}
		return nil
	})

	report, err := s.manager.Output(s.T.Context(), "heddle", "doctor", "--cluster", "--strict")
	for _, i := range wave {
		rows := regexp.MustCompile("(?m)^"+i.severity+" +"+i.code+" ").FindAllString(report, -1)
		want := count(wave, func(other incident) bool { return other.code == i.code && other.severity == i.severity })
		if len(rows) != want || strings.Contains(report, "ethtool") || i.severity == "outage" && err == nil {
			s.T.Errorf("doctor has %d entries like that of %q and the error %v; want %d, no other blame, and a failure for an outage:\n%s",
				len(rows), i.name, err, want, report)
			break
		}
	}

	if *onIncident != "" {
		cmd := exec.CommandContext(s.T.Context(), "sh", "-c", *onIncident)
		cmd.Env = append(os.Environ(), "HEDDLE_SOCKET="+s.manager.Path("/run/heddle/heddle.sock"), "INCIDENT="+s.T.Name())
		cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
		s.Must(cmd.Run())
	}
}

func (s site) isBesides(p cluster.Problem) bool {
	return p.Severity == "advice" && slices.ContainsFunc(s.besides, func(about string) bool { return regexp.MustCompile(about).MatchString(p.Text) })
}

// awaitSilence waits until no view has more than advice, or the code of one of the incidents.
func (s site) awaitSilence(past ...incident) {
	s.T.Helper()
	s.await("every view is silent", func() error {
		if left := relevant(s.shown(), past...); len(left) > 0 {
			return fmt.Errorf("the dashboard shows:%s", lines(left))
		}
		for _, h := range s.nodes() {
			list, err := s.list(h)
			if left := relevant(list, past...); err != nil || len(left) > 0 {
				return fmt.Errorf("%s (%v) lists:%s", h.Name(), err, lines(left))
			}
		}
		if alerts := s.series(newAlerts); len(alerts) > 0 {
			return fmt.Errorf("the alerts are %v", alerts)
		}
		return nil
	})
}

// awaitGone waits until no view has a code, or its alert. Other incidents may last.
func (s site) awaitGone(code string) {
	s.T.Helper()
	s.await("no view has "+code, func() error {
		all := s.shown()
		for _, h := range s.nodes() {
			list, err := s.list(h)
			if err != nil {
				return err
			}
			all = append(all, list...)
		}
		if slices.ContainsFunc(all, func(p cluster.Problem) bool { return p.Code == code }) {
			return fmt.Errorf("the dashboard and the nodes have:%s", lines(all))
		}

		for _, severity := range []string{"outage", "warning"} {
			if alerts := s.series(incident{code: code, severity: severity}.alert()); len(alerts) > 0 {
				return fmt.Errorf("the alerts are %v", alerts)
			}
		}
		return nil
	})
}

// relevant removes the advice that has none of the incidents' codes.
func relevant(all []cluster.Problem, incidents ...incident) []cluster.Problem {
	return slices.DeleteFunc(all, func(p cluster.Problem) bool {
		return p.Severity == "advice" && !slices.ContainsFunc(incidents, func(i incident) bool { return i.code == p.Code })
	})
}

func count[T any](all []T, counts func(T) bool) (n int) {
	for _, v := range all {
		if counts(v) {
			n++
		}
	}
	return n
}

func lines(all []cluster.Problem) (text string) {
	for _, p := range all {
		text += fmt.Sprintf("\n%s %s: %s; %s", p.Severity, p.Code, p.Text, p.Remedy)
	}
	return text
}

// await polls slowly, because other tests need the CPU.
func (s site) await(what string, check func() error) {
	s.T.Helper()
	deadline, tick := time.Now().Add(*patience+s.slack), time.Tick(time.Second)
	for err := check(); err != nil; err = check() {
		if now := <-tick; now.After(deadline) {
			s.T.Fatalf("timed out waiting until %s: %v", what, err)
		}
	}
}

func (s site) shown() (all []cluster.Problem) {
	s.dashboard.mu.Lock()
	defer s.dashboard.mu.Unlock()
	for _, row := range s.dashboard.lists["problems"] {
		all = append(all, row.Problem)
	}
	return all
}

func (s site) list(h *lab.Host) ([]cluster.Problem, error) {
	var status cluster.Status
	err := cluster.Daemon(h).Get(s.T.Context(), "/v1/status", &status)
	return status.ProblemList, err
}

func metricsAddr(h *lab.Host) string { return h.Addr().String() + ":5380" }

func (s site) restartDaemon(h *lab.Host) { s.RestartWithFlags(h, "--metrics-address", metricsAddr(h)) }

func (s site) awaitPrometheus() {
	s.AwaitShell(s.outside, "curl -sf http://"+prometheusAddr+"/-/ready")
	s.await("Prometheus scrapes all nodes", func() error {
		if up := s.series("up == 1"); len(up) != len(s.nodes()) {
			return fmt.Errorf("it scrapes %v", up)
		}
		return nil
	})
}

// series returns the labels of the series that a query to Prometheus selects.
func (s site) series(query string) []struct{ Metric map[string]string } {
	dial := func(_ context.Context, network, addr string) (conn net.Conn, err error) {
		err = lab.InNetNS(harness.NetnsPath(s.outside, ""), func() error {
			conn, err = net.Dial(network, addr)
			return err
		})
		return conn, err
	}
	client := http.Client{Timeout: harness.SlowTimeout, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	resp, err := client.Get("http://" + prometheusAddr + "/api/v1/query?query=" + url.QueryEscape(query))
	s.Must(err)
	defer resp.Body.Close()

	var reply struct {
		Error string
		Data  struct {
			Result []struct{ Metric map[string]string }
		}
	}
	s.Must(json.NewDecoder(resp.Body).Decode(&reply))
	if reply.Error != "" {
		s.T.Fatalf("%s: %s", query, reply.Error)
	}
	return reply.Data.Result
}

// listen replaces the web server in a container.
func (s site) listen(container, at string) {
	s.Docker(s.docker, "exec", container, "sh", "-c", "killall -q httpd; until httpd -h /etc -p "+at+"; do usleep 20000; done")
}

// request returns a shell command that succeeds if a published port serves.
func request(addr string, port int) string {
	return fmt.Sprintf("curl -s -o /dev/null -m 2 --noproxy '*' http://%s:%d/", addr, port)
}
