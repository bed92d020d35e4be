//go:build linux

package containers

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// A name in a container on both kinds of networks means what it would with Docker's own drivers.
//
//heddle:tier ci engines
func TestNamesBesideDockerBridge(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	h := hosts.Host(2)
	far, stranger := hosts.SetUpLookups(h)
	env := hosts.StartEngines([]*lab.Host{h})
	env.AwaitDockerNetworks(h, "proxy")
	env.Sh(h, "docker network create blog_default && docker network create shop_default")

	const app, mount = "docker exec app", "--volume=/run/lookup:/lookup"
	env.RunContainer(h, "app", "name=blog_default,alias=web", "--network=name=proxy,alias=web", mount)
	env.AwaitLookup(h, app, "web", far, env.ContainerAddr(h, "app", "proxy"))
	env.CheckLookup(h, app, "far", far)
	env.CheckLookup(h, app, "db", stranger)

	env.RunContainer(h, "pg", "name=blog_default,alias=db", "--network=name=shop_default,alias=db")
	blogDB, shopDB := env.ContainerAddr(h, "pg", "blog_default"), env.ContainerAddr(h, "pg", "shop_default")
	env.CheckLookup(h, app, "db", blogDB)
	env.CheckLookup(h, app, "db.proxy", stranger)
	env.CheckLookup(h, app, "example.test", harness.WildcardAddr)

	checkFirstQuery := func(bridge string, want netip.Addr) {
		t.Helper()
		env.CheckLookup(h, fmt.Sprintf("docker run --rm %s --network proxy --network %s %s", mount, bridge, dockerd.Busybox), "db", want)
	}
	checkDoctor := func() {
		t.Helper()
		out := env.Stdout(h, "heddle doctor --format json || true")
		if !strings.Contains(out, "is answered from blog_default for app; use db.") || strings.Contains(out, "the name web") {
			t.Errorf("doctor must report db, and not the replicas of web:\n%s", out)
		}
	}
	checkFirstQuery("blog_default", blogDB)
	checkDoctor()

	// Two containers swap their names while the daemon is down, after a rename that it has seen.
	old := env.RunContainer(h, "site", "proxy", "--link=far:linked", mount)
	env.AwaitLookup(h, "docker exec site", "linked", far)
	env.Docker(h, "rename", "site", "site-old")
	current := env.RunContainer(h, "site", "proxy")
	env.AwaitLookup(h, app, "site", current)
	env.Heddle(h, "attach", "--container", "pg", "--network", "proxy")
	env.Docker(h, "rename", "pg", "postgres")
	env.AwaitShell(env.Host(1), "ip netns exec far getent hosts postgres")
	env.Heddle(h, "detach", "postgres")

	env.StopDaemons(h)
	env.Sh(h, "docker rename site spare && docker rename site-old site && docker rename spare site-old")
	env.StartDaemons(h)
	env.CheckLookup(h, app, "db", blogDB)
	env.AwaitLookup(h, app, "site", old)
	env.AwaitLookup(h, app, "site-old", current)

	env.WriteFile(h, "/run/lookup/no-api.toml", `docker-socket = ""`)
	env.RestartWithFlags(h, "--config", "/run/lookup/no-api.toml")
	env.AwaitLookup(h, app, "far", far)
	checkFirstQuery("shop_default", stranger)
	checkFirstQuery("name=shop_default,gw-priority=1", shopDB)
	checkDoctor()

	env.ApplyPolicy("proxy", `mode = "enforce"`, h)
	env.CheckLookup(h, app, "db", blogDB)
	env.CheckLookup(h, app, "postgres.blog_default", blogDB)
	env.Docker(h, "network", "disconnect", "blog_default", "app")
	env.CheckLookup(h, app, "db", stranger)

	env.Sh(h, "grep example.test /run/lookup/queries && ! grep -Ew 'far|db|web' /run/lookup/queries")
	env.Sh(h, "docker rm -f $(docker ps -q) && docker network rm blog_default shop_default")
}

