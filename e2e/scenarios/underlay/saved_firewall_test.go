//go:build linux

package underlay

import (
	"fmt"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/probe"
)

// An outdated copy of the ruleset loads, is repaired, and takes no traffic from the host before that.
func TestSavedFirewall(t *testing.T) {
	harness.Parallel(t)
	env, h, client := hostWithWebPort(t)
	env.Heddle(h, "attach", "former", "--network", "net", "-p", "80:80")
	env.Sh(h, "nft add table inet own && nft list ruleset >/run/saved && grep -q 'iifname \"eth0\".* drop' /run/saved")

	// Since then, port 80 has passed to the host, and another one was published.
	env.Heddle(h, "detach", "former")
	env.StartServer(h, probe.Args("serve", "-text", "from the host"))
	env.Heddle(h, "attach", "later", "--network", "net", "-p", "8081:80")
	env.ServeIn(h, "later")
	const countRules = "nft list ruleset | grep -c 'comment \"heddle '"
	env.Sh(h, countRules+" >/run/count")

	for _, restore := range []string{"nft -f /run/saved", "(echo flush ruleset; cat /run/saved) | nft -f -"} {
		for _, isStopped := range []bool{false, true} {
			if isStopped {
				env.StopDaemons(h)
			}
			env.Sh(h, restore)
			if isStopped {
				env.StartDaemons(h)
			}

			for _, port := range []uint16{80, 8080, 8081} {
				env.AwaitHTTP(client, "", harness.BothFamilies(h, port)...)
			}
			env.AwaitHTTP(h, "web", harness.BothFamilies(client, 80)...)
			env.AwaitShell(h, "nft list table inet own && test $("+countRules+") = $(cat /run/count)")
		}
	}

	// At the next boot, a container engine enables forwarding.
	env.StopDaemons(h)
	env.SimulateReboot(h)
	env.Sh(h, `set -e
		nft -f /run/saved
		sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.ipv6.conf.default.accept_dad=0
		ip netns add guest
		ip link add guest up type veth peer name eth0 netns guest
		ip addr add 10.99.0.1/24 dev guest; ip addr add fd99::1/64 dev guest nodad
		ip -n guest addr add 10.99.0.2/24 dev eth0; ip -n guest addr add fd99::2/64 dev eth0 nodad
		ip -n guest link set eth0 up; ip -n guest link set lo up
		ip -n guest route add default via 10.99.0.1; ip -n guest route add default via fd99::1`)
	env.Sh(client, fmt.Sprintf("ip route add 10.99.0.0/24 via %s && ip route add fd99::/64 via %s", h.Addr(), h.Addr6()))
	env.ServeIn(h, "guest")
	unrelated := append(harness.BothFamilies(h, 80), "10.99.0.2:80", "[fd99::2]:80")
	env.AwaitHTTP(client, "", unrelated...)

	env.StartDaemons(h)
	env.AwaitShell(h, "! nft list ruleset | grep -e 'tcp . 80 :' -e guard-forward")
	env.AwaitHTTP(client, "", unrelated...)
}
