//go:build linux

package services

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// Three running proxies follow a service as it is created, scaled up, scaled down and removed.
func TestWebProxiesFollowAService(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, h := env.Host(1), env.Host(2)
	env.Heddle(m, "network", "create", "blue", "--internal", "--ipv6")
	env.Heddle(m, "network", "create", "other")
	all := []*harness.WebProxy{
		env.StartWebProxy(h, "traefik", "yaml", "--configfile"),
		env.StartWebProxy(h, "caddy", "caddyfile", "run", "--adapter", "caddyfile", "--config"),
		env.StartWebProxy(h, "haproxy", "haproxy", "-n", "100", "-f"),
	}
	traefik := all[:1]
	serve := func(on *lab.Host, name, network string, flags ...string) {
		env.Attach(on, name, network, flags...)
		env.StartInWorkload(on, name, probe.Args("serve", "-port", "8080", "-text", name)...)
	}
	env.AwaitProxyBackends(traefik, "shop", "404")
	env.Sh(m, harness.CodeBlocks(t, "ingress.md", "sh")[1])
	env.Heddle(m, "service", "update", "shop", "--health", "tcp", "--health-timeout", "5s")
	env.AwaitProxyBackends(traefik, "shop", "503")
	serve(m, "web1", "blue", "--service", "shop")
	env.AwaitProxyBackends(all, "shop", "web1")

	ctx, stop := context.WithCancel(t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer stop()
	for _, p := range all {
		load.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
				if got := p.Request("shop"); !strings.HasPrefix(got, "web") {
					t.Errorf("request through %s failed: %s", p.Name, got)
					return
				}
			}
		})
	}
	serve(h, "web2", "blue", "--service", "shop")
	env.AwaitProxyBackends(all, "shop", "web1", "web2")
	env.Heddle(m, "detach", "web1", "--grace", "4s")
	env.AwaitProxyBackends(all, "shop", "web2")

	blog := []string{
		"--label", "traefik.enable=true", "--label", "traefik.http.routers.blog.rule=Host(`blog.example.com`)",
		"--label", "traefik.http.services.blog.loadbalancer.server.port=8080",
	}
	options := createServicesWithAllOptions(env, m)
	serve(h, "stranger", "other", blog...)
	serve(m, "wrong", "blue", append(blog, "--label", "traefik.http.routers.blog.middleware=auth")...)
	serve(m, "blog1", "blue", blog...)
	serve(h, "blog2", "blue", blog...)
	env.AwaitProxyBackends(traefik, "blog", "blog1", "blog2")
	if output := env.Stdout(h, "ip netns exec traefik curl -s --noproxy '*' 127.0.0.12:5382/problems"); !strings.HasPrefix(output, "workload wrong has no routes") || strings.Contains(output, "\n") {
		t.Errorf("unexpected problems: %q", output)
	}
	if output, err := env.HTTPGet(h, "caddy", "127.0.0.12:5382/traefik"); err == nil {
		t.Errorf("a workload other than Traefik can read its configuration: %s", output)
	}
	env.Attach(m, "idle", "blue", "--service", "shop")
	start := time.Now()
	if env.Heddle(m, "detach", "idle"); time.Since(start) < 3*time.Second {
		t.Errorf("an idle backend was removed after %s, before the proxies could notice", time.Since(start))
	}
	stop()
	load.Wait()

	env.Heddle(m, append([]string{"service", "rm", "shop"}, options...)...)
	env.AwaitProxyBackends(traefik, "shop", "404")
	env.Heddle(m, "detach", "blog1", "--grace", "0")
	env.Heddle(h, "detach", "blog2", "--grace", "0")
	env.AwaitProxyBackends(traefik, "blog", "404") // the last route is removed too
}

// createServicesWithAllOptions creates services whose labels use every Traefik option that heddle
// allows. If Traefik cannot parse one, it ignores all later changes.
func createServicesWithAllOptions(env harness.Env, m *lab.Host) (services []string) {
	table, err := os.ReadFile("../../../overlay/services/traefik/options.txt")
	env.Must(err)
	values := map[string]string{"text": "http", "list": "a,b", "number": "2", "bool": "true", "section": "true", "time": "1m"}
	var labels []string
	for line := range strings.Lines(strings.NewReplacer("*", "Mine", "[]", "[0]").Replace(string(table))) {
		f := strings.Fields(line)
		for i := 2; f[0] != "#" && i < len(f); i++ {
			path := slices.Insert(strings.Split(f[0]+"."+f[i], "."), 2, fmt.Sprint("o", len(labels)))
			labels = append(labels, "--label=traefik."+strings.Join(path, ".")+"="+values[f[1]])
			if path[1] == "routers" && f[i] != "service" {
				labels[len(labels)-1] += " --label=traefik." + strings.Join(path[:3], ".") + ".service=none"
			}
		}
	}
	for some := range slices.Chunk(labels, 30) {
		services = append(services, fmt.Sprint("options", len(services)))
		env.Sh(m, "set -f; heddle service create --network blue --port 80 --port 80/udp --selector traefik.enable=true --label traefik.enable=true "+services[len(services)-1]+" "+strings.Join(some, " "))
	}
	return services
}
