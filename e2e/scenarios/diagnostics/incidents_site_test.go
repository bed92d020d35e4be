//go:build linux

package diagnostics

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

var onIncident = flag.String("on-incident", "",
	"shell command to run during each incident of TestIncidents, such as 'heddle dashboard'")

// site is a small shop. Its operator works on the manager, which has no workloads, and Prometheus runs outside.
type site struct {
	harness.DockerEnv
	manager, docker, plain, outside *lab.Host
	dashboard                       *serviceMap
}

// incident is a fault, and the one entry that it must add to the cluster's list.
type incident struct {
	name           string
	inject         func(site)
	on             []*lab.Host // the nodes whose own status has the entry
	severity, code string
	says           string // a regular expression for its text and remedy
	// repair gets the parts of the remedy that are in backquotes.
	repair func(s site, quoted []string)
}

func (i incident) matches(p cluster.Problem) bool {
	return p.Code == i.code && p.Severity == i.severity && regexp.MustCompile(i.says).MatchString(p.Text+"; "+p.Remedy)
}

// alert selects the series of the alert that the incident must start.
func (i incident) alert() string {
	if i.code == "service-down" {
		return `ALERTS{alertname="HeddleServiceDown",severity="critical"}`
	}
	return fmt.Sprintf(`ALERTS{code=%q,severity=%q}`, i.code, map[string]string{"outage": "critical", "warning": "warning"}[i.severity])
}

// newAlerts selects the alerts that depend on the list of problems.
const newAlerts = `ALERTS{alertname=~"HeddleOutage|HeddleProblem|HeddleServiceDown"}`

func (s site) run(i incident) {
	i.inject(s)
	var entry cluster.Problem
	s.await("every view shows the incident", func() (err error) {
		if entry, err = s.onlyEntry(i); err != nil {
			return err
		}
		for _, h := range i.on {
			if list := s.list(h); !slices.ContainsFunc(list, i.matches) {
				return fmt.Errorf("%s lists %+v", h.Name(), list)
			}
		}
		if i.severity != "advice" && len(s.series(i.alert())) == 0 {
			return fmt.Errorf("no alert matches %s: %v", i.alert(), s.series("ALERTS"))
		}
		return nil
	})

	s.CheckOutput(i.on[0], "heddle status", "["+i.severity+": "+i.code+"]")
	report, err := s.manager.Output(s.T.Context(), "heddle", "doctor", "--cluster", "--strict")
	rows := regexp.MustCompile("(?m)^"+i.severity+" +"+i.code+" ").FindAllString(report, -1)
	if len(rows) != 1 || strings.Contains(report, "ethtool") || i.severity == "outage" && err == nil {
		s.T.Errorf("doctor has %d entries for the incident and the error %v; want one, no other blame, and a failure for an outage:\n%s", len(rows), err, report)
	}
	if *onIncident != "" {
		cmd := exec.CommandContext(s.T.Context(), "sh", "-c", *onIncident)
		cmd.Env = append(os.Environ(), "HEDDLE_SOCKET="+s.manager.Path("/run/heddle/heddle.sock"), "INCIDENT="+i.name)
		cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
		s.Must(cmd.Run())
	}

	var quoted []string
	for _, match := range regexp.MustCompile("`(.*?)`").FindAllStringSubmatch(entry.Remedy, -1) {
		quoted = append(quoted, match[1])
	}
	i.repair(s, quoted)
	s.awaitSilence(i.code)
}

// onlyEntry returns the incident's entry on the dashboard, beside which there may be only advice.
func (s site) onlyEntry(i incident) (cluster.Problem, error) {
	shown := relevant(s.shown(), i.code)
	if len(shown) != 1 || !i.matches(shown[0]) {
		return cluster.Problem{}, fmt.Errorf("the dashboard shows %+v", shown)
	}
	return shown[0], nil
}

// awaitSilence waits until no view has more than advice, or the given code.
func (s site) awaitSilence(code string) {
	s.await("every view is silent", func() error {
		if left := relevant(s.shown(), code); len(left) > 0 {
			return fmt.Errorf("the dashboard shows %+v", left)
		}
		left := relevant(slices.Concat(s.list(s.manager), s.list(s.docker), s.list(s.plain)), code)
		if alerts := s.series(newAlerts); len(left)+len(alerts) > 0 {
			return fmt.Errorf("the nodes list %+v, and the alerts are %v", left, alerts)
		}
		return nil
	})
}

func relevant(all []cluster.Problem, code string) []cluster.Problem {
	return slices.DeleteFunc(all, func(p cluster.Problem) bool { return p.Severity == "advice" && p.Code != code })
}

// await allows the minute that the manual promises. It polls slowly, because other tests need the CPU.
func (s site) await(what string, check func() error) {
	s.T.Helper()
	deadline, tick := time.Now().Add(time.Minute), time.Tick(time.Second)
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

func (s site) list(h *lab.Host) []cluster.Problem {
	var status cluster.Status
	s.Must(cluster.Daemon(h).Get(s.T.Context(), "/v1/status", &status))
	return status.ProblemList
}

// series returns the labels of the series that a query to Prometheus selects.
func (s site) series(query string) []struct{ Metric map[string]string } {
	out, err := s.outside.Output(s.T.Context(), "curl", "-sSf", "http://"+prometheusAddr+"/api/v1/query?query="+url.QueryEscape(query))
	s.Must(err)
	var reply struct {
		Data struct {
			Result []struct{ Metric map[string]string }
		}
	}
	s.Must(json.Unmarshal([]byte(out), &reply))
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
