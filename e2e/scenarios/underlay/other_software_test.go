//go:build linux

package underlay

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// dhcpcd finds no server on an uplink, and routes all link-local addresses into it. doctor's fix ends that.
func TestDhcpcd(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "dhcpcd")
	env, h, client := hostWithWebPort(t)

	// It runs no hooks, does not wait for udev, and gives up on DHCP after a second.
	env.WriteFile(h, "/etc/dhcpcd.conf", "script /bin/true\nnodev\nnodelay\nreboot 1\npersistent\ndenyinterfaces eth*\n")
	const start = "dhcpcd --background --logfile /run/dhcpcd.log >/dev/null 2>&1"
	env.Sh(h, start)

	const hasRoute = "ip route | grep -e '^169.254.0.0/16 dev hd-' -e '^default dev hd-'"
	env.AwaitShell(h, "test $("+hasRoute+" -c) = 2")
	fix := env.AwaitFinding(h, "link-local routes", "problem", "dhcpcd routes").Mend
	env.Sh(h, "systemctl() { dhcpcd --exit && rm /run/dhcpcd.log && "+start+"; }; "+fix)
	env.AwaitShell(h, "grep 'no valid interfaces' /run/dhcpcd.log")
	env.Sh(h, "! "+hasRoute+" && ip route | grep '^default via'")
	env.AwaitHTTP(client, "", harness.BothFamilies(h, 8080)...)
}

// tailscaleModes have the rules that tailscaled writes for forwarded packets, in each of its firewall modes.
var tailscaleModes = []string{
	`for t in iptables-nft ip6tables-nft; do
		$t -N ts-forward; $t -I FORWARD -j ts-forward
		$t -A ts-forward -i tailscale0 -j MARK --set-mark 0x40000/0xff0000
		$t -A ts-forward -m mark --mark 0x40000/0xff0000 -j ACCEPT
		test $t = ip6tables-nft || $t -A ts-forward -o tailscale0 -s 100.64.0.0/10 -j DROP
		$t -A ts-forward -o tailscale0 -j ACCEPT
		$t -t nat -N ts-postrouting; $t -t nat -I POSTROUTING -j ts-postrouting
		$t -t nat -A ts-postrouting -m mark --mark 0x40000/0xff0000 -j MASQUERADE
	done`,
	`for f in ip ip6; do nft "delete table $f filter; delete table $f nat"; echo "
		table $f filter {
			chain ts-forward {
				iifname tailscale0* counter meta mark set mark and 0xff00ffff xor 0x40000
				meta mark and 0xff0000 == 0x40000 counter accept
				$(test $f = ip6 || echo 'oifname tailscale0* ip saddr 100.64.0.0/10 counter drop')
				oifname tailscale0* counter accept
			}
			chain FORWARD { type filter hook forward priority filter; counter jump ts-forward; }
		}
		table $f nat {
			chain ts-postrouting { meta mark and 0xff0000 == 0x40000 counter masquerade; }
			chain POSTROUTING { type nat hook postrouting priority srcnat; counter jump ts-postrouting; }
		}" | nft -f -
	done`,
}

