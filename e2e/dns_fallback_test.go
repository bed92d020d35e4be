//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// Docker's resolver answers while the daemon is stopped or locked, within the limits of the policy.
func TestDNSWithoutDaemon(t *testing.T) {
	t.Parallel()
	needDocker(t)
	hosts := startHosts(t, cluster.Config{Managers: 1})
	h := hosts.Host(1)
	key := unlockKey(hosts.heddle(h, "init", "--autolock", "--advertise-addr", h.Addr().String()))

	// Docker reaches a loopback resolver from the host's namespace, where no policy applies.
	upstream, err := h.Start(lab.Command{Args: probe.Args("nameserver", "-at", "127.0.0.1", "-delay", "100ms")})
	hosts.must(err)
	defer func() { _ = upstream.Kill() }()
	hosts.sh(h, "echo nameserver 127.0.0.1 >/etc/resolv.conf")
	external := netip.MustParseAddr("192.0.2.53")

	env := hosts.startEngines([]*lab.Host{h})
	env.docker(h, "network", "create", "plain")
	addrs, asks := map[string]netip.Addr{}, map[string]string{}
	for _, name := range []string{"free", "strict"} {
		env.heddle(h, "network", "create", name+"-net")
		env.awaitShell(h, "docker network inspect "+name+"-net")
		addrs[name] = env.runContainer(h, name, name+"-net")
		env.docker(h, "network", "connect", "--alias", name+"-db", "plain", name)
		addrs[name+"-db"] = env.containerAddr(h, name, "plain")
		asks[name] = strings.Join(env.inContainer(h, name, probe.Args("ask", "-server", "127.0.0.11")), " ")
	}
	expect := func(container, query string, want any) {
		t.Helper()
		if got, _ := h.Output(t.Context(), "sh", "-c", asks[container]+" "+query+" 2>&1 || true"); !strings.Contains(got, fmt.Sprint(want)) {
			t.Errorf("%s got %q for %s, want %s", container, got, query, want)
		}
	}

	env.heddle(h, "policy", "apply", "strict-net", env.policyFile(h, "mode = \"enforce\"\n[[allow]]\nfrom = [\"*\"]\nto = [\"dns:api.example.test\"]\n"))
	env.awaitShell(h, strings.Join(env.inContainer(h, "strict", []string{"nft list chain inet heddle-names output"}), " "))

	// A fixed source port has one conntrack entry throughout, like the socket that nginx keeps.
	clients := []string{"", "-tcp", "-port 5300"}
	checkServed := func() {
		t.Helper()
		for name, ask := range asks {
			env.awaitShell(h, ask+" "+name+".heddle.internal | grep -F "+addrs[name].String())
		}
		for _, client := range clients {
			expect("free", client+" free.heddle.internal", addrs["free"])
			expect("strict", client+" www.example.test", "NXDOMAIN")
		}
	}
	checkFallback := func() {
		t.Helper()
		for _, client := range clients {
			expect("free", client+" strict-db", addrs["strict-db"])
			expect("strict", client+" www.example.test", "connection refused")
		}
		expect("free", "www.example.test", external)
		expect("strict", "free-db", addrs["free-db"])
	}

	checkServed()
	expect("free", "-parallel 100 www.example.test", external)
	expect("free", "-parallel 500 www.example.test", external)

	env.must(h.StopDaemon())
	env.must(h.StartDaemon()) // it is locked, and inherits the sockets
	env.awaitShell(h, "test $(docker exec free netstat -ltun | grep -c 127.0.0.11:)$(docker exec strict netstat -ltun | grep -c 127.0.0.11:) = 22")
	checkFallback()
	env.sh(h, "echo "+key+" | heddle unlock")
	checkServed()

	env.must(h.KillDaemon())
	env.must(h.DropStoredFDs(t.Context()))
	checkFallback()
	env.must(h.StartDaemon())
	env.sh(h, "echo "+key+" | heddle unlock")
	checkServed()

	if strings.Contains(h.DaemonLog(), "remove deleted network") {
		t.Error("the locked daemon tried to remove its networks from Docker")
	}

	env.docker(h, "rm", "-f", "free", "strict")
	env.docker(h, "network", "rm", "plain")
}
