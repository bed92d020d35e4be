//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// namesWildcard is the upstream's answer to every query.
var namesWildcard = netip.MustParseAddr("192.0.2.7")

// namesSetUp gives h an upstream that answers and logs every query, and the programs glibc and musl in
// /run/lookup. It creates the network proxy, with the workloads far and db on the first host.
func (env testEnv) namesSetUp(h *lab.Host) (far, stranger netip.Addr) {
	env.t.Helper()
	testenv.NeedTools(env.t, "gcc", "musl-gcc", "dnsmasq")
	programs := env.t.TempDir()
	for libc, compiler := range map[string]string{"glibc": "gcc", "musl": "musl-gcc"} {
		out, err := exec.Command(compiler, "-static", "-o", filepath.Join(programs, libc), "testdata/lookup.c").CombinedOutput()
		if err != nil {
			env.t.Fatalf("%s: %v\n%s", compiler, err, out)
		}
	}
	env.sh(h, "cp -r "+programs+" /run/lookup")

	server, err := h.Start(lab.Command{Args: []string{
		"dnsmasq", "-k", "--pid-file", "--no-resolv", "--no-hosts", "--bind-interfaces", "--listen-address=127.0.0.1," + h.Addr().String(),
		"--local=/#/", "--address=/#/" + namesWildcard.String(), "--log-queries", "--log-facility=/run/lookup/queries",
	}})
	env.must(err)
	env.t.Cleanup(func() { _ = server.Kill() })
	env.writeFile(h, "/etc/resolv.conf", "nameserver 127.0.0.1\n")
	env.awaitShell(h, "getent ahostsv4 example.test")

	m := env.Host(1)
	env.heddle(m, "network", "create", "proxy")
	env.heddle(m, "attach", "far", "--network", "proxy", "--alias", "web")
	env.heddle(m, "attach", "db", "--network", "proxy")
	return env.endpoint(m, "far").IPv4.Addr(), env.endpoint(m, "db").IPv4.Addr()
}

// namesDiffer looks up a name with both C libraries, in the container of a command such as "docker exec app".
func namesDiffer(ctx context.Context, h *lab.Host, command, name string, want ...netip.Addr) error {
	out, err := h.Output(ctx, "sh", "-c", fmt.Sprintf("%s sh -c '/lookup/musl %s; /lookup/glibc %[2]s'", command, name))
	var got []netip.Addr
	for word := range strings.FieldsSeq(out) {
		if ip, err := netip.ParseAddr(word); err == nil {
			got = append(got, ip)
		}
	}

	twice := slices.Concat(want, want)
	slices.SortFunc(twice, netip.Addr.Compare)
	slices.SortFunc(got, netip.Addr.Compare)
	if !slices.Equal(got, twice) {
		return fmt.Errorf("%s: got %q (%v), want %v", command, out, err, want)
	}
	return nil
}

func (env testEnv) namesCheck(h *lab.Host, command, name string, want ...netip.Addr) {
	env.t.Helper()
	if err := namesDiffer(env.t.Context(), h, command, name, want...); err != nil {
		env.t.Error(err)
	}
}

func (env testEnv) namesAwait(h *lab.Host, command, name string, want ...netip.Addr) {
	env.t.Helper()
	env.waitFor(slowTimeout, name+" resolves", func(ctx context.Context) error {
		return namesDiffer(ctx, h, command, name, want...)
	})
}

// A name in a container on both kinds of networks means what it would with Docker's own drivers.
func TestNamesBesideDockerBridge(t *testing.T) {
	t.Parallel()
	needDocker(t)
	hosts := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	h := hosts.Host(2)
	far, stranger := hosts.namesSetUp(h)
	env := hosts.startEngines([]*lab.Host{h})
	env.awaitDockerNetworks(h, "proxy")
	env.sh(h, "docker network create blog_default && docker network create shop_default")

	const app, mount = "docker exec app", "--volume=/run/lookup:/lookup"
	env.runContainer(h, "app", "name=blog_default,alias=web", "--network=name=proxy,alias=web", mount)
	env.namesAwait(h, app, "web", far, env.containerAddr(h, "app", "proxy"))
	env.namesCheck(h, app, "far", far)
	env.namesCheck(h, app, "db", stranger)

	env.runContainer(h, "pg", "name=blog_default,alias=db", "--network=name=shop_default,alias=db")
	blogDB, shopDB := env.containerAddr(h, "pg", "blog_default"), env.containerAddr(h, "pg", "shop_default")
	env.namesCheck(h, app, "db", blogDB)
	env.namesCheck(h, app, "db.proxy", stranger)
	env.namesCheck(h, app, "example.test", namesWildcard)

	checkFirstQuery := func(bridge string, want netip.Addr) {
		t.Helper()
		env.namesCheck(h, fmt.Sprintf("docker run --rm %s --network proxy --network %s %s", mount, bridge, dockerd.Busybox), "db", want)
	}
	checkDoctor := func() {
		t.Helper()
		out := env.stdout(h, "heddle doctor --format json || true")
		if !strings.Contains(out, "is answered from blog_default for app; use db.") || strings.Contains(out, "the name web") {
			t.Errorf("doctor must report db, and not the replicas of web:\n%s", out)
		}
	}
	checkFirstQuery("blog_default", blogDB)
	checkDoctor()

	// Two containers swap their names while the daemon is down, after a rename that it has seen.
	old := env.runContainer(h, "site", "proxy", "--link=far:linked", mount)
	env.namesAwait(h, "docker exec site", "linked", far)
	env.docker(h, "rename", "site", "site-old")
	current := env.runContainer(h, "site", "proxy")
	env.namesAwait(h, app, "site", current)
	env.heddle(h, "attach", "--container", "pg", "--network", "proxy")
	env.docker(h, "rename", "pg", "postgres")
	env.awaitShell(env.Host(1), "ip netns exec far getent hosts postgres")
	env.heddle(h, "detach", "postgres")

	env.stopDaemons(h)
	env.sh(h, "docker rename site spare && docker rename site-old site && docker rename spare site-old")
	env.startDaemons(h)
	env.namesCheck(h, app, "db", blogDB)
	env.namesAwait(h, app, "site", old)
	env.namesAwait(h, app, "site-old", current)

	env.writeFile(h, "/run/lookup/no-api.toml", `docker-socket = ""`)
	env.restartWithFlags(h, "--config", "/run/lookup/no-api.toml")
	env.namesAwait(h, app, "far", far)
	checkFirstQuery("shop_default", stranger)
	checkFirstQuery("name=shop_default,gw-priority=1", shopDB)
	checkDoctor()

	env.applyPolicy("proxy", `mode = "enforce"`, h)
	env.namesCheck(h, app, "db", blogDB)
	env.namesCheck(h, app, "postgres.blog_default", blogDB)
	env.docker(h, "network", "disconnect", "blog_default", "app")
	env.namesCheck(h, app, "db", stranger)

	env.sh(h, "grep example.test /run/lookup/queries && ! grep -Ew 'far|db|web' /run/lookup/queries")
	env.sh(h, "docker rm -f $(docker ps -q) && docker network rm blog_default shop_default")
}

