//go:build linux

package containers

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// A container that flushes its firewall loses Docker's rules for port 53, but no names.
//
//heddle:tier ci engines
func TestDNSSurvivesFlushInContainer(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := hosts.Host(1)
	upstream, err := h.Start(lab.Command{Args: probe.Args("nameserver", "-at", "127.0.0.1")})
	hosts.Must(err)
	defer func() { _ = upstream.Kill() }()
	hosts.Sh(h, "echo nameserver 127.0.0.1 >/etc/resolv.conf")

	env := hosts.StartEngines([]*lab.Host{h}, "--live-restore")
	env.CreateSharedNetwork("blue")
	env.AwaitShell(h, "docker network inspect blue")
	addr := env.RunContainer(h, "vpn", "blue").String()
	enter := strings.Join(inContainer(env, h, "vpn", nil), " ") + " "
	ask := enter + strings.Join(probe.Args("ask", "-server", "127.0.0.11"), " ")
	checkNames := func() {
		t.Helper()
		for _, transport := range []string{" ", " -tcp "} {
			env.CheckOutput(h, ask+transport+"www.example.test", "192.0.2.53")
			env.CheckOutput(h, ask+transport+"vpn.heddle.internal", addr)
		}
	}
	env.AwaitPrints(h, ask+" vpn.heddle.internal", addr)
	checkNames()

	env.Must(env.Engines[h].Stop()) // its resolver returns on other ports
	env.Must(env.Engines[h].Start(t.Context()))
	checkNames()

	// Without Docker's rules, a server of the container's own gets what is sent to port 53.
	own, err := h.Start(lab.Command{Args: inContainer(env, h, "vpn", probe.Args("hold", "53/udp"))})
	env.Must(err)
	env.AwaitShell(h, enter+"ss -Hlun | grep -w 53")
	env.Sh(h, enter+"nft flush ruleset ip")
	checkNames()
	env.Must(own.Kill())

	env.Sh(h, enter+"nft flush ruleset")
	env.RestartDaemon(h)
	env.AwaitPrints(h, ask+" vpn.heddle.internal", addr)
	checkNames()
	env.Docker(h, "rm", "-f", "vpn")
}

// A member that is not healthy finds itself beside a healthy peer, from its first query on.
func TestMemberFindsItselfUnderSharedAlias(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	other, h := hosts.Host(1), hosts.Host(2)
	env := hosts.StartEngines([]*lab.Host{h})
	env.CreateSharedNetwork("blue", "--ipv6")
	peer := env.Attach(other, "peer", "blue", "--alias", "members")
	env.Attach(h, "client", "blue")
	env.Docker(h, "network", "create", "--ipv6", "a-bridge") // Docker searches it first

	for _, more := range []string{"", "--network name=a-bridge,alias=members"} {
		env.Sh(h, "docker create --name member --health-cmd false --stop-signal KILL --network name=blue,alias=members "+more+
			` busybox sh -c 'nslookup -type=a members. >/tmp.txt; mv /tmp.txt /first; exec sleep 1000'`)
		for range 2 {
			env.Docker(h, "restart", "member")
			want := []string{env.ContainerAddr(h, "member", "blue").String(), peer.IPv4.Addr().String()}
			env.AwaitShell(h, "docker exec member test -e /first")
			env.CheckOutput(h, "docker exec member sh -c 'cat /first; rm /first'", want...)

			env.AwaitPrints(h, "heddle endpoint inspect member", "members")
			env.CheckOutput(h, "docker exec member nslookup -type=a members.", want...)
			env.CheckResolves(h, "client", "members", peer)
		}
		env.Docker(h, "rm", "-f", "member")
	}
	env.Docker(h, "network", "rm", "a-bridge")
}
