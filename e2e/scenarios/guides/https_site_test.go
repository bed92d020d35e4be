//go:build linux

package guides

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
	"github.com/heddle-net/heddle/e2e/harness"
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
	harness.DockerEnv
	nodes  []*lab.Host
	client *lab.Host
	ca     *pebbleCA
}

func startHTTPSHosts(t *testing.T, example string, proxy dockerd.Proxy) httpsEnv {
	t.Helper()
	harness.NeedDocker(t)
	testenv.NeedTools(t, "nginx", proxy.Program, proxy.Client)
	hosts := harness.StartHosts(t, cluster.Config{Managers: 3, Spare: 1})
	env := httpsEnv{nodes: hosts.Hosts()[:3], client: hosts.Host(4)}
	env.DockerEnv = hosts.StartEnginesWith(env.nodes, func(h *lab.Host) *dockerd.Engine { return dockerd.New(h, "--bridge=") })
	env.AllowSSH(env.client, env.nodes...)
	env.ca = startPebble(env.Env, env.client)
	env.setARecords(env.nodes...)
	env.Must(os.CopyFS(env.client.Path("/etc/shop"), os.DirFS("../../../deploy/examples/"+example)))

	imports, ctx := errgroup.WithContext(t.Context())
	for _, e := range env.Engines {
		imports.Go(func() error { return errors.Join(e.ImportNginx(ctx), e.ImportProxy(ctx, proxy)) })
	}
	env.Must(imports.Wait())

	t.Cleanup(env.logProxiesOnFailure)
	return env
}

// useFloatingIP creates one, and points the site's name at it once a node serves it.
func (env httpsEnv) useFloatingIP() {
	env.onClient("heddle -H ssh://n1 address create " + httpsFloatingIP)
	env.AwaitShell(env.client, "curl -fsS -m 2 --connect-to ::"+httpsFloatingIP+": "+httpsURL)
	env.Must(env.SetName(httpsName, netip.MustParseAddr(httpsFloatingIP)))
}

func (env httpsEnv) logProxiesOnFailure() {
	if !env.T.Failed() {
		return
	}
	for _, h := range env.nodes {
		out, _ := h.Output(context.Background(), "sh", "-c", "docker ps -aqf name=proxy | xargs -rn1 docker logs -n 15 2>&1")
		env.T.Logf("%s: tail of the proxy's log:\n%s", h.Name(), out)
	}
}

// onClient runs a command beside the example's files, and returns its output.
func (env httpsEnv) onClient(line string) string {
	env.T.Helper()
	start := time.Now()
	out := env.Stdout(env.client, inShop+line)
	env.T.Logf("%s: %v", line, time.Since(start).Round(time.Second/10))
	return out
}

// edit replaces text in one of the client's files.
func (env httpsEnv) edit(file, old, replacement string) {
	env.T.Helper()
	text, err := os.ReadFile(env.client.Path("/etc/shop/" + file))
	env.Must(err)
	if !strings.Contains(string(text), old) {
		env.T.Fatalf("%s does not contain %q", file, old)
	}
	env.WriteFile(env.client, "/etc/shop/"+file, strings.ReplaceAll(string(text), old, replacement))
}

// startVisitors sends rate requests a second to the site.
func (env httpsEnv) startVisitors(rate int, keepAlive bool, flags ...string) harness.HTTPLoad {
	env.T.Helper()
	load, path := harness.HTTPLoad{Env: env.Env}, harness.HTTPPath{Host: env.client, URL: httpsURL}
	flags = append(flags, fmt.Sprint("-rate=", rate), fmt.Sprint("-keep-alive=", keepAlive))
	load.Clients = append(load.Clients, env.StartHTTPClient(path, "visitors", flags...))
	load.Await("the first request ends", func([]string) bool { return true })
	return load
}

// awaitCertificates waits until new connections have met n valid certificates other than the old
// ones, and returns their serial numbers. No request may fail meanwhile.
func (env httpsEnv) awaitCertificates(n int, old ...string) (serials []string) {
	env.T.Helper()
	load := env.startVisitors(30, false)
	load.Await(fmt.Sprint(n, " proxies serve a certificate other than ", old), func(results []string) bool {
		serials = nil
		for _, result := range results[max(0, len(results)-30):] {
			if fields := strings.Fields(result); fields[1] == "ok" && !slices.Contains(serials, fields[2]) {
				serials = append(serials, fields[2])
			}
		}
		hasOld := slices.ContainsFunc(serials, func(s string) bool { return slices.Contains(old, s) })
		return len(results) >= 30 && len(serials) == n && !hasOld
	})
	load.Stop("ok")
	return serials
}

// checkIssued checks how many certificates have counted towards the CA's rate limit.
func (env httpsEnv) checkIssued(want int32) {
	env.T.Helper()
	if got := env.ca.finalized.Load(); got != want {
		env.T.Errorf("the CA has issued %d certificates, want %d", got, want)
		for order, at := range env.ca.orders.Range {
			env.T.Log(order, at)
		}
	}
}

// checkSite checks the redirect from HTTP, the version and the client's address through each node.
func (env httpsEnv) checkSite(version int, nodes ...*lab.Host) {
	env.T.Helper()
	const page = httpsName + "/cart?item=1"
	want := fmt.Sprintf("version %d for %s\nhttps://%s", version, env.client.Addr(), page)
	for _, h := range nodes {
		got := env.Stdout(env.client, fmt.Sprintf("curl -fsSL -m 30 -w '%%{url_effective}' --connect-to ::%s: 'http://%s'", h.Addr(), page))
		if got != want {
			env.T.Errorf("through %s: got %q, want %q", h.Name(), got, want)
		}
	}
}

// shopContainers returns the short IDs, which are also the host names, of a service's containers on h.
func shopContainers(env harness.Env, h *lab.Host, service string) string {
	return env.Stdout(h, "docker ps -aqf label=com.docker.compose.service="+service)
}

// awaitShopReplicas waits until every host's only web container has served a new request on each path.
func awaitShopReplicas(env harness.Env, load harness.HTTPLoad, hosts []*lab.Host) {
	env.T.Helper()
	const recent = 20
	for _, h := range hosts {
		served := " " + shopContainers(env, h, "web")
		load.Await("the replica on "+h.Name()+" responds", func(results []string) bool {
			return slices.ContainsFunc(results[max(0, len(results)-recent):], func(r string) bool { return strings.HasSuffix(r, served) })
		})
	}
}
