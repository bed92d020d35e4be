//go:build linux

package containers

import (
	"fmt"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// Containers on Podman's own dual-stack bridge keep their IPv6, whether Podman or heddle enables
// forwarding, and after heddle's last network is gone.
func TestPodmanBridgeKeepsIPv6(t *testing.T) {
	harness.Parallel(t)
	for _, heddleFirst := range []bool{true, false} {
		t.Run(fmt.Sprint("heddle first=", heddleFirst), func(t *testing.T) {
			harness.Parallel(t)
			env, h, server := harness.StartEgressCluster(t)
			env.PrepareForRuntimes(h)
			env.UsePodman(h, "netavark")
			env.Sh(h, `sed -i 's/firewall_driver = "none"/firewall_driver = "nftables"/' /run/lab/podman-netavark.conf`)
			env.Heddle(h, "network", "create", "net", "--ipv6")

			if heddleFirst {
				env.Heddle(h, "attach", "web", "--network", "net")
			}
			env.Sh(h, "podman network create --ipv6 --disable-dns --interface-name own own && podman run -d --name job --network own busybox sleep 1000")
			if !heddleFirst {
				env.Heddle(h, "attach", "web", "--network", "net")
			}

			reach := fmt.Sprintf("podman exec job sh -c 'ping -c 1 -W 1 %s && ping -c 1 -W 1 %s'", server.Addr(), server.Addr6())
			env.AwaitShell(h, reach)
			env.AwaitHTTP(h, "web", harness.BothFamilies(server, 80)...)
			if heddleFirst {
				checkNoIPv6Router(env, h, server)
			}

			env.Heddle(h, "detach", "web")
			env.Heddle(h, "network", "rm", "net")
			env.AwaitShell(h, "! nft list table inet heddle-egress")
			env.AwaitShell(h, reach)
		})
	}
}

// checkNoIPv6Router checks that h does not route between server and a new LAN behind a bridge.
func checkNoIPv6Router(env harness.Env, h, server *lab.Host) {
	env.T.Helper()
	env.Sh(h, `set -e
		ip netns add lan; ip link add lan up type bridge; ip addr add fd99::1/64 dev lan nodad
		ip link add lan-port up master lan type veth peer name eth0 netns lan
		ip -n lan link set eth0 up; ip -n lan addr add fd99::2/64 dev eth0 nodad; ip -n lan route add default via fd99::1`)
	env.Sh(server, "ip route add fd99::/64 via "+h.Addr6().String())
	env.ServeIn(h, "lan")
	env.AwaitHTTP(h, "", "[fd99::2]")

	env.CheckHTTPBlocked(h, "lan", "["+server.Addr6().String()+"]")
	env.CheckHTTPBlocked(server, "", "[fd99::2]")
}
