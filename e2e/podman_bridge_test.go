//go:build linux

package e2e

import (
	"fmt"
	"testing"

	"github.com/heddle-net/heddle/e2e/lab"
)

// Containers on Podman's own dual-stack bridge keep their IPv6, whether Podman or heddle enables
// forwarding, and after heddle's last network is gone.
func TestPodmanBridgeKeepsIPv6(t *testing.T) {
	t.Parallel()
	for _, heddleFirst := range []bool{true, false} {
		t.Run(fmt.Sprint("heddle first=", heddleFirst), func(t *testing.T) {
			t.Parallel()
			env, h, server := startEgressCluster(t)
			env.prepareForRuntimes(h)
			env.usePodman(h, "netavark")
			env.sh(h, `sed -i 's/firewall_driver = "none"/firewall_driver = "nftables"/' /run/lab/podman-netavark.conf`)
			env.heddle(h, "network", "create", "net", "--ipv6")

			if heddleFirst {
				env.heddle(h, "attach", "web", "--network", "net")
			}
			env.sh(h, "podman network create --ipv6 --disable-dns --interface-name own own && podman run -d --name job --network own busybox sleep 1000")
			if !heddleFirst {
				env.heddle(h, "attach", "web", "--network", "net")
			}

			reach := fmt.Sprintf("podman exec job sh -c 'ping -c 1 -W 1 %s && ping -c 1 -W 1 %s'", server.Addr(), server.Addr6())
			env.awaitShell(h, reach)
			env.awaitHTTP(h, "web", bothFamilies(server, 80)...)
			if heddleFirst {
				env.checkNoIPv6Router(h, server)
			}

			env.heddle(h, "detach", "web")
			env.heddle(h, "network", "rm", "net")
			env.awaitShell(h, "! nft list table inet heddle-egress")
			env.awaitShell(h, reach)
		})
	}
}

// checkNoIPv6Router checks that h does not route between server and a new LAN behind a bridge.
func (env testEnv) checkNoIPv6Router(h, server *lab.Host) {
	env.t.Helper()
	env.sh(h, `set -e
		ip netns add lan; ip link add lan up type bridge; ip addr add fd99::1/64 dev lan nodad
		ip link add lan-port up master lan type veth peer name eth0 netns lan
		ip -n lan link set eth0 up; ip -n lan addr add fd99::2/64 dev eth0 nodad; ip -n lan route add default via fd99::1`)
	env.sh(server, "ip route add fd99::/64 via "+h.Addr6().String())
	env.serveIn(h, "lan")
	env.awaitHTTP(h, "", "[fd99::2]")

	env.checkHTTPBlocked(h, "lan", "["+server.Addr6().String()+"]")
	env.checkHTTPBlocked(server, "", "[fd99::2]")
}
