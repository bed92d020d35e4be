//go:build linux

package diagnostics

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Prometheus scrapes a cluster with the configuration in deploy/. The alert rules evaluate, and the
// Grafana dashboard's queries return data.
func TestPrometheusScrapesCluster(t *testing.T) {
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	env.Heddle(a, "network", "create", "net")
	env.Heddle(a, "service", "create", "web", "--network", "net", "--selector", "app=web")
	env.Attach(a, "a", "net", "--label", "app=web")
	env.Attach(b, "b", "net")
	defer startPrometheus(env, b, a, b)()
	// ask sends all requests with one curl process, because starting it takes longer than a
	// request.
	apiGet := func(ctx context.Context, data any, paths ...string) error {
		args := []string{"curl", "-sSf"}
		for _, p := range paths {
			args = append(args, "http://"+prometheusAddr+"/api/v1/"+p)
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
	env.WaitFor(testenv.Timeout, "Prometheus has scraped both daemons twice", func(ctx context.Context) error {
		err := apiGet(ctx, &answers, query(`count(count_over_time(heddle_manager_connected[1m]) > 1)`))
		if err == nil && (len(answers[0].Data.Result) != 1 || answers[0].Data.Result[0].Value[1] != "2") {
			err = fmt.Errorf("got %v", answers)
		}
		return err
	})
	dashboard, err := os.ReadFile("../../../deploy/prometheus/grafana.json")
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

	// One mistake in two replicas is one entry of the cluster's list.
	env.Attach(a, "api-a", "net", "--service", "api")
	env.Attach(b, "api-b", "net", "--service", "api")
	env.CheckOutput(a, "heddle doctor --cluster", "replicas of net/api with this problem: api-a on n1, api-b on n2")
}

const prometheusAddr = "127.0.0.1:9090"

// startPrometheus runs Prometheus with the shipped configuration and rules, at shorter intervals.
func startPrometheus(env harness.Env, on *lab.Host, scraped ...*lab.Host) (stop func()) {
	env.T.Helper()
	return scrapeEvery("2s", env, on, scraped...)
}

func scrapeEvery(interval string, env harness.Env, on *lab.Host, scraped ...*lab.Host) (stop func()) {
	env.T.Helper()
	testenv.NeedTools(env.T, "prometheus", "curl")
	targets := ""
	for _, h := range scraped {
		at := h.Addr().String() + ":5380"
		targets += "\n          - " + at
		env.RestartWithFlags(h, "--metrics-address", at)
	}

	text, err := os.ReadFile("../../../deploy/prometheus/prometheus.yml")
	env.Must(err)
	rules, err := filepath.Abs("../../../deploy/prometheus/heddle.rules.yml")
	env.Must(err)
	config := regexp.MustCompile(`(?s)(\n +- 10\.\S+)+`).ReplaceAllString(string(text), targets)
	config = strings.NewReplacer("- heddle.rules.yml", "- "+rules, "15s", interval).Replace(config)
	dir := env.T.TempDir()
	file := filepath.Join(dir, "prometheus.yml")
	env.Must(os.WriteFile(file, []byte("global: {evaluation_interval: 1s}\n"+config), 0o600))

	p, err := on.Start(lab.Command{Args: []string{
		"prometheus", "--config.file=" + file, "--storage.tsdb.path=" + dir, "--web.listen-address=" + prometheusAddr,
	}})
	env.Must(err)
	return func() {
		_ = p.Kill()
		<-p.Done()
		for _, h := range scraped {
			env.RestartWithFlags(h) // otherwise the leak check would find the open port
		}
	}
}

// A scrape does not read the host's firewall, but has its problems. `heddle status` reads it each time.
func TestScrapeBesideManyRules(t *testing.T) {
	const rules = 20_000
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.Heddle(h, "network", "create", "net")
	env.Attach(h, "web", "net")

	const series = `heddle_problems{code="host-firewall",severity="warning"}`
	env.Sh(h, "nft 'table inet many { chain forward { type filter hook forward priority 0; policy drop; }; }'")
	defer env.Sh(h, "nft delete table inet many")
	env.WaitFor(4*harness.SlowTimeout, "scrapes alone find the problem", func(context.Context) error {
		if env.Metrics(h)[series] == 0 {
			return errors.New("it has no series")
		}
		return nil
	})

	env.Sh(h, fmt.Sprintf(`awk 'BEGIN {
		print "table inet many { chain forward {"
		for (i = 0; i < %d; i++) printf "ip saddr 20.0.%%d.%%d drop\n", i / 256, i %% 256
		print "}; }"
	}' | nft -f -`, rules))

	// Unlike the time of a scrape, its memory does not depend on the machine's load.
	allocatedBy := func(tries int, read func()) float64 {
		const total = "go_memstats_alloc_bytes_total"
		least := math.Inf(1) // the daemon has other work too
		for range tries {
			before := env.Metrics(h)[total]
			read()
			least = min(least, env.Metrics(h)[total]-before)
		}
		return least
	}
	status, scrape := allocatedBy(2, func() { env.Heddle(h, "status") }), allocatedBy(9, func() {})
	t.Logf("a scrape allocates %.0f bytes, and %.0f together with `heddle status`", scrape, status)
	if scrape > status/5 {
		t.Error("a scrape reads the firewall, as `heddle status` does")
	}

	env.Sh(h, "heddle status | grep host-firewall && nft 'chain inet many forward { policy accept; }' && ! heddle status | grep host-firewall")
	if env.Metrics(h)[series] != 0 {
		t.Error("a scrape still has the problem that `heddle status` has cleared")
	}
}
