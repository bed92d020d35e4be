//go:build linux

package containers

import (
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// The options of Podman's own bridge have their effect in a heddle network.
func TestPodmanNetworkOptions(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "dnsmasq")
	env, h, server := harness.StartEgressCluster(t)
	env.PrepareForRuntimes(h)
	env.UsePodman(h, "netavark")
	env.Heddle(h, "podman", "install")

	for _, c := range []struct {
		name string
		run  func(env harness.Env, h, server *lab.Host)
	}{
		{"routes", testPodmanRoutes},
		{"recreate", testPodmanRecreate},
		{"ports", testPodmanPortsMove},
		{"dns", testPodmanDNSServers},
	} {
		t.Run(c.name, func(t *testing.T) {
			env := env.InSubtest(t)
			defer env.Sh(h, "podman rm -af -t 0")
			c.run(env, h, server)
		})
	}
}

func testPodmanRoutes(env harness.Env, h, _ *lab.Host) {
	env.Sh(h, `set -e
		podman network create -d heddle -o isolate=true -o metric=200 -o mtu=1300 --subnet 10.71.0.0/24 --ip-range 10.71.0.50-10.71.0.70 --disable-dns slow
		podman network create -d heddle -o no_default_route=1 --subnet 10.72.0.0/24 --route 10.99.0.0/24,10.72.0.250,120 --disable-dns side
		podman run -d --name job --network slow,side --dns 192.0.2.53 busybox sleep 1000`)
	env.RestartDaemon(h)

	env.CheckOutput(h, "podman exec job sh -c 'ip addr; ip route; echo defaults=$(ip route | grep -c default); cat /etc/resolv.conf'",
		"10.71.0.50/24 brd 10.71.0.255", "mtu 1300", "default via 10.71.0.1", "metric 200", "defaults=1",
		"10.99.0.0/24 via 10.72.0.250", "metric 120", "nameserver 192.0.2.53")
	env.CheckOutput(h, "podman network create -d heddle --ipam-driver none bare", "--ipam-driver none has no effect")
}

func testPodmanRecreate(env harness.Env, h, _ *lab.Host) {
	const again = "podman network rm again && podman network create -d heddle again && heddle network inspect again"
	env.Sh(h, "podman network create -d heddle --internal -o mtu=1300 again && heddle attach user --network again")
	env.CheckOutput(h, again, "is in use by", `"Internal": true`)
	env.Heddle(h, "detach", "user")
	env.CheckOutput(h, again, `"Internal": false`)
	env.CheckOutput(h, "podman run --rm --network again busybox ip route", "default via")
}

func testPodmanPortsMove(env harness.Env, h, client *lab.Host) {
	env.Sh(h, `set -e
		podman network create -d heddle one; podman network create -d heddle two; podman network create -d heddle --internal closed
		podman run -d --name web --network one,closed -p 8080:80 busybox httpd -f
		podman network connect two web; podman network disconnect one web`)
	awaitIndexPage(env, client, h, 8080)
	env.Sh(h, "podman network reload web")
	awaitIndexPage(env, client, h, 8080)
}

// podmanBackground runs a command until the test ends.
func podmanBackground(env harness.Env, h *lab.Host, args ...string) {
	p, err := h.Start(lab.Command{Args: args})
	env.Must(err)
	env.T.Cleanup(func() { _ = p.Signal(unix.SIGTERM); <-p.Done() })
}

func testPodmanDNSServers(env harness.Env, h, server *lab.Host) {
	// Each server gives another answer.
	remote, local := server.Addr().String(), "127.0.0.77"
	const fromRemote, fromLocal = "192.0.2.1", "192.0.2.2"
	serve := func(on *lab.Host, at, answer string) {
		podmanBackground(env, on, "dnsmasq", "-d", "-R", "-z", "-a", at, "--address=/which.test/"+answer)
		env.AwaitPrints(h, "busybox nslookup -type=a which.test "+at, answer)
	}
	serve(server, remote, fromRemote)
	serve(h, local, fromLocal)
	const lookup = " nslookup -type=a which.test."

	env.Sh(h, "podman network create -d heddle --dns "+remote+" named && podman run -d --name job --network named busybox sleep 1000")
	env.RestartDaemon(h)
	env.CheckOutput(h, "podman exec job"+lookup, fromRemote)
	env.Sh(h, "podman exec job ping -c 1 job.named")

	env.WriteFile(h, "/run/lab/dns.conf", fmt.Sprintf("[containers]\ndns_servers = [%q]\n", local))
	env.CheckOutput(h, "CONTAINERS_CONF_OVERRIDE=/run/lab/dns.conf podman run --rm --network named busybox"+lookup, fromLocal)

	env.Sh(h, "mkdir -p /run/podman && podman run -d --name own --network named --dns "+local+" busybox sleep 1000")
	env.CheckOutput(h, "heddle status", "ignoring --dns of container own", "podman.socket")
	podmanBackground(env, h, "podman", "system", "service", "-t", "0", "unix:///run/podman/podman.sock")
	env.AwaitPrints(h, "podman exec own"+lookup, fromLocal)
	env.CheckOutput(h, "podman run --rm --network named --dns "+local+" busybox"+lookup, fromLocal)

	env.Sh(h, "podman network update named --dns-drop "+remote+" --dns-add "+local+" && podman rm -f -t 0 own")
	env.AwaitPrints(h, "podman exec job"+lookup, fromLocal)

	// The policy allows only the second server.
	const names = "[[allow]]\nfrom = [\"*\"]\nto = [\"dns:which.test\"]\nports = [\"443/tcp\"]\n"
	env.WriteFile(server, "/run/lab/names.toml", names)
	env.WriteFile(server, "/run/lab/server.toml", names+fmt.Sprintf("[[allow]]\nfrom = [\"*\"]\nto = [\"%s/32\"]\nports = [\"53/udp\"]\n", remote))
	env.Heddle(server, "policy", "apply", "named", "/run/lab/names.toml")
	env.AwaitPrints(h, "heddle status", "ignoring the DNS servers")
	env.Heddle(server, "policy", "apply", "named", "/run/lab/server.toml")
	env.AwaitShell(h, "! heddle status 2>&1 | grep 'ignoring the DNS servers'")
	env.CheckOutput(h, "podman run --rm --network named --dns "+local+" --dns "+remote+" busybox"+lookup, fromRemote)
}
