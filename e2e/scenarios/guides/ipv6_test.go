//go:build linux

package guides

import (
	"fmt"
	"regexp"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

const (
	n1IPv6      = "2001:db8::1"
	visitorIPv6 = "2001:db8::4"

	// ipv4Examples is the last commit whose examples have no network for IPv6.
	ipv4Examples = "d9820471703162e5fb97b4aa5aef20b25ff3b2fb"
)

func connectOverIPv6(env harness.Env, n1, client *lab.Host) {
	for h, addr := range map[*lab.Host]string{n1: n1IPv6, client: visitorIPv6} {
		env.MarkModified(h)
		env.Sh(h, "ip addr add "+addr+"/64 dev eth0 nodad")
	}
}

// addIPv6 gives n1 and the client global addresses, and turns IPv6 off on n2. The client also gets a web server.
func (env httpsEnv) addIPv6() {
	connectOverIPv6(env.Env, env.Host(1), env.client)
	env.MarkModified(env.Host(2))
	env.Sh(env.Host(2), "sysctl -q net.ipv6.conf.all.disable_ipv6=1 net.ipv6.conf.default.disable_ipv6=1")
	server, err := env.client.Start(lab.Command{Args: []string{"busybox", "httpd", "-f", "-p", "8099", "-h", "/etc"}})
	env.Must(err)
	env.T.Cleanup(func() { env.Must(server.Kill()) })
}

// checkProxyEgress checks whether n1's proxy reaches the client's web server, which no policy allows.
func (env httpsEnv) checkProxyEgress(want bool) {
	env.T.Helper()
	pid := env.Stdout(env.Host(1), "docker inspect -f '{{.State.Pid}}' "+shopContainers(env.Env, env.Host(1), "proxy"))
	timeout, reply := 1, "curl: (28)"
	if want {
		timeout, reply = 30, env.client.Name()
	}
	for _, addr := range []string{env.client.Addr().String(), "[" + visitorIPv6 + "]"} {
		env.CheckOutput(env.Host(1), fmt.Sprintf("nsenter -n -t %s curl -sS -m %d http://%s:8099/hostname", pid, timeout, addr), reply)
	}
}

// checkIPv6Visitor stops n1's proxy for a while. The others' hosts have no IPv6 address.
func (env httpsEnv) checkIPv6Visitor() {
	env.T.Helper()
	n1 := env.Host(1)
	proxy := shopContainers(env.Env, n1, "proxy")
	visit := "curl -fsS -m 5 --connect-to '::[" + n1IPv6 + "]:' " + httpsURL
	env.CheckOutput(env.client, visit, " for "+visitorIPv6)
	env.Sh(n1, "docker stop -t 0 "+proxy)
	env.AwaitPrints(env.client, visit, " for "+visitorIPv6)
	env.Sh(n1, "docker start "+proxy)
	env.AwaitShell(n1, "docker ps -qf health=healthy | grep "+proxy)
}

// The lines that the note about IPv4-only ports prints for a stack let IPv6 clients in.
func TestIPv4OnlyStackGetsLines(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Spare: 1})
	h, client := hosts.Host(1), hosts.Host(2)
	env := hosts.StartEngines([]*lab.Host{h})
	env.ImportNginx(h)
	env.AllowSSH(client, h)
	connectOverIPv6(hosts, h, client)
	rollOut := func(inService, inNetworks string) {
		env.WriteFile(client, "/etc/compose.yaml", fmt.Sprintf(`name: hello
x-heddle: {hosts: [n1], stack: true}
configs:
  web: {content: "server { listen 80; listen [::]:80; return 200 $$remote_addr; }"}
services:
  web:
    image: nginx:alpine
    ports: ["8080:80"]
    configs: [{source: web, target: /etc/nginx/conf.d/default.conf}]
    deploy: {update_config: {monitor: 100ms}}
    %s
networks: {%s}
`, inService, inNetworks))
		env.Sh(client, "heddle rollout -f /etc/compose.yaml")
	}
	visit := "curl -fsS -m 2 http://[" + n1IPv6 + "]:8080"

	rollOut("", "")
	env.CheckOutput(client, visit, "curl: (")
	note := env.Transcript(h.Name(), "heddle doctor -v | tr -s '\n ' ' '")
	lines := regexp.MustCompile("has no IPv6 subnet[^`]*`([^`]+)` to the Compose file's networks[^`]*`([^`]+)`").FindStringSubmatch(note)
	if lines == nil {
		t.Fatalf("the note has no lines for the Compose file:\n%s", note)
	}

	rollOut(lines[2], lines[1])
	env.AwaitPrints(client, visit, visitorIPv6)
	env.CheckOutput(client, fmt.Sprintf("curl -fsS -m 5 http://%s:8080", h.Addr()), client.Addr().String())
	env.Sh(h, "! heddle doctor -v | grep 'has no IPv6 subnet'")
}

