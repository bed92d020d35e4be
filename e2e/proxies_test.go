//go:build linux

package e2e

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// codeBlocks returns a guide's code blocks in the given language.
func codeBlocks(t *testing.T, page, language string) []string {
	text, err := os.ReadFile("../docs/guide/" + page)
	if err != nil {
		t.Fatal(err)
	}
	all := strings.Split(string(text), "```"+language+"\n")[1:]
	for i := range all {
		all[i], _, _ = strings.Cut(all[i], "```")
	}
	return all
}

// webProxy is a real reverse proxy, configured as in the guide.
type webProxy struct {
	name string
	http.Client
}

func (env testEnv) startWebProxy(h *lab.Host, name, language string, args ...string) *webProxy {
	program, err := exec.LookPath(name)
	if err != nil { // Debian has no Traefik package, so tools/setup.sh installs it there
		program, err = exec.LookPath("/opt/heddle-traefik/bin/" + name)
	}
	if err != nil && os.Getenv("CI") == "" {
		env.t.Skip(err)
	}
	env.must(err)
	env.attach(h, name, "blue", "--label", "heddle.proxy="+name)
	file := "/run/proxy." + language
	env.must(os.WriteFile(h.Path(file), []byte(codeBlocks(env.t, "ingress.md", language)[0]), 0o600))
	log, err := os.CreateTemp(env.t.TempDir(), name)
	env.must(err)
	p, err := h.Start(lab.Command{
		Args: inNetns(name, slices.Concat([]string{program}, args, []string{file})), Stdout: log, Stderr: log,
		Env: []string{"XDG_CONFIG_HOME=/run/proxy", "XDG_DATA_HOME=/run/proxy"},
	})
	env.must(err)
	// Without keep-alives, a detached backend is removed soonest, which is the hardest case.
	transport := &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (c net.Conn, err error) {
		err = lab.InNetNS(h.Path("/run/netns/"+name), func() (err error) {
			c, err = net.Dial("tcp", "127.0.0.1:80")
			return err
		})
		return c, err
	}}
	env.t.Cleanup(func() {
		_, _, _ = p.Kill(), p.Wait(context.Background()), h.Run(context.Background(), "rm", "-rf", file, "/run/proxy")
		if output, _ := os.ReadFile(log.Name()); env.t.Failed() {
			env.t.Logf("%s: %s", name, output[max(0, len(output)-1500):])
		}
		log.Close()
	})
	return &webProxy{name, http.Client{Transport: transport, Timeout: 5 * time.Second}}
}

// get returns the backend that serves a site, or the error or HTTP status.
func (p *webProxy) get(site string) string {
	resp, err := p.Get("http://" + site + ".example.com/")
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		return fmt.Sprint(resp.StatusCode)
	}
	by, _, _ := strings.Cut(string(body), ",")
	return by
}

func (env testEnv) awaitProxyBackends(proxies []*webProxy, site string, want ...string) {
	env.t.Helper()
	for _, p := range proxies {
		env.must(eventually(env.t.Context(), 30*time.Second, func(context.Context) error {
			got := map[string]bool{}
			for range 8 {
				got[p.get(site)] = true
			}
			if !slices.Equal(slices.Sorted(maps.Keys(got)), want) {
				return fmt.Errorf("%s serves %s from %v, want %v", p.name, site, got, want)
			}
			return nil
		}))
	}
}

// Three running proxies follow a service as it is created, scaled up, scaled down and removed.
func TestWebProxiesFollowAService(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, h := env.Host(1), env.Host(2)
	env.heddle(m, "network", "create", "blue", "--internal", "--ipv6")
	env.heddle(m, "network", "create", "other")
	all := []*webProxy{
		env.startWebProxy(h, "traefik", "yaml", "--configfile"),
		env.startWebProxy(h, "caddy", "caddyfile", "run", "--adapter", "caddyfile", "--config"),
		env.startWebProxy(h, "haproxy", "haproxy", "-n", "100", "-f"),
	}
	traefik := all[:1]
	serve := func(on *lab.Host, name, network string, flags ...string) {
		env.attach(on, name, network, flags...)
		env.startInWorkload(on, name, probe.Args("serve", "-port", "8080", "-text", name)...)
	}
	env.awaitProxyBackends(traefik, "shop", "404")
	env.sh(m, codeBlocks(t, "ingress.md", "sh")[1])
	env.heddle(m, "service", "update", "shop", "--health", "tcp", "--health-timeout", "5s")
	env.awaitProxyBackends(traefik, "shop", "503")
	serve(m, "web1", "blue", "--service", "shop")
	env.awaitProxyBackends(all, "shop", "web1")

	ctx, stop := context.WithCancel(t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer stop()
	for _, p := range all {
		load.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
				if got := p.get("shop"); !strings.HasPrefix(got, "web") {
					t.Errorf("request through %s failed: %s", p.name, got)
					return
				}
			}
		})
	}
	serve(h, "web2", "blue", "--service", "shop")
	env.awaitProxyBackends(all, "shop", "web1", "web2")
	env.heddle(m, "detach", "web1", "--grace", "4s")
	env.awaitProxyBackends(all, "shop", "web2")

	blog := []string{
		"--label", "traefik.enable=true", "--label", "traefik.http.routers.blog.rule=Host(`blog.example.com`)",
		"--label", "traefik.http.services.blog.loadbalancer.server.port=8080",
	}
	options := env.createServicesWithAllOptions(m)
	serve(h, "stranger", "other", blog...)
	serve(m, "wrong", "blue", append(blog, "--label", "traefik.http.routers.blog.middleware=auth")...)
	serve(m, "blog1", "blue", blog...)
	serve(h, "blog2", "blue", blog...)
	env.awaitProxyBackends(traefik, "blog", "blog1", "blog2")
	if output := env.stdout(h, "ip netns exec traefik curl -s --noproxy '*' 127.0.0.12:5382/problems"); !strings.HasPrefix(output, "workload wrong has no routes") || strings.Contains(output, "\n") {
		t.Errorf("unexpected problems: %q", output)
	}
	if output, err := env.httpGet(h, "caddy", "127.0.0.12:5382/traefik"); err == nil {
		t.Errorf("a workload other than Traefik can read its configuration: %s", output)
	}
	env.attach(m, "idle", "blue", "--service", "shop")
	start := time.Now()
	if env.heddle(m, "detach", "idle"); time.Since(start) < 3*time.Second {
		t.Errorf("an idle backend was removed after %s, before the proxies could notice", time.Since(start))
	}
	stop()
	load.Wait()

	env.heddle(m, append([]string{"service", "rm", "shop"}, options...)...)
	env.awaitProxyBackends(traefik, "shop", "404")
	env.heddle(m, "detach", "blog1", "--grace", "0")
	env.heddle(h, "detach", "blog2", "--grace", "0")
	env.awaitProxyBackends(traefik, "blog", "404") // the last route is removed too
}

// createServicesWithAllOptions creates services whose labels use every Traefik option that heddle
// allows. If Traefik cannot parse one, it ignores all later changes.
func (env testEnv) createServicesWithAllOptions(m *lab.Host) (services []string) {
	table, err := os.ReadFile("../overlay/services/traefik/options.txt")
	env.must(err)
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
		env.sh(m, "set -f; heddle service create --network blue --port 80 --port 80/udp --selector traefik.enable=true --label traefik.enable=true "+services[len(services)-1]+" "+strings.Join(some, " "))
	}
	return services
}
