//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

const (
	httpsName       = "shop.example.com"
	httpsURL        = "https://" + httpsName + "/"
	httpsFloatingIP = "192.168.77.240"
)

// httpsEnv has three Docker hosts that are not in a cluster yet. Its client reaches them over SSH, has
// an example's files in /etc/shop, and also runs the CA.
type httpsEnv struct {
	dockerEnv
	nodes  []*lab.Host
	client *lab.Host
	ca     *pebbleCA
}

func startHTTPSHosts(t *testing.T, example string, proxy dockerd.Proxy) httpsEnv {
	t.Helper()
	needDocker(t)
	testenv.NeedTools(t, "nginx", proxy.Program, proxy.Client)
	hosts := startHosts(t, cluster.Config{Managers: 3, Spare: 1})
	env := httpsEnv{nodes: hosts.Hosts()[:3], client: hosts.Host(4)}
	env.dockerEnv = hosts.startEnginesWith(env.nodes, func(h *lab.Host) *dockerd.Engine { return dockerd.New(h, "--bridge=") })
	env.allowSSH(env.client, env.nodes...)
	env.ca = env.startPebble(env.client)
	env.useFloatingIP()
	env.must(os.CopyFS(env.client.Path("/etc/shop"), os.DirFS("../deploy/examples/"+example)))

	imports, ctx := errgroup.WithContext(t.Context())
	for _, e := range env.engines {
		imports.Go(func() error { return errors.Join(e.ImportNginx(ctx), e.ImportProxy(ctx, proxy)) })
	}
	env.must(imports.Wait())

	t.Cleanup(env.logProxiesOnFailure)
	return env
}

func (env httpsEnv) useFloatingIP() {
	env.must(env.SetName(httpsName, netip.MustParseAddr(httpsFloatingIP)))
}

func (env httpsEnv) logProxiesOnFailure() {
	if !env.t.Failed() {
		return
	}
	for _, h := range env.nodes {
		out, _ := h.Output(context.Background(), "sh", "-c", "docker ps -aqf name=proxy | xargs -rn1 docker logs -n 15 2>&1")
		env.t.Logf("%s: tail of the proxy's log:\n%s", h.Name(), out)
	}
}

// onClient runs a command beside the example's files, and returns its output.
func (env httpsEnv) onClient(line string) string {
	env.t.Helper()
	start := time.Now()
	out := env.stdout(env.client, inShop+line)
	env.t.Logf("%s: %v", line, time.Since(start).Round(time.Second/10))
	return out
}

// edit replaces text in one of the client's files.
func (env httpsEnv) edit(file, old, replacement string) {
	env.t.Helper()
	text, err := os.ReadFile(env.client.Path("/etc/shop/" + file))
	env.must(err)
	if !strings.Contains(string(text), old) {
		env.t.Fatalf("%s does not contain %q", file, old)
	}
	env.writeFile(env.client, "/etc/shop/"+file, strings.ReplaceAll(string(text), old, replacement))
}

// startVisitors sends rate requests a second to the site for each given setting of keep-alive.
func (env httpsEnv) startVisitors(rate int, keepAlive ...bool) httpLoad {
	env.t.Helper()
	load, path := httpLoad{env: env.testEnv}, httpPath{host: env.client, url: httpsURL}
	for _, keep := range keepAlive {
		load.clients = append(load.clients, env.startHTTPClient(path, "visitors", fmt.Sprint("-rate=", rate), fmt.Sprint("-keep-alive=", keep)))
	}
	load.await("the first request ends", func([]string) bool { return true })
	return load
}

// awaitCertificates waits until new connections have met n valid certificates other than the old
// ones, and returns their serial numbers. No request may fail meanwhile.
func (env httpsEnv) awaitCertificates(n int, old ...string) (serials []string) {
	env.t.Helper()
	load := env.startVisitors(30, false)
	load.await(fmt.Sprint(n, " proxies serve a certificate other than ", old), func(results []string) bool {
		serials = nil
		for _, result := range results[max(0, len(results)-30):] {
			if fields := strings.Fields(result); fields[1] == "ok" && !slices.Contains(serials, fields[2]) {
				serials = append(serials, fields[2])
			}
		}
		hasOld := slices.ContainsFunc(serials, func(s string) bool { return slices.Contains(old, s) })
		return len(results) >= 30 && len(serials) == n && !hasOld
	})
	load.stop("ok")
	return serials
}

// checkIssued checks how many certificates have counted towards the CA's rate limit.
func (env httpsEnv) checkIssued(want int32) {
	env.t.Helper()
	if got := env.ca.finalized.Load(); got != want {
		env.t.Errorf("the CA has issued %d certificates, want %d", got, want)
		for order, at := range env.ca.orders.Range {
			env.t.Log(order, at)
		}
	}
}

// checkSite checks the redirect from HTTP, the version and the client's address through each node.
func (env httpsEnv) checkSite(version int, nodes ...*lab.Host) {
	env.t.Helper()
	const page = httpsName + "/cart?item=1"
	want := fmt.Sprintf("version %d for %s\nhttps://%s", version, env.client.Addr(), page)
	for _, h := range nodes {
		got := env.stdout(env.client, fmt.Sprintf("curl -fsSL -m 30 -w '%%{url_effective}' --connect-to ::%s: 'http://%s'", h.Addr(), page))
		if got != want {
			env.t.Errorf("through %s: got %q, want %q", h.Name(), got, want)
		}
	}
}

// shopContainers returns the short IDs, which are also the host names, of a service's containers on h.
func (env testEnv) shopContainers(h *lab.Host, service string) string {
	return env.stdout(h, "docker ps -aqf label=com.docker.compose.service="+service)
}

// awaitShopReplicas waits until every host's only web container has served a new request on each path.
func (env testEnv) awaitShopReplicas(load httpLoad, hosts []*lab.Host) {
	env.t.Helper()
	const recent = 20
	for _, h := range hosts {
		served := " " + env.shopContainers(h, "web")
		load.await("the replica on "+h.Name()+" responds", func(results []string) bool {
			return slices.ContainsFunc(results[max(0, len(results)-recent):], func(r string) bool { return strings.HasSuffix(r, served) })
		})
	}
}