// Podman lists the name servers of a container's networks in random order, and musl asks all at once.
func TestNamesBesidePodmanBridge(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	far, stranger := env.SetUpLookups(h)
	env.PrepareForRuntimes(h)
	env.UsePodman(h, "netavark")
	env.Heddle(h, "podman", "install")
	env.Sh(h, `set -e
		sed -i 's,helper_binaries_dir = \[,&"/opt/heddle-aardvark/bin"\, ,' /run/lab/podman-netavark.conf
		podman network create -d heddle proxy
		podman network create --subnet 10.89.7.0/24 --subnet fd89:7::/64 local
		podman run -d --name near --network local:ip=10.89.7.99,ip6=fd89:7::99,alias=db busybox sleep 1000
		podman run -d --name app --no-hosts -v /run/lookup:/lookup --network proxy,local busybox sleep 1000`)
	near := []netip.Addr{netip.MustParseAddr("10.89.7.99"), netip.MustParseAddr("fd89:7::99")}

	const app, run = "podman exec app", "podman run --rm -v /run/lookup:/lookup --network "
	env.CheckLookup(h, run+"proxy,local busybox", "near", near...)
	env.CheckLookup(h, run+"local,proxy busybox", "far", far)
	env.CheckLookup(h, run+"proxy busybox", "far.dns.podman", far)
	env.CheckLookup(h, app, "db", append(near, stranger)...)
	env.CheckLookup(h, app, "example.test", harness.WildcardAddr)
	env.CheckOutput(h, app+" nslookup -type=a far. fd89:7::1", far.String())
	env.CheckOutput(h, "heddle doctor --format json || true", "is answered from both for app")

	// A client that keeps its socket, such as nginx, uses Podman's resolver before its container is connected.
	// The container's firewall gives that flow a conntrack entry.
	env.Sh(h, "podman run -d --name late --network local busybox sleep 1000")
	const inLate = "nsenter -n -t $(podman inspect -f '{{.State.Pid}}' late) "
	env.Sh(h, inLate+"nft 'table inet own { chain in { type filter hook input priority 0; iif != lo ct state new meta l4proto udp drop; }; }'")
	askLate := inLate + strings.Join(probe.Args("ask", "-server", "10.89.7.1"), " ")
	env.AwaitShell(h, askLate+" -port 5300 near.dns.podman | grep -F "+near[0].String())
	env.Sh(h, "podman network connect proxy late")
	env.AwaitShell(h, askLate+" far | grep -F "+far.String())
	env.CheckOutput(h, askLate+" -port 5300 far || true", far.String())
	env.CheckOutput(h, askLate+" -port 5300 near.dns.podman", near[0].String())

	// During a restart, a query to Podman's own server waits for heddle's answer.
	env.StopDaemons(h)
	env.Sh(h, "podman exec -d app sh -c 'nslookup -timeout=60 -type=a far. 10.89.7.1 >/lookup/waited'")
	env.AwaitShell(h, app+" netstat -aun | grep -E '^udp +[1-9].* 127.0.0.12:'")
	env.StartDaemons(h)
	env.AwaitShell(h, "grep -F "+far.String()+" /run/lookup/waited")

	// Without the daemon, a container that has no bridge uses the host's resolver.
	const alone = "podman exec alone"
	env.WriteFile(h, "/etc/resolv.conf", "nameserver "+h.Addr().String()+"\n")
	env.Sh(h, "podman run -d --name alone -v /run/lookup:/lookup --network proxy busybox sleep 1000")
	env.Must(h.KillDaemon())
	env.Must(h.DropStoredFDs(t.Context()))
	env.CheckLookup(h, alone, "example.test", harness.WildcardAddr)
	env.CheckOutput(h, "podman exec -e RES_OPTIONS=use-vc alone /lookup/glibc example.test", harness.WildcardAddr.String())

	// Beside a bridge, the first query suspends the redirect.
	env.Sh(h, app+" nslookup -timeout=1 -type=a near. 10.89.7.1 || true")
	env.CheckOutput(h, app+" nslookup -type=a near. 10.89.7.1", near[0].String())
	env.StartDaemons(h)
	env.AwaitLookup(h, app, "db", append(near, stranger)...)
	env.AwaitLookup(h, alone, "far", far)

	// Stopping the daemon does not lift a policy's restriction.
	const askExternal = app + " nslookup -timeout=1 -type=a example.test. 10.89.7.1 2>&1"
	env.Heddle(h, "policy", "apply", "proxy", env.PolicyFile(h, "mode = \"enforce\"\n[[allow]]\nfrom = [\"*\"]\nto = [\"*\"]\n"))
	env.AwaitShell(h, askExternal+" | grep NXDOMAIN")
	env.StopDaemons(h)
	env.Must(h.DropStoredFDs(t.Context()))
	env.CheckOutput(h, askExternal+" || true", "timed out") // a refusal is not enough: the retry may get an answer
	env.CheckOutput(h, alone+" nslookup -timeout=1 -type=a example.test. 2>&1 || true", "timed out")

	// The restriction also holds for a query that reuses the source port of one of heddle's own.
	env.CheckOutput(h, `set -e
		enter="nsenter -n -t $(podman inspect -f '{{.State.Pid}}' app)"
		port=$($enter cat /proc/net/nf_conntrack | grep -v ' zone=53 ' | sed -n 's/.* udp .* src=10.89.7.1 .* sport=53 dport=\([0-9]*\) .*/\1/p' | tail -1)
		range=$($enter sysctl -n net.ipv4.ip_local_port_range)
		$enter sysctl -qw net.ipv4.ip_local_port_range="${port:?} $port"
		`+askExternal+` || true
		$enter sysctl -qw net.ipv4.ip_local_port_range="$range"`, "timed out")
	env.StartDaemons(h)

	// Podman's own resolver keeps the old name until the container restarts, and so does heddle.
	env.Sh(h, "podman rename near other")
	env.CheckOutput(h, "podman exec other nslookup -type=a near. 10.89.7.1", near[0].String())
	env.Sh(h, "podman rm -af -t 0 && podman network rm local proxy")
}
