//go:build linux

package containers

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// dnsClient sends queries from a container's namespace.
type dnsClient struct {
	env    harness.Env
	h      *lab.Host
	enter  string // the prefix of a command
	server string
}

func newDNSClient(env harness.Env, h *lab.Host, engine, container, server string) dnsClient {
	pid := strings.TrimSpace(env.Shell(h.Name(), engine+" inspect -f '{{.State.Pid}}' "+container))
	return dnsClient{env: env, h: h, enter: "nsenter -n -t " + pid + " ", server: server}
}

func (c dnsClient) ask(query string) string {
	return c.enter + strings.Join(probe.Args("ask", "-server", c.server), " ") + " " + query
}

func (c dnsClient) await(query string, want any) {
	c.env.T.Helper()
	c.env.AwaitShell(c.h, fmt.Sprintf("%s | grep -Ex '(NOERROR )?%s'", c.ask(query), want))
}

// expect repeats the query, because an engine shuffles its answers.
func (c dnsClient) expect(query string, want any) {
	c.env.T.Helper()
	got, _ := c.h.Output(c.env.T.Context(), "sh", "-c", c.ask("-parallel 10 "+query)+" 2>&1 || true")
	if got = strings.TrimPrefix(strings.TrimSpace(got), "NOERROR "); got != fmt.Sprint(want) {
		c.env.T.Errorf("got %q for %s, want %s", got, query, want)
	}
}

// awaitSubstitute waits until the kernel replaces some address with ip.
func (c dnsClient) awaitSubstitute(ip netip.Addr) {
	c.env.T.Helper()
	hex := strings.TrimLeft(fmt.Sprintf("%x", ip.AsSlice()), "0")
	c.env.AwaitShell(c.h, c.enter+"nft list table inet heddle-names | grep 'set 0x"+hex+"'")
}

// Without the daemon, Docker's answers omit what the services excluded last.
//
//heddle:tier ci engines
func TestDockerAnswersFollowServices(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	hosts := harness.StartHosts(t, cluster.Config{Managers: 1})
	h := hosts.Host(1)
	hosts.Heddle(h, "init", "--advertise-addr", h.Addr().String())
	upstream, err := h.Start(lab.Command{Args: probe.Args("nameserver", "-at", "127.0.0.1")})
	hosts.Must(err)
	defer func() { _ = upstream.Kill() }()
	hosts.Sh(h, "echo nameserver 127.0.0.1 >/etc/resolv.conf")
	const public, external = "192.0.2.53", "192.0.2.10"
	longAlias := strings.Repeat(strings.Repeat("x", 59)+".", 4) + "test"

	env := hosts.StartEngines([]*lab.Host{h})
	env.Sh(h, `set -e
		heddle network create shop --subnet 10.9.0.0/24 --subnet fd09::/64
		heddle service create db --network shop --endpoint-mode dnsrr --port 80 --health tcp
		heddle service create web --network shop --port 80 --alias www.example.test --alias '*.apps.example.test'
		heddle service create cache --network shop --external `+external+` --alias cache.example.test --alias `+longAlias+`
		heddle attach primary --network shop --service db --ip 10.9.0.50 --ip6 fd09::50
		docker network create plain`)
	env.ServeIn(h, "primary") // Docker does not know it, like a container on another host
	env.AwaitShell(h, "docker network inspect shop")
	run := func(name, options string) netip.Addr {
		env.Sh(h, "docker run -d --name "+name+" --network name=shop,"+options+" busybox sleep 1000")
		return env.ContainerAddr(h, name, "shop")
	}
	standby := run("standby", "alias=db,alias=cache,alias=cache.example.test,driver-opt=service=db")
	web1 := run("web1", "alias=web,alias=pool,alias=own.apps.example.test,driver-opt=service=web")
	web2 := run("web2", "alias=web,alias=pool,driver-opt=service=web")
	env.Sh(h, "docker network connect --alias db plain standby && docker network connect --gw-priority 1 plain web2")

	client := newDNSClient(hosts, h, "docker", "web1", "127.0.0.11")
	bridged := newDNSClient(hosts, h, "docker", "web2", "127.0.0.11")
	env.Sh(h, bridged.enter+"sh -c 'echo 0 >/proc/sys/net/ipv4/tcp_timestamps'")
	client.await("db", "10.9.0.50")
	env.Heddle(h, "endpoint", "drain", "web2")
	client.awaitSubstitute(web1)
	bridged.awaitSubstitute(web1)
	client.await("-tcp a.apps.example.test", "10.9.0.[0-9]+") // heddle's own answers stay

	env.Must(h.KillDaemon())
	env.Must(h.DropStoredFDs(t.Context()))
	for _, proto := range []string{"", "-tcp "} {
		for query, want := range map[string]any{
			"db": "10.9.0.50", "dB.shop": "10.9.0.50", "-type AAAA DB": "fd09::50",
			"cache": external, "-type AAAA cache": "NOERROR", "cache.example.test": external,
			"web": web1, "pool": web1, "own.apps.example.test": web1, "web2": web2, "standby": standby,
		} {
			client.expect(proto+query, want)
		}
		bridged.expect(proto+"db", "10.9.0.50")
	}
	for query, want := range map[string]string{
		"WWW.example.test": "SERVFAIL", "a.b.Apps.example.test": "SERVFAIL", longAlias: "SERVFAIL",
		"apps.example.test": public, "myapps.example.test": public, "db.example.test": public,
	} {
		client.expect(query, want)
	}
	env.Sh(h, "docker exec web1 wget -qO- http://db/")

	// A workload may save and restore its ruleset.
	env.Sh(h, client.enter+`sh -ec 'saved=$(nft list table inet heddle-names); nft delete table inet heddle-names; echo "$saved" | nft -f -'`)
	client.expect("Db", "10.9.0.50")
	client.expect("-tcp -type AAAA db", "fd09::50")
	client.expect("a.apps.example.test", "SERVFAIL")

	during, err := h.Start(lab.Command{Args: []string{"sh", "-c", "exec " + bridged.ask("-every 10ms -wait 1s db >/run/during 2>&1")}})
	env.Must(err)
	defer func() { _ = during.Kill() }()
	env.AwaitShell(h, "docker exec web2 netstat -un | grep -F 127.0.0.11:53")
	env.Must(h.StartDaemon())
	bridged.await("db.heddle.internal", "10.9.0.50")
	env.Must(during.Stop())
	<-during.Done() // its exit code would also count a slow answer
	env.Sh(h, "cat /run/during >&2 && grep -F 10.9.0.50 /run/during && ! grep -wF -e "+standby.String()+" -e "+
		env.ContainerAddr(h, "standby", "plain").String()+" /run/during")

	env.Heddle(h, "service", "rm", "cache")
	env.Heddle(h, "detach", "primary")
	client.await("cache", standby)
	bridged.await("db", "NOERROR")
	env.Must(h.StopDaemon())
	env.Must(h.DropStoredFDs(t.Context()))
	client.expect("cache", standby)
	bridged.expect("db", "NOERROR")

	env.Must(h.StartDaemon())
	env.Sh(h, "docker rm -f standby web1 web2 && docker network rm plain")
}