// useExample replaces the client's files with those of an example at a commit, or in the checkout.
func (env httpsEnv) useExample(example, commit string) {
	script := `cp ../../../deploy/examples/"$1"/* "$2"`
	if commit != "" {
		script = `git -C ../../.. archive "$3:deploy/examples/$1" | tar -x -C "$2"`
	}
	env.Must(runLocally(script, example, env.client.Path("/etc/shop"), commit))
}

// A deployment of the older example is warned about the new network's policy, and keeps its allowlist and certificates.
//
//heddle:tier release
func TestShopGainsIPv6(t *testing.T) {
	harness.Parallel(t)
	env := startHTTPSHosts(t, "shop", dockerd.Caddy)
	env.Must(env.Engines[env.Host(3)].ImportPostgres(t.Context(), harness.NeedPostgres(t)))
	env.addIPv6()
	env.useExample("shop", ipv4Examples)
	env.Must(env.Form(t.Context()))
	env.onClient("heddle rollout && " + applyOnN1)
	env.onClient("heddle -H ssh://n1 service update shop_default/shop_proxy --allow-from 192.168.77.0/24,2001:db8::/32")

	env.useExample("shop", "")
	env.CheckOutput(env.client, inShop+applyOnN1, `network "shop_edge" not found`)
	env.CheckOutput(env.client, inShop+"heddle rollout --strict", "plan: create network shop_edge (ipv6",
		"from shop_default to shop_edge, which has no policy", "no container was changed")
	env.onClient("heddle rollout && " + applyOnN1)
	env.CheckOutput(env.Host(1), "heddle service inspect shop_edge/shop_proxy", "192.168.77.0/24")
	env.checkSite(1, env.nodes...)
	env.checkProxyEgress(false)
	env.checkIssued(3)
	env.checkIPv6Visitor()
}

// A deployment of the older example stays as it is until --prune moves its ports.
//
//heddle:tier release
func TestTraefikGainsIPv6(t *testing.T) {
	harness.Parallel(t)
	env := startHTTPSHosts(t, "traefik", dockerd.Traefik)
	env.WriteFile(env.client, "/etc/shop/.env", "DNS_PROVIDER=httpreq\nDNS_DELAY=1s\nHTTPREQ_ENDPOINT=https://"+pebbleDNSAPI+"\n")
	env.addIPv6()
	env.useExample("traefik", ipv4Examples)
	env.Must(env.Form(t.Context()))
	env.onClient(applyOnN1 + " && heddle rollout --hosts n1,n2")
	env.checkSite(1, env.nodes...)

	env.useExample("traefik", "")
	env.CheckOutput(env.client, inShop+"heddle rollout --hosts n1,n2", "network shop_edge not found", "no container was changed")
	env.CheckOutput(env.client, inShop+applyOnN1, "service shop/proxy has port 443/tcp", "use --prune")
	env.checkSite(1, env.nodes...)
	env.CheckOutput(env.client, inShop+applyOnN1+" --prune", "removing service shop/proxy cuts its clients off", "create policy of network shop_edge")
	env.onClient("heddle rollout --hosts n1,n2")
	env.checkSite(1, env.nodes...)
	env.checkProxyEgress(false)
	env.checkIPv6Visitor()
}
