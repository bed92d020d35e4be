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

// Docker's resolver answers while the daemon is stopped or locked, within the limits of the policy.
func TestDNSWithoutDaemon(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	hosts := harness.StartHosts(t, cluster.Config{Managers: 1})
	h := hosts.Host(1)
	key := harness.UnlockKey(hosts.Heddle(h, "init", "--autolock", "--advertise-addr", h.Addr().String()))

	// Docker reaches a loopback resolver from the host's namespace, where no policy applies.
	upstream, err := h.Start(lab.Command{Args: probe.Args("nameserver", "-at", "127.0.0.1", "-delay", "100ms")})
	hosts.Must(err)
	defer func() { _ = upstream.Kill() }()
	hosts.Sh(h, "echo nameserver 127.0.0.1 >/etc/resolv.conf")
	external := netip.MustParseAddr("192.0.2.53")

	env := hosts.StartEngines([]*lab.Host{h})
	env.Docker(h, "network", "create", "plain")
	addrs, asks := map[string]netip.Addr{}, map[string]string{}
	for _, name := range []string{"free", "strict"} {
		env.Heddle(h, "network", "create", name+"-net")
		env.AwaitShell(h, "docker network inspect "+name+"-net")
		addrs[name] = env.RunContainer(h, name, name+"-net")
		env.Docker(h, "network", "connect", "--alias", name+"-db", "plain", name)
		addrs[name+"-db"] = env.ContainerAddr(h, name, "plain")
		asks[name] = strings.Join(inContainer(env, h, name, probe.Args("ask", "-server", "127.0.0.11")), " ")
	}
	expect := func(container, query string, want any) {
		t.Helper()
		if got, _ := h.Output(t.Context(), "sh", "-c", asks[container]+" "+query+" 2>&1 || true"); !strings.Contains(got, fmt.Sprint(want)) {
			t.Errorf("%s got %q for %s, want %s", container, got, query, want)
		}
	}

	env.Heddle(h, "policy", "apply", "strict-net", env.PolicyFile(h, "mode = \"enforce\"\n[[allow]]\nfrom = [\"*\"]\nto = [\"dns:api.example.test\"]\n"))
	env.AwaitShell(h, strings.Join(inContainer(env, h, "strict", []string{"nft list chain inet heddle-names output"}), " "))

	// A fixed source port has one conntrack entry throughout, like the socket that nginx keeps.
	clients := []string{"", "-tcp", "-port 5300"}
	checkServed := func() {
		t.Helper()
		for name, ask := range asks {
			env.AwaitShell(h, ask+" "+name+".heddle.internal | grep -F "+addrs[name].String())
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

	env.Must(h.StopDaemon())
	env.Must(h.StartDaemon()) // it is locked, and inherits the sockets
	env.AwaitShell(h, "test $(docker exec free netstat -ltun | grep -c 127.0.0.11:)$(docker exec strict netstat -ltun | grep -c 127.0.0.11:) = 22")
	checkFallback()
	env.Sh(h, "echo "+key+" | heddle unlock")
	checkServed()

	env.Must(h.KillDaemon())
	env.Must(h.DropStoredFDs(t.Context()))
	checkFallback()
	env.Must(h.StartDaemon())
	env.Sh(h, "echo "+key+" | heddle unlock")
	checkServed()

	if strings.Contains(h.DaemonLog(), "remove deleted network") {
		t.Error("the locked daemon tried to remove its networks from Docker")
	}

	env.Docker(h, "rm", "-f", "free", "strict")
	env.Docker(h, "network", "rm", "plain")
}
