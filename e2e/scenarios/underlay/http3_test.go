//go:build linux

package underlay

import (
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

const http3Caddyfile = `{
	admin off
	skip_install_trust
	default_sni shop.example.com
	fallback_sni shop.example.com
}
shop.example.com, :443 {
	tls internal
	handle /home {
		reverse_proxy %s:80
	}
	respond "served over {http.request.proto}"
}
`

// A workload on a NATed node stops Caddy's HTTP/3 on another node, and the manual's remedy restores it.
func TestHTTP3BesideNATedNode(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, dockerd.Caddy.Program, "gtlsclient")
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Spare: 3})
	cloud, home, router, client := env.Host(1), env.Host(2), env.Host(3), env.Host(4)
	env.MoveBehindNAT(lab.HomeNAT, router, home)
	env.Must(env.Form(t.Context()))
	env.Heddle(home, "join", cloud.Addr().String(), "--token", env.Heddle(cloud, "token", "create", "worker", "-q"))
	env.MarkModified(cloud)
	awaitMTU := func(network, want string) {
		env.AwaitPrints(cloud, "heddle network inspect "+network+" --format '{{.MTU}}'", want)
		env.AwaitPrints(cloud, "ip -n proxy link", "mtu "+want)
	}
	const ports = " --ingress-node n1 -p 443:443 -p 443:443/udp"
	env.Sh(cloud, "heddle network create blue --encrypted --subnet 10.20.0.0/24 && heddle service create proxy --network blue"+ports)
	env.Attach(cloud, "proxy", "blue", "--service", "proxy")
	env.WriteFile(cloud, "/run/Caddyfile", fmt.Sprintf(http3Caddyfile, "10.20.0.200"))
	caddy, err := cloud.Start(lab.Command{
		Args: harness.InNetns("proxy", []string{dockerd.Caddy.Program, "run", "--config", "/run/Caddyfile"}),
		Env:  []string{"XDG_CONFIG_HOME=/run/caddy", "XDG_DATA_HOME=/run/caddy"},
	})
	env.Must(err)
	defer func() { env.Must(caddy.Kill()) }()
	overHTTP3 := func(page string) string {
		return fmt.Sprintf("gtlsclient -q --handshake-timeout=2s --exit-on-all-streams-close --download=/run %[1]s 443 https://shop.example.com/%[2]s; cat /run/%[2]s; rm -f /run/%[2]s", cloud.Addr(), page)
	}
	env.AwaitPrints(client, overHTTP3("page"), "served over HTTP/3")

	env.Attach(home, "web", "blue", "--ip", "10.20.0.200")
	env.ServeIn(home, "web")
	awaitMTU("blue", "1280")
	env.CheckOutput(client, fmt.Sprintf("curl -ksS -m 30 --connect-to ::%s: https://shop.example.com/", cloud.Addr()), "served over HTTP/2")
	if out := env.Transcript(client.Name(), overHTTP3("page")); strings.Contains(out, "served") {
		t.Errorf("HTTP/3 works at an MTU of 1280, unlike in the manual: %s", out)
	}

	env.Sh(cloud, "heddle service rm proxy && heddle network create edge --encrypted && heddle service create edge --network edge"+ports)
	env.Attach(cloud, "proxy", "edge", "--service", "edge", "--gw-priority", "1")
	awaitMTU("edge", "1370")
	env.AwaitPrints(client, overHTTP3("page"), "served over HTTP/3")
	env.AwaitPrints(client, overHTTP3("home"), "web")
}