// Podman's resolver knows a backend only by its address on a bridge.
func TestPodmanAnswersFollowServices(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	env.SetUpLookups(h)
	env.WriteFile(h, "/etc/resolv.conf", "nameserver "+h.Addr().String()+"\n")
	env.PrepareForRuntimes(h)
	env.UsePodman(h, "netavark")
	env.Sh(h, `set -e
		heddle podman install
		heddle network create shop --subnet 10.9.0.0/24
		heddle service create db --network shop --endpoint-mode dnsrr --alias db.example.test
		heddle attach primary --network shop --service db --ip 10.9.0.50
		sed -i 's,helper_binaries_dir = \[,&"/opt/heddle-aardvark/bin"\, ,' /run/lab/podman-netavark.conf
		podman network create -d heddle shop
		podman network create --subnet 10.89.7.0/24 local
		podman run -d --name standby --network shop:service=db --network local:ip=10.89.7.99,alias=db busybox sleep 1000
		podman run -d --name alone --network shop busybox sleep 1000
		heddle endpoint drain standby`)
	primary := netip.MustParseAddr("10.9.0.50")
	bridged := newDNSClient(env, h, "podman", "standby", "10.89.7.1")
	alone := newDNSClient(env, h, "podman", "alone", "10.9.0.1")
	bridged.awaitSubstitute(primary)
	bridged.expect("db.example.test", primary)
	alone.expect("db.example.test", primary)
	bridged.await("-port 5300 db", primary) // like a client that keeps its socket

	env.Must(h.KillDaemon())
	env.Must(h.DropStoredFDs(t.Context()))
	bridged.await("standby", "10.89.7.99")
	env.CheckOutput(h, bridged.ask("-port 5300 db"), primary.String())
	for _, query := range []string{"db", "DB.dns.podman", "-tcp db"} {
		bridged.expect(query, primary)
	}
	for _, client := range []dnsClient{bridged, alone} {
		client.expect("db.example.test", "SERVFAIL")
		client.expect("-tcp db.example.test", "SERVFAIL")
		client.expect("example.test", harness.WildcardAddr)
	}
	env.Sh(h, `set -e; for ns in /run/netns/*; do
		saved=$(nsenter --net=$ns nft list table inet heddle-names) || continue
		echo "$saved" | unshare -n nft -f -
	done`)

	env.StartDaemons(h)
	alone.await("db.example.test", primary)
	bridged.await("-port 5300 db.example.test", primary)
	env.Sh(h, "podman rm -af -t 0 && podman network rm local shop")
}