// Podman lists the name servers of a container's networks in random order, and musl asks all at once.
func TestNamesBesidePodmanBridge(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	far, stranger := env.namesSetUp(h)
	env.prepareForRuntimes(h)
	env.usePodman(h, "netavark")
	env.heddle(h, "podman", "install")
	env.sh(h, `set -e
		sed -i 's,helper_binaries_dir = \[,&"/opt/heddle-aardvark/bin"\, ,' /run/lab/podman-netavark.conf
		podman network create -d heddle proxy
		podman network create --subnet 10.89.7.0/24 --subnet fd89:7::/64 local
		podman run -d --name near --network local:ip=10.89.7.99,ip6=fd89:7::99,alias=db busybox sleep 1000
		podman run -d --name app --no-hosts -v /run/lookup:/lookup --network proxy,local busybox sleep 1000`)
	near := []netip.Addr{netip.MustParseAddr("10.89.7.99"), netip.MustParseAddr("fd89:7::99")}

	const app, run = "podman exec app", "podman run --rm -v /run/lookup:/lookup --network "
	env.namesCheck(h, run+"proxy,local busybox", "near", near...)
	env.namesCheck(h, run+"local,proxy busybox", "far", far)
	env.namesCheck(h, run+"proxy busybox", "far.dns.podman", far)
	env.namesCheck(h, app, "db", append(near, stranger)...)
	env.namesCheck(h, app, "example.test", namesWildcard)
	env.checkOutput(h, app+" nslookup -type=a far. fd89:7::1", far.String())
	env.checkOutput(h, "heddle doctor --format json || true", "is answered from both for app")

	// During a restart, a query to Podman's own server waits for heddle's answer.
	env.stopDaemons(h)
	env.sh(h, "podman exec -d app sh -c 'nslookup -timeout=60 -type=a far. 10.89.7.1 >/lookup/waited'")
	env.awaitShell(h, app+" netstat -aun | grep -E '^udp +[1-9].* 127.0.0.12:'")
	env.startDaemons(h)
	env.awaitShell(h, "grep -F "+far.String()+" /run/lookup/waited")

	// Without the daemon, a container that has no bridge uses the host's resolver.
	const alone = "podman exec alone"
	env.writeFile(h, "/etc/resolv.conf", "nameserver "+h.Addr().String()+"\n")
	env.sh(h, "podman run -d --name alone -v /run/lookup:/lookup --network proxy busybox sleep 1000")
	env.must(h.KillDaemon())
	env.must(h.DropStoredFDs(t.Context()))
	env.namesCheck(h, alone, "example.test", namesWildcard)
	env.checkOutput(h, "podman exec -e RES_OPTIONS=use-vc alone /lookup/glibc example.test", namesWildcard.String())

	// Beside a bridge, the first query suspends the redirect.
	env.sh(h, app+" nslookup -timeout=1 -type=a near. 10.89.7.1 || true")
	env.checkOutput(h, app+" nslookup -type=a near. 10.89.7.1", near[0].String())
	env.startDaemons(h)
	env.namesAwait(h, app, "db", append(near, stranger)...)
	env.namesAwait(h, alone, "far", far)

	// Stopping the daemon does not lift a policy's restriction.
	const askExternal = app + " nslookup -timeout=1 -type=a example.test. 10.89.7.1 2>&1"
	env.heddle(h, "policy", "apply", "proxy", env.policyFile(h, "mode = \"enforce\"\n[[allow]]\nfrom = [\"*\"]\nto = [\"*\"]\n"))
	env.awaitShell(h, askExternal+" | grep NXDOMAIN")
	env.stopDaemons(h)
	env.must(h.DropStoredFDs(t.Context()))
	env.sh(h, askExternal+" | grep -E 'refused|timed out'")
	env.sh(h, alone+" nslookup -timeout=1 -type=a example.test. 2>&1 | grep -E 'refused|timed out'")
	env.startDaemons(h)

	// Podman's own resolver keeps the old name until the container restarts, and so does heddle.
	env.sh(h, "podman rename near other")
	env.checkOutput(h, "podman exec other nslookup -type=a near. 10.89.7.1", near[0].String())
	env.sh(h, "podman rm -af -t 0 && podman network rm local proxy")
}
