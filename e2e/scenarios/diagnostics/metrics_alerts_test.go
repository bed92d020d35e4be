//go:build linux

package diagnostics

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A dead host's alerts name the service whose only backend it had. A drained host's reboot raises none of its own.
//
//heddle:tier release
func TestAlertsTellDeadHostFromDrained(t *testing.T) {
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	env.Sh(a, "heddle network create net && heddle service create db --network net --port 80")
	env.Attach(b, "only", "net", "--service", "db")
	env.Attach(a, "client", "net")
	defer startPrometheus(env, a, a, b)()
	await := func(query string) {
		t.Helper()
		env.WaitFor(2*testenv.Timeout, query, func(ctx context.Context) error {
			out, err := a.Output(ctx, "curl", "-sSf", "http://"+prometheusAddr+"/api/v1/query?query="+url.QueryEscape(query))
			if err == nil && strings.Contains(out, `"result":[]`) {
				err = fmt.Errorf("no series")
			}
			return err
		})
	}
	const recovered = `count(up == 1) == 2 and on () max(heddle_peers{state="dead"}) == 0 unless on () ALERTS{service="db"}`
	await(`count(heddle_node_info) == 2`)

	env.Must(env.Cut(b))
	await(`ALERTS{service="db"}`)
	await(`count(ALERTS{alertname=~"HeddleDaemonDown|HeddleNodeDead"}) == 2`)
	env.CheckOutput(a, "heddle status --short", "node-unreachable", "heddle doctor --cluster")
	report := env.Transcript(a.Name(), "heddle doctor --cluster || true")
	if t.Log(report); strings.Count(report, "node-unreachable") != 1 {
		t.Error("doctor does not print each cause once")
	}

	env.Must(env.Lab.Join(b))
	await(recovered)
	env.Sh(a, "heddle node update "+b.Name()+" --availability drain")
	env.Must(env.Cut(b))
	await(`min_over_time(heddle_peers{state="dead"}[6s]) == 1 and on () up == 0
		unless on () ALERTS{alertname=~"HeddleDaemonDown|HeddleNodeDead|HeddleDataPathImpaired"}`)

	env.Must(env.Lab.Join(b))
	env.Sh(a, "heddle node update "+b.Name()+" --availability active")
	await(recovered)
}

// A scrape takes a fraction of the time that it takes to list the routes of a BGP speaker.
//
//heddle:tier release
func TestScrapeWithManyRoutes(t *testing.T) {
	const routes, scrapes, interval = 200_000, 9, 6 * time.Second
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.Heddle(h, "network", "create", "net")
	env.Attach(h, "web", "net")
	measure := func(when string) time.Duration {
		var all []time.Duration
		before, err := h.CPU()
		env.Must(err)
		ticker := time.NewTicker(interval)
		defer ticker.Stop()
		for range scrapes {
			<-ticker.C
			out := env.Stdout(h, "curl -sSf -o /dev/null -w '%{time_total}' --unix-socket /run/heddle/heddle.sock http://heddle/metrics")
			seconds, err := strconv.ParseFloat(strings.TrimSpace(out), 64)
			env.Must(err)
			all = append(all, time.Duration(seconds*float64(time.Second)))
		}
		after, err := h.CPU()
		env.Must(err)
		t.Logf("%s: the scrapes took %v, and the daemon used %v of CPU time", when, all, after-before)
		slices.Sort(all)
		return all[scrapes/2]
	}
	measure("without routes")

	env.Sh(h, fmt.Sprintf(`ip link add bgp0 up type veth peer name bgp1 && ip link set bgp1 up &&
		awk 'BEGIN { for (i = 0; i < %d; i++) printf "route add %%d.%%d.%%d.0/24 dev bgp0\n", 20 + i / 65536, i / 256 %% 256, i %% 256 }' | ip -batch -`, routes))
	defer env.Sh(h, "ip link del bgp0")
	measure("just after the routes have arrived")
	median := measure("with routes")

	began := time.Now()
	env.Sh(h, "ip route >/dev/null")
	if listing := time.Since(began); median > listing/2 {
		t.Errorf("a scrape takes %v, and listing the routes %v", median, listing)
	}
}