// Tailscale masquerades its clients. doctor says so, and they gain nothing by appearing as the host.
func TestTailscaleClients(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "iptables-nft")
	env, h, m := hostWithWebPort(t)
	env.Sh(h, `set -e
		sysctl -qw net.ipv6.conf.default.accept_dad=0
		ip netns add laptop
		ip link add tailscale0 up type veth peer name eth0 netns laptop
		ip addr add 100.64.0.1/24 dev tailscale0; ip addr add fd7a:115c:a1e0::1/64 dev tailscale0 nodad
		ip -n laptop addr add 100.64.0.2/24 dev eth0; ip -n laptop addr add fd7a:115c:a1e0::2/64 dev eth0 nodad
		ip -n laptop link set eth0 up`)
	env.Heddle(m, "service", "create", "tailnet", "--network", "net", "--publish", "8081:80", "--allow-from", "100.64.0.2")
	env.Heddle(m, "service", "create", "local", "--network", "net", "--publish", "8082:80", "--allow-from", "169.254.0.0/16")
	for _, name := range []string{"tailnet", "local"} {
		env.Heddle(m, "attach", name+"1", "--network", "net", "--service", name, "--tag", "remote")
		env.ServeIn(m, name+"1")
	}
	ports := []string{"100.64.0.1:8080", "[fd7a:115c:a1e0::1]:8080", "100.64.0.1:8081"}

	for _, rules := range tailscaleModes {
		env.Sh(h, "set -e; "+rules)
		env.AwaitHTTP(h, "laptop", ports...)
		env.CheckHTTPResponse(h, "laptop", ports[0], "web", "169.254.128.0")
		if f := env.AwaitFinding(h, "Tailscale", "warning", "masquerades"); !strings.Contains(f.Mend, "--snat-subnet-routes=false") {
			t.Errorf("the fix is %q", f.Mend)
		}
	}
	env.AwaitHTTP(h, "", "127.0.0.1:8082")
	env.CheckHTTPBlocked(h, "laptop", "100.64.0.1:8082")

	const rule = "[[allow]]\nfrom = [%s]\nto = [%q]\n"
	hostOnly := fmt.Sprintf(rule, `"host"`, "*") + fmt.Sprintf(rule, `"*"`, "host")
	env.Enforce(m, "net", hostOnly+fmt.Sprintf(rule, `"outside"`, "tag:other"), env.Hosts()...)
	env.AwaitHTTP(h, "", "127.0.0.1:8080", "[::1]:8080", "127.0.0.1:8081")
	env.AwaitHTTP(h, "web", harness.BothFamilies(h, 8080)...)
	env.CheckHTTPBlocked(h, "laptop", ports...)

	env.Enforce(m, "net", hostOnly+fmt.Sprintf(rule, `"outside,!100.64.0.0/10"`, "*")+fmt.Sprintf(rule, `"100.64.0.2"`, "tag:remote"), env.Hosts()...)
	env.AwaitHTTP(h, "laptop", ports[1:]...)
	env.CheckHTTPBlocked(h, "laptop", ports[0])

	// This is what the setting does.
	env.Sh(h, "nft 'flush chain ip nat ts-postrouting; flush chain ip6 nat ts-postrouting'")
	env.CheckHTTPResponse(h, "laptop", ports[2], "tailnet1", "100.64.0.2")
	env.Sh(h, "! heddle doctor | grep Tailscale")
}

// A workload routes for a container with a larger MTU, and nobody hears of packets that are too big.
func TestNestedContainerWithLargerMTU(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "curl")
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1, Lab: lab.Config{IPv6: true}})
	m, h, outside := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(m, "init", "--advertise-addr", m.Addr().String())
	env.Heddle(h, "join", m.Addr().String(), "--token", env.Heddle(m, "token", "create", "worker", "-q"))
	env.Heddle(m, "network", "create", "net", "--ipv6")
	env.Heddle(m, "service", "create", "web", "--network", "net", "--publish", "8081:80")
	env.Heddle(h, "attach", "dind", "--network", "net", "-p", "8080:80", "--service", "web")

	const ignoreICMP = `nft 'table inet deaf { chain input { type filter hook input priority 0;
		icmp type destination-unreachable drop; icmpv6 type packet-too-big drop; }; }'`
	env.Sh(outside, ignoreICMP)
	env.Sh(h, `set -e
		ip netns add inner
		ip netns exec dind sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.ipv6.conf.default.accept_dad=0
		ip -n dind link add docker0 up mtu 1500 type veth peer name eth0 mtu 1500 netns inner
		ip -n dind addr add 172.17.0.1/24 dev docker0; ip -n dind addr add fd17::1/64 dev docker0 nodad
		ip -n inner addr add 172.17.0.2/24 dev eth0; ip -n inner addr add fd17::2/64 dev eth0 nodad
		ip -n inner link set eth0 up; ip -n inner link set lo up
		ip -n inner route add default via 172.17.0.1; ip -n inner route add default via fd17::1
		ip netns exec dind nft 'table inet docker {
			chain out { type nat hook postrouting priority 100; oifname != docker0 masquerade; }
			chain in { type nat hook prerouting priority -100; iifname docker0 accept; tcp dport 80 dnat ip to 172.17.0.2; tcp dport 80 dnat ip6 to fd17::2; }
		}'
		ip netns exec inner `+ignoreICMP)
	env.Serve(outside)
	env.ServeIn(h, "inner")

	// The header fills several segments, so both directions need the clamp.
	const exchange = `curl -gsSf --noproxy '*' -m 20 -o /dev/null -H "Padding: $(printf %08000d 0)" http://`
	for _, at := range append(harness.BothFamilies(h, 8080), harness.BothFamilies(m, 8081)...) {
		env.AwaitHTTP(outside, "", at)
		env.Sh(outside, exchange+at+"/bulk")
	}
	download := func(from *lab.Host) {
		for i, at := range harness.BothFamilies(outside, 80) {
			source := []netip.Addr{from.Addr(), from.Addr6()}[i]
			env.AwaitShell(h, fmt.Sprintf("ip netns exec inner curl -gs --noproxy '*' -m 1 http://%s | grep 'asked by %s$'", at, source))
			env.Sh(h, "ip netns exec inner "+exchange+at+"/bulk")
		}
	}
	download(h)
	env.Heddle(m, "egress", "create", "out", "--network", "net", "--node", m.Name())
	download(m)
}
