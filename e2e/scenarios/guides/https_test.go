//go:build linux

package guides

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

const applyOnN1 = "heddle -H ssh://n1 apply cluster.toml"

// shopServices are the services that carry the tutorial's requests.
var shopServices = []string{"shop_edge/shop_proxy", "shop_default/shop_web"}

// Under the tutorial's policy, a new proxy gets a certificate, and the others renew theirs while a host is down.
//
//heddle:tier release
func TestHTTPSWithCaddy(t *testing.T) {
	harness.Parallel(t)
	env := startHTTPSHosts(t, "shop", dockerd.Caddy)
	env.edit("Caddyfile", "shutdown_delay", "renew_interval 1s\n\tshutdown_delay")
	env.setARecords(env.Host(2), env.Host(1)) // Pebble uses the first, which has no proxy at first
	env.Must(env.Form(t.Context()))
	env.onClient("heddle rollout --hosts n1,n2 && " + applyOnN1)
	env.awaitCertificates(2)

	load := env.startVisitors(20, false)
	env.addProxyDespiteRateLimit()
	load.Stop("ok")
	first := env.awaitCertificates(3)
	env.checkIssued(3)
	env.checkSite(1, env.nodes...)

	unknown := "curl -sS -m 30 -w '%{http_code}' http://" + httpsName + "/.well-known/acme-challenge/unknown"
	if got := env.onClient(unknown); got != "404" {
		t.Errorf("an unknown challenge got %q, want 404", got)
	}

	// The others still renew, here whenever a certificate is 14 seconds old.
	env.setARecords(env.nodes[:2]...)
	restore := env.loseHost(env.Host(3), shopServices...)
	env.checkSite(1, env.nodes[:2]...)
	for _, h := range env.nodes[:2] {
		env.Sh(h, `docker cp shop-proxy-1:/etc/caddy/Caddyfile - | tar -xO | sed '1a renewal_window_ratio 0.998' |
			docker exec -i shop-proxy-1 caddy reload --adapter caddyfile --config -`)
	}
	env.awaitCertificates(2, first...)
	restore()
}

// addProxyDespiteRateLimit starts a proxy on n3 that gets no certificate, and thus no client, until the
// CA accepts orders again.
func (env httpsEnv) addProxyDespiteRateLimit() {
	env.ca.rateLimited.Store(true)
	rollout, err := env.client.Start(lab.Command{Args: []string{"sh", "-c", inShop + "exec " + tutorialRollout}})
	env.Must(err)
	env.WaitFor(2*time.Minute, "the CA refuses the proxy on n3", func(ctx context.Context) error {
		return env.Host(3).Run(ctx, "sh", "-c", "docker logs shop-proxy-1 2>&1 | grep rateLimited")
	})
	env.Must(rollout.Kill()) // it would take the restart below for a crash
	env.setARecords(env.Host(3), env.Host(1), env.Host(2))
	env.awaitCertificates(2)

	env.ca.rateLimited.Store(false)
	env.Sh(env.Host(3), "docker restart shop-proxy-1") // Caddy itself retries after a minute
}

//heddle:tier release
func TestHTTPSWithTraefik(t *testing.T) {
	harness.Parallel(t)
	env := startHTTPSHosts(t, "traefik", dockerd.Traefik)
	env.WriteFile(env.client, "/etc/shop/.env", "DNS_PROVIDER=httpreq\nDNS_DELAY=1s\nHTTPREQ_ENDPOINT=https://"+pebbleDNSAPI+"\n")
	env.Must(env.Form(t.Context()))
	env.onClient(applyOnN1 + " && heddle rollout --hosts n2,n3")
	first := env.awaitCertificates(2)
	env.checkIssued(2)
	env.checkSite(1, env.nodes...)

	// When it starts, Traefik renews a certificate that has less than 30 days left, as Pebble's do.
	load := env.startVisitors(20, false)
	env.edit("compose.yaml", "start_period: 180s", "start_period: 181s")
	env.onClient("heddle rollout proxy --hosts n2,n3")
	load.Stop("ok")
	env.awaitCertificates(2, first...)

	env.setARecords(env.nodes[:2]...)
	restore := env.loseHost(env.Host(3), "proxy", "web")
	env.checkSite(1, env.nodes[:2]...)
	restore()
}

func (env httpsEnv) setARecords(hosts ...*lab.Host) {
	var addrs []netip.Addr
	for _, h := range hosts {
		addrs = append(addrs, h.Addr())
	}
	env.Must(env.SetName(httpsName, addrs...))
}

// loseHost cuts a host's cable, and waits until the others have noticed and the site serves again.
func (env httpsEnv) loseHost(lost *lab.Host, services ...string) (restore func()) {
	env.T.Helper()
	env.Must(env.Cut(lost))
	for _, h := range env.nodes {
		for _, service := range services {
			if h != lost {
				env.AwaitShell(h, "heddle service ps "+service+" | grep unreachable")
			}
		}
	}

	const streak = 60
	load := env.startVisitors(30, false)
	load.Await("all requests succeed", func(results []string) bool {
		return strings.Count(strings.Join(results[max(0, len(results)-streak):], "\n"), " ok ") == streak
	})
	env.Must(load.Clients[0].Kill())
	return func() { env.Must(env.Lab.Join(lost)) }
}
