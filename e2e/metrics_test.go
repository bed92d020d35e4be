//go:build linux

package e2e

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// metrics scrapes a daemon through its socket and returns the values by series.
func (env testEnv) metrics(h *lab.Host) map[string]float64 {
	env.t.Helper()
	text := env.getFromSocket(h, "/metrics")
	all := map[string]float64{}
	for line := range strings.Lines(text) {
		if at := strings.LastIndexByte(line, ' '); at > 0 && line[0] != '#' {
			v, err := strconv.ParseFloat(strings.TrimSpace(line[at:]), 64)
			if err != nil {
				env.t.Fatalf("%s: %v", line, err)
			}
			all[line[:at]] = v
		}
	}
	return all
}

// getFromSocket returns the response body for a GET request to a daemon's socket.
func (env testEnv) getFromSocket(h *lab.Host, path string) string {
	env.t.Helper()
	client := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", h.Path("/run/heddle/heddle.sock"))
		},
	}}
	r, err := client.Get("http://heddle" + path)
	if err != nil {
		env.t.Fatal(err)
	}
	defer r.Body.Close()
	var text strings.Builder
	if _, err := bufio.NewReader(r.Body).WriteTo(&text); err != nil || r.StatusCode != http.StatusOK {
		env.t.Fatalf("%s: %s, %v: %s", path, r.Status, err, text.String())
	}
	return text.String()
}

// checkMetrics checks the metrics and debug endpoints of a manager and a worker. Each must have a
// workload in the networks "one" and "two", and the worker must have repaired kernel drift in one
// of them.
func (env testEnv) checkMetrics(manager, worker *lab.Host) {
	env.t.Helper()
	before := env.metrics(worker)
	const packets, size = 5, 1000
	to := env.endpoint(manager, "a-one").IPv4.Addr()
	for range packets {
		if err := env.pingUnfragmented(worker, "b-one", size, []netip.Addr{to}); err != nil {
			env.t.Fatal(err)
		}
	}
	now := env.metrics(worker)
	for _, side := range []string{`receive_bytes_total{network="one",side="workloads"}`, `transmit_bytes_total{network="one",side="nodes"}`} {
		delta := now["heddle_network_"+side] - before["heddle_network_"+side]
		if delta < packets*size || delta > packets*size+2000 { // allow for headers and ARP
			env.t.Errorf("%s increased by %v after %d packets of %d bytes", side, delta, packets, size)
		}
	}
	onManager := env.metrics(manager)
	for series, want := range map[string]float64{
		`heddle_endpoints{network="one",state="ready"}`: 1,
		`heddle_peers{state="alive"}`:                   1,
		`heddle_manager_connected`:                      1,
		`heddle_unapplied_owners`:                       0,
	} {
		if now[series] != want || onManager[series] != want {
			env.t.Errorf("%s is %v on the worker and %v on the manager, want %v", series, now[series], onManager[series], want)
		}
	}
	for series, least := range map[string]float64{
		`heddle_repairs_total{kind="fdb"}`: 2, `heddle_repairs_total{kind="neighbor"}`: 1,
		`heddle_repairs_total{kind="link"}`: 2, `heddle_convergence_duration_seconds_count`: 2,
		`heddle_reconcile_duration_seconds_count`: 3,
	} {
		if now[series] < least {
			env.t.Errorf("%s is %v, want %v or more", series, now[series], least)
		}
	}
	if onManager["heddle_raft_leader"] != 1 || onManager["heddle_nodes"] != 2 || onManager["heddle_networks"] != 2 ||
		onManager["heddle_raft_commit_duration_seconds_count"] < 4 || onManager[`heddle_network_free_addresses{network="one"}`] < 100 {
		env.t.Errorf("unexpected manager metrics: %v", onManager)
	}
	if rounds := env.getFromSocket(worker, "/debug/rounds"); !regexp.MustCompile(`(?m)^BEGAN .*\n20\S+Z +[0-9.]+m?s +`).MatchString(rounds) {
		env.t.Errorf("unexpected list of slowest reconcile passes:\n%s", rounds)
	}
	if err := worker.Daemon().Signal(unix.SIGUSR1); err != nil {
		env.t.Fatal(err)
	}
	dump := worker.Path("/run/heddle/goroutines.txt")
	defer os.Remove(dump) // the daemon does not remove it
	env.waitFor(testenv.Timeout, "the goroutine dump is written", func(context.Context) error {
		text, err := os.ReadFile(dump)
		if err == nil && !strings.Contains(string(text), "reconcile.(*Loop).Run") {
			err = fmt.Errorf("the dump starts with %.200q", text)
		}
		return err
	})
	if all := env.getFromSocket(worker, "/debug/pprof/goroutine?debug=1"); !strings.Contains(all, "reconcile") {
		env.t.Errorf("unexpected goroutine profile: %s", fmt.Sprintf("%.300s", all))
	}
}

