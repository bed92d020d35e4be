//go:build linux

package guides

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// The tutorial's files serve HTTPS on cloud hosts, which have an A record each.
//
//heddle:tier release
func TestHTTPSWithCaddy(t *testing.T) {
	harness.Parallel(t)
	env := startHTTPSHosts(t, "shop", dockerd.Caddy)
	env.edit("cluster.toml", "[[address]]\naddress = \""+httpsFloatingIP+"\"\n", "")
	env.edit("Caddyfile", "shutdown_delay", "renew_interval 1s\n\tshutdown_delay")
	env.setARecords(env.Host(3), env.Host(1), env.Host(2)) // Pebble uses the first, which has no proxy yet
	env.formAndApply()
	env.onClient("heddle rollout --hosts n1,n2")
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
	env.setARecords(env.nodes...)
	restore := env.loseHost(env.Host(3))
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
	env.onClient("ssh n3 'mkdir /etc/shop && cat >/etc/shop/Caddyfile' <Caddyfile") // Compose does not send it
	env.onClient("docker -H ssh://n3 compose up -d --no-deps web proxy")
	env.AwaitShell(env.Host(3), "docker logs shop-proxy-1 2>&1 | grep rateLimited")
	env.awaitCertificates(2)

	env.ca.rateLimited.Store(false)
	env.Sh(env.Host(3), "docker restart shop-proxy-1") // Caddy itself retries after a minute
}

//heddle:tier release
func TestHTTPSWithTraefik(t *testing.T) {
	harness.Parallel(t)
	env := startHTTPSHosts(t, "traefik", dockerd.Traefik)
	env.WriteFile(env.client, "/etc/shop/.env", "DNS_PROVIDER=httpreq\nDNS_DELAY=1s\nHTTPREQ_ENDPOINT=https://"+pebbleDNSAPI+"\n")
	env.setARecords(env.nodes...)
	env.formAndApply()
	env.onClient("heddle rollout --hosts n2,n3")
	first := env.awaitCertificates(2)
	env.checkIssued(2)
	env.checkSite(1, env.nodes...)

	// When it starts, Traefik renews a certificate that has less than 30 days left, as Pebble's do.
	load := env.startVisitors(20, false)
	env.edit("compose.yaml", "start_period: 180s", "start_period: 181s")
	env.onClient("heddle rollout proxy --hosts n2,n3")
	load.Stop("ok")
	env.awaitCertificates(2, first...)

	restore := env.loseHost(env.Host(3))
	env.checkSite(1, env.nodes[:2]...)
	restore()
}

func (env httpsEnv) formAndApply() {
	env.T.Helper()
	env.Must(env.Form(env.T.Context()))
	env.onClient("heddle -H ssh://n1 apply cluster.toml")
}

func (env httpsEnv) setARecords(hosts ...*lab.Host) {
	var addrs []netip.Addr
	for _, h := range hosts {
		addrs = append(addrs, h.Addr())
	}
	env.Must(env.SetName(httpsName, addrs...))
}

// loseHost cuts a host's cable, and waits until the others have noticed and the site serves again.
func (env httpsEnv) loseHost(lost *lab.Host) (restore func()) {
	env.T.Helper()
	env.Must(env.Cut(lost))
	for _, h := range env.nodes {
		if h != lost {
			env.AwaitShell(h, "heddle service ps proxy | grep unreachable; heddle service ps web | grep unreachable")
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
