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

// listings returns a guide's code blocks in the given language.
func listings(t *testing.T, page, language string) []string {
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

func (w world) webProxy(h *lab.Host, name, language string, args ...string) *webProxy {
	program, err := exec.LookPath(name)
	if err != nil { // Debian has no Traefik package, so tools/setup.sh installs it there
		program, err = exec.LookPath("/opt/heddle-traefik/bin/" + name)
	}
	if err != nil && os.Getenv("CI") == "" {
		w.t.Skip(err)
	}
	w.must(err)
	w.attach(h, name, "blue", "--label", "heddle.proxy="+name)
	file := "/run/proxy." + language
	w.must(os.WriteFile(h.Path(file), []byte(listings(w.t, "web-proxies.md", language)[0]), 0o600))
	log, err := os.CreateTemp(w.t.TempDir(), name)
	w.must(err)
	p, err := h.Start(lab.Command{
		Args: in(name, slices.Concat([]string{program}, args, []string{file})), Stdout: log, Stderr: log,
		Env: []string{"XDG_CONFIG_HOME=/run/proxy", "XDG_DATA_HOME=/run/proxy"},
	})
	w.must(err)
	// Without keep-alives, a detached backend is removed soonest, which is the hardest case.
	by := &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (c net.Conn, err error) {
		err = lab.InNetNS(h.Path("/run/netns/"+name), func() (err error) {
			c, err = net.Dial("tcp", "127.0.0.1:80")
			return err
		})
		return c, err
	}}
	w.t.Cleanup(func() {
		_, _, _ = p.Kill(), p.Wait(context.Background()), h.Run(context.Background(), "rm", "-rf", file, "/run/proxy")
		if output, _ := os.ReadFile(log.Name()); w.t.Failed() {
			w.t.Logf("%s: %s", name, output[max(0, len(output)-1500):])
		}
		log.Close()
	})
	return &webProxy{name, http.Client{Transport: by, Timeout: 5 * time.Second}}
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

func (w world) proxied(proxies []*webProxy, site string, want ...string) {
	w.t.Helper()
	for _, p := range proxies {
		w.must(eventually(w.t.Context(), 30*time.Second, func(context.Context) error {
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
	w := start(t, cluster.Config{Managers: 1, Workers: 1})
	m, h := w.Host(1), w.Host(2)
	w.ok(m, "network", "create", "blue", "--internal", "--ipv6")
	w.ok(m, "network", "create", "other")
	all := []*webProxy{
		w.webProxy(h, "traefik", "yaml", "--configfile"),
		w.webProxy(h, "caddy", "caddyfile", "run", "--adapter", "caddyfile", "--config"),
		w.webProxy(h, "haproxy", "haproxy", "-n", "100", "-f"),
	}
	traefik := all[:1]
	serve := func(on *lab.Host, name, network string, flags ...string) {
		w.attach(on, name, network, flags...)
		w.run(on, name, probe.Args("serve", "-port", "8080", "-text", name)...)
	}
	w.proxied(traefik, "shop", "404")
	w.sh(m, listings(t, "web-proxies.md", "sh")[1])
	w.ok(m, "service", "update", "shop", "--health", "tcp", "--health-timeout", "5s")
	w.proxied(traefik, "shop", "503")
	serve(m, "web1", "blue", "--service", "shop")
	w.proxied(all, "shop", "web1")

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
	w.proxied(all, "shop", "web1", "web2")
	w.ok(m, "detach", "web1", "--grace", "4s")
	w.proxied(all, "shop", "web2")

	blog := []string{
		"--label", "traefik.enable=true", "--label", "traefik.http.routers.blog.rule=Host(`blog.example.com`)",
		"--label", "traefik.http.services.blog.loadbalancer.server.port=8080",
	}
	options := w.everyOption(m)
	serve(h, "stranger", "other", blog...)
	serve(m, "wrong", "blue", append(blog, "--label", "traefik.http.routers.blog.middleware=auth")...)
	serve(m, "blog1", "blue", blog...)
	serve(h, "blog2", "blue", blog...)
	w.proxied(traefik, "blog", "blog1", "blog2")
	if output := w.stdout(h, "ip netns exec traefik curl -s --noproxy '*' 127.0.0.12:5382/problems"); !strings.HasPrefix(output, "workload wrong has no routes") || strings.Contains(output, "\n") {
		t.Errorf("unexpected problems: %q", output)
	}
	if output, err := w.get(h, "caddy", "127.0.0.12:5382/traefik"); err == nil {
		t.Errorf("a workload other than Traefik can read its configuration: %s", output)
	}
	w.attach(m, "idle", "blue", "--service", "shop")
	begin := time.Now()
	if w.ok(m, "detach", "idle"); time.Since(begin) < 3*time.Second {
		t.Errorf("an idle backend was removed after %s, before the proxies could notice", time.Since(begin))
	}
	stop()
	load.Wait()

	w.ok(m, append([]string{"service", "rm", "shop"}, options...)...)
	w.proxied(traefik, "shop", "404")
	w.ok(m, "detach", "blog1", "--grace", "0")
	w.ok(h, "detach", "blog2", "--grace", "0")
	w.proxied(traefik, "blog", "404") // the last route is removed too
}

// everyOption creates services whose labels use every Traefik option that heddle allows. If Traefik
// cannot parse one, it ignores all later changes.
func (w world) everyOption(m *lab.Host) (services []string) {
	table, err := os.ReadFile("../overlay/services/traefik/options.txt")
	w.must(err)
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
		w.sh(m, "set -f; heddle service create --network blue --port 80 --port 80/udp --selector traefik.enable=true --label traefik.enable=true "+services[len(services)-1]+" "+strings.Join(some, " "))
	}
	return services
}
