//go:build linux

package services

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

const scrapePolicy = `
[[allow]]
from = ["tag:prometheus"]
to = ["tag:web"]
ports = ["9100/tcp"]
`

// Prometheus, configured as in the guide, follows containers and nodes under an enforced policy.
//
//heddle:tier release
func TestPrometheusDiscovery(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	testenv.NeedTools(t, "prometheus")
	base := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, h := base.Host(1), base.Host(2)
	base.RestartWithFlags(h, "--metrics-address", ":9555")
	defer base.RestartWithFlags(h) // otherwise the leak check would find the open port
	nodes := []string{m.Addr().String() + ":5380 down", h.Addr().String() + ":9555 up"}

	env := base.StartEngines([]*lab.Host{h})
	env.CreateSharedNetwork("shop")
	env.Heddle(m, "service", "create", "web", "--network", "shop", "--port", "9100", "--health", "tcp")
	env.Sh(m, harness.CodeBlocks(t, "metrics.md", "sh")[0])
	const backend = "name=shop,driver-opt=heddle.service=web,driver-opt=heddle.tags=web"
	env.RunContainer(h, "good", backend, "--label", "odd-label/é=1")
	env.RunContainer(h, "broken", backend)
	env.RunContainer(h, "scraper", "shop", "--label", "heddle.discovery=prometheus")
	env.Docker(h, "exec", "good", "sh", "-c", "echo 'orders 1' >/metrics && httpd -p 9100 -h /")
	env.ApplyPolicy("shop", scrapePolicy, m, h)

	config := "global: {scrape_interval: 2s}\n" + strings.ReplaceAll(harness.CodeBlocks(t, "metrics.md", "yaml")[0], "15s", "1s")
	env.Must(os.WriteFile(m.Path("/run/prometheus.yml"), []byte(config), 0o600))
	p, err := m.Start(lab.Command{Args: []string{
		"prometheus", "--config.file=/run/prometheus.yml", "--storage.tsdb.path=" + t.TempDir(), "--web.listen-address=127.0.0.1:9090",
	}})
	env.Must(err)
	defer func() { _ = p.Kill(); <-p.Done() }()
	awaitScrapeTargets(env.Env, m, append(nodes, "web/broken on "+h.Name()+" down", "web/good on "+h.Name()+" up"))

	// Each list needs its own label.
	env.AwaitShell(h, "docker exec scraper wget -qO- http://127.0.0.12:5382/prometheus | grep broken")
	env.Sh(h, "docker exec scraper wget -qO- http://127.0.0.12:5382/traefik 2>&1 | grep 404")
	env.Sh(h, "docker exec good wget -qO- http://127.0.0.12:5382/prometheus 2>&1 | grep refused")

	env.RestartWithFlags(m)
	env.Docker(h, "rm", "-f", "broken")
	awaitScrapeTargets(env.Env, m, append(nodes, "web/good on "+h.Name()+" up"))
	env.Heddle(m, "detach", "monitor")
}

// awaitScrapeTargets waits until the Prometheus on a host has exactly the given sorted targets.
func awaitScrapeTargets(env harness.Env, h *lab.Host, want []string) {
	env.T.Helper()
	env.WaitFor(harness.SlowTimeout, fmt.Sprintf("Prometheus has the targets %q", want), func(ctx context.Context) error {
		out, err := h.Output(ctx, "curl", "-sSf", "http://127.0.0.1:9090/api/v1/targets?state=active")
		if err != nil {
			return err
		}
		var reply struct {
			Data struct {
				ActiveTargets []struct {
					Labels struct{ Instance, Workload, Service, Node string }
					Health string
				}
			}
		}
		if err := json.Unmarshal([]byte(out), &reply); err != nil {
			return err
		}

		var got []string
		for _, target := range reply.Data.ActiveTargets {
			name := target.Labels.Instance
			if l := target.Labels; l.Workload != "" {
				name = l.Service + "/" + l.Workload + " on " + l.Node
			}
			got = append(got, name+" "+target.Health)
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			return fmt.Errorf("got %q: %s", got, out)
		}
		return nil
	})
}