// restartWithFlags restarts a daemon with the given flags.
func (env testEnv) restartWithFlags(h *lab.Host, flags ...string) {
	env.t.Helper()
	if err := h.StopDaemon(); err != nil {
		env.t.Fatal(err)
	}
	if err := h.StartDaemon(flags...); err != nil {
		env.t.Fatal(err)
	}
}

// Prometheus scrapes a cluster with the configuration in deploy/. The alert rules evaluate, and the
// Grafana dashboard's queries return data.
func TestPrometheusScrapesCluster(t *testing.T) {
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	env.heddle(a, "network", "create", "net")
	env.heddle(a, "service", "create", "web", "--network", "net", "--selector", "app=web")
	env.attach(a, "a", "net", "--label", "app=web")
	env.attach(b, "b", "net")
	hosts, dir, targets := []*lab.Host{a, b}, t.TempDir(), ""
	for _, h := range hosts {
		at := h.Addr().String() + ":5380"
		targets += "\n          - " + at
		env.restartWithFlags(h, "--metrics-address", at)
		defer env.restartWithFlags(h) // otherwise the leak check would find the open port
	}
	const config = "../deploy/prometheus/prometheus.yml"
	text, err := os.ReadFile(config)
	if err != nil {
		t.Fatal(err)
	}
	rules, err := filepath.Abs("../deploy/prometheus/heddle.rules.yml")
	if err != nil {
		t.Fatal(err)
	}
	set := regexp.MustCompile(`(?s)(\n +- 10\.\S+)+`).ReplaceAllString(string(text), targets)
	set = strings.NewReplacer("- heddle.rules.yml", "- "+rules, "15s", "500ms").Replace(set)
	file := filepath.Join(dir, "prometheus.yml")
	if err := os.WriteFile(file, []byte("global: {evaluation_interval: 1s}\n"+set), 0o600); err != nil {
		t.Fatal(err)
	}
	const at = "127.0.0.1:9090"
	p, err := b.Start(lab.Command{Args: []string{
		"prometheus", "--config.file=" + file, "--storage.tsdb.path=" + dir, "--web.listen-address=" + at,
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { p.Kill(); <-p.Done() }()
	// ask sends all requests with one curl process, because starting it takes longer than a
	// request.
	apiGet := func(ctx context.Context, data any, paths ...string) error {
		args := []string{"curl", "-sSf"}
		for _, p := range paths {
			args = append(args, "http://"+at+"/api/v1/"+p)
		}
		out, err := b.Output(ctx, args...)
		if err != nil {
			return err
		}
		all := strings.ReplaceAll(strings.TrimSpace(out), "}{", "},{")
		return json.Unmarshal([]byte("["+all+"]"), data)
	}
	query := func(q string) string { return "query?query=" + url.QueryEscape(q) }
	var answers []struct {
		Data struct{ Result []struct{ Value [2]any } }
	}
	env.waitFor(testenv.Timeout, "Prometheus has scraped both daemons twice", func(ctx context.Context) error {
		err := apiGet(ctx, &answers, query(`count(count_over_time(heddle_manager_connected[1m]) > 1)`))
		if err == nil && (len(answers[0].Data.Result) != 1 || answers[0].Data.Result[0].Value[1] != "2") {
			err = fmt.Errorf("got %v", answers)
		}
		return err
	})
	dashboard, err := os.ReadFile("../deploy/prometheus/grafana.json")
	if err != nil {
		t.Fatal(err)
	}
	var queries, paths []string
	for _, m := range regexp.MustCompile(`"expr": (".*"),?\n`).FindAllSubmatch(dashboard, -1) {
		var q string
		if err := json.Unmarshal(m[1], &q); err != nil {
			t.Fatal(err)
		}
		q = strings.NewReplacer("$node", ".*", "$__rate_interval", "1m").Replace(q)
		queries, paths = append(queries, q), append(paths, query(q))
	}
	if err := apiGet(t.Context(), &answers, paths...); err != nil {
		t.Fatal(err)
	}
	for i, a := range answers {
		// The service has had no connections, nothing has needed a repair, and gossip may have refused nothing.
		if len(a.Data.Result) == 0 && !regexp.MustCompile("heddle_service_connections|heddle_repairs|heddle_gossip_refused").MatchString(queries[i]) {
			t.Error("no data for", queries[i])
		}
	}
	var rulesNow []struct {
		Data struct {
			Groups []struct {
				Rules []struct{ Name, Health, LastError, State string }
			}
		}
	}
	if err := apiGet(t.Context(), &rulesNow, "rules"); err != nil || len(rulesNow[0].Data.Groups) != 1 {
		t.Fatalf("got rules %+v: %v", rulesNow, err)
	}
	for _, r := range rulesNow[0].Data.Groups[0].Rules {
		if r.Health != "ok" || r.State == "firing" {
			t.Errorf("%s is %s, %s: %s", r.Name, r.State, r.Health, r.LastError)
		}
	}
}
