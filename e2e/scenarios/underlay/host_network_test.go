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
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// hostWithWebPort returns a host whose dual-stack workload "web" is published on port 8080, and a
// second host that serves HTTP on port 80.
func hostWithWebPort(t *testing.T) (env harness.Env, h, other *lab.Host) {
	t.Helper()
	env, h, other = harness.StartEgressCluster(t)
	env.Heddle(h, "network", "create", "net", "--ipv6")
	env.Heddle(h, "attach", "web", "--network", "net", "-p", "8080:80")
	env.ServeIn(h, "web")
	return env, h, other
}

//heddle:tier core
func TestAdministratorRulesWin(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "iptables-nft")
	env, h, client := hostWithWebPort(t)
	iptables := func(script string) {
		t.Helper()
		const each = "set -e; for t in iptables-nft ip6tables-nft; do %s; done"
		env.Sh(h, fmt.Sprintf(each, script))
		env.AwaitShell(h, fmt.Sprintf(each, "test $($t -S | grep -c heddle) = 2; test $($t -S FORWARD | tail -2 | grep -c heddle) = 2"))
	}
	port := harness.BothFamilies(h, 8080)

	// The rule exists before heddle's.
	iptables("$t -N DOCKER-USER; $t -A DOCKER-USER -i eth0 -j REJECT; $t -A FORWARD -j DOCKER-USER; $t -P FORWARD DROP")
	env.CheckHTTPBlocked(client, "", port...)
	// Allowlists usually RETURN for the allowed clients.
	iptables("$t -I DOCKER-USER -i eth0 -j RETURN")
	env.AwaitHTTP(client, "", port...)
	iptables("$t -F DOCKER-USER; rules=$($t-save -t filter); echo \"$rules\" | $t-restore")

	for _, chain := range []string{"DOCKER-USER", "FORWARD"} {
		for _, add := range []string{"-I", "-A"} {
			rule := " " + chain + " -p tcp --syn -j REJECT --reject-with tcp-reset"
			t.Log(add + rule)
			iptables("$t " + add + rule)
			env.CheckHTTPBlocked(client, "", port...)
			env.CheckHTTPBlocked(h, "web", harness.BothFamilies(client, 80)...)
			iptables("$t -D" + rule)
			env.AwaitHTTP(client, "", port...)
			env.AwaitHTTP(h, "web", harness.BothFamilies(client, 80)...)
		}
	}
	iptables("$t -F FORWARD")
	env.AwaitHTTP(client, "", port...)
}

// With icc=false, no route or neighbour entry lets one workload reach another. The same steps on a
// network with icc=true show that each path would otherwise work.
//
//heddle:tier core
func TestICCCannotBeBypassed(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Lab: lab.Config{IPv6: true}})
	h := env.Host(1)
	env.Heddle(h, "init", "--advertise-addr", h.Addr().String())
	for i, icc := range []bool{true, false} {
		network, one, two := fmt.Sprint("net", i), fmt.Sprint("one", i), fmt.Sprint("two", i)
		env.Heddle(h, "network", "create", network, "-d", "bridge", "--ipv6", "-o", fmt.Sprint("icc=", icc))
		env.Heddle(h, "attach", one, "--network", network)
		env.Heddle(h, "attach", two, "--network", network, "-p", fmt.Sprint(8080+i, ":80"))
		env.ServeIn(h, two)
		for _, path := range []string{
			"neigh replace $peer lladdr $mac dev eth0",
			"neigh replace $peer lladdr 02:68:65:64:00:01 dev eth0", // the gateway's MAC
			"route add $peer via $gateway",
		} {
			for from, to := range map[string]string{one: two, two: one} {
				e := env.Endpoint(h, to)
				for _, p := range []netip.Prefix{e.IPv4, e.IPv6} {
					env.Sh(h, fmt.Sprintf("peer=%s mac=%s gateway=%s; ip -n %s %s", p.Addr(), e.MAC, p.Masked().Addr().Next(), from, path))
				}
			}
			t.Log(network, path)
			for _, peer := range harness.EndpointAddrs(env.Endpoint(h, two)) {
				if at := netip.AddrPortFrom(peer, 80).String(); icc {
					env.AwaitHTTP(h, one, at)
				} else {
					env.CheckHTTPBlocked(h, one, at)
				}
			}
		}
		env.AwaitHTTP(h, one, harness.BothFamilies(h, uint16(8080+i))...)
		env.Heddle(h, "detach", one)
		env.Heddle(h, "detach", two)
		env.Heddle(h, "network", "rm", network)
	}
}

// The host bridges and routes unrelated traffic as it would without heddle.
//
//heddle:tier core
func TestUnrelatedTrafficIsUnchanged(t *testing.T) {
	harness.Parallel(t)
	env, h, server := harness.StartEgressCluster(t)
	env.Sh(h, `set -e
		sysctl -qew net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1 net.ipv6.conf.default.accept_dad=0
		guest() { # name, bridge, subnet, host number
			ip netns add $1
			ip link add $1 up master $2 type veth peer name eth0 netns $1
			ip addr replace 10.99.$3.1/24 dev $2; ip addr replace fd99:$3::1/64 dev $2 nodad
			ip -n $1 addr add 10.99.$3.$4/24 dev eth0; ip -n $1 addr add fd99:$3::$4/64 dev eth0 nodad
			ip -n $1 addr add 169.254.200.$4/24 dev eth0
			ip -n $1 link set eth0 up; ip -n $1 link set lo up
			ip -n $1 route add default via 10.99.$3.1; ip -n $1 route add default via fd99:$3::1
		}
		ip link add lan1 up type bridge; ip link add lan2 up type bridge
		guest g1 lan1 1 2; guest g2 lan1 1 3; guest g3 lan1 2 4; guest g4 lan2 3 5`)
	env.Sh(server, fmt.Sprintf("ip route add 10.99.0.0/16 via %s && ip route add fd99::/16 via %s", h.Addr(), h.Addr6()))
	for _, guest := range []string{"g2", "g3", "g4"} {
		env.ServeIn(h, guest)
	}
	env.Serve(h)
	onLink := []string{"10.99.1.3", "[fd99:1::3]", "169.254.200.3", "10.99.1.1", "[fd99:1::1]"}
	routed := append(harness.BothFamilies(server, 80), "10.99.2.4", "[fd99:2::4]", "10.99.3.5", "[fd99:3::5]")

	env.Heddle(h, "network", "create", "four")
	env.Heddle(h, "attach", "four", "--network", "four")
	env.Sh(h, "test $(sysctl -n net.ipv6.conf.all.forwarding) = 0")
	env.Heddle(h, "network", "create", "dual", "--ipv6")
	env.Heddle(h, "attach", "dual", "--network", "dual")
	env.AwaitHTTP(h, "dual", harness.BothFamilies(server, 80)...)
	env.AwaitHTTP(h, "g1", onLink...)
	env.CheckHTTPResponse(h, "g1", "169.254.200.3", "g2", "169.254.200.2")
	env.CheckHTTPBlocked(h, "g1", routed...)

	env.Sh(h, "sysctl -qw net.ipv6.conf.all.forwarding=1")
	env.AwaitHTTP(h, "g1", "[fd99:3::5]")
	env.Sh(h, "sysctl -qw net.ipv4.ip_forward=1")
	env.AwaitHTTP(h, "g1", routed...)
	for _, name := range []string{"four", "dual"} {
		env.Heddle(h, "detach", name)
		env.Heddle(h, "network", "rm", name)
	}
	env.AwaitShell(h, "! nft list table inet heddle-egress")
	env.AwaitHTTP(h, "g1", routed...)
}

// Egress and published ports work with the routing and firewall rules of VPN clients, and egress
// stays inside the tunnel. A veth pair replaces the tunnel device.
//
//heddle:tier core
func TestVPNPolicyRouting(t *testing.T) {
	harness.Parallel(t)
	env, h, lan := hostWithWebPort(t)
	env.Sh(h, `set -e
		ip netns add exit
		ip link add vpn0 up mtu 1280 type veth peer name eth0 netns exit
		ip addr add 100.101.0.2/24 dev vpn0; ip addr add fd7a::2/64 dev vpn0 nodad
		ip -n exit link set eth0 up; ip -n exit link set lo up
		for a in 100.101.0.1/24 198.51.100.1/32 'fd7a::1/64 nodad' '2001:db8:7::1/128 nodad'; do ip -n exit addr add $a dev eth0; done
		ip route add default via 100.101.0.1 table 52; ip route add default via fd7a::1 table 52
		sysctl -qw net.ipv4.conf.all.src_valid_mark=1 net.ipv4.conf.all.rp_filter=1`)
	env.Sh(h, fmt.Sprintf("ip route add throw %s table 52 && ip route add throw %s table 52", lan.Addr(), lan.Addr6()))
	env.ServeIn(h, "exit")
	// Responses larger than the tunnel's MTU depend on path MTU discovery.
	env.Heddle(h, "attach", "large", "--network", "net", "-p", "8081:80")
	env.StartServer(h, harness.InNetns("large", probe.Args("serve", "-text", strings.Repeat("x", 3000))))
	for _, client := range []struct {
		name    string
		rules   []string
		forward string
	}{
		{"wg-quick", []string{"not fwmark 51820 table 52", "table main suppress_prefixlength 0"}, ""},
		{
			"Tailscale exit node",
			[]string{"pref 5210 fwmark 0x80000/0xff0000 table main", "pref 5270 table 52"},
			"ip saddr 100.64.0.0/10 oifname vpn0 drop;",
		},
		{
			"Mullvad",
			[]string{"not fwmark 0x6d6f6c65 table 52"},
			"policy drop; oifname vpn0 accept; iifname vpn0 accept; iifname eth0 accept; ct state established accept;",
		},
		{"first rule", []string{"pref 1 table 52"}, ""},
	} {
		t.Log(client.name)
		rules := func(verb string) {
			for _, rule := range client.rules {
				env.Sh(h, fmt.Sprintf("ip -4 rule %s %s && ip -6 rule %[1]s %[2]s", verb, rule))
			}
		}
		rules("add")
		env.Sh(h, "nft 'table inet vpn { chain forward { type filter hook forward priority 0; "+client.forward+" }; }'")
		env.AwaitHTTP(h, "web", "198.51.100.1", "[2001:db8:7::1]")
		env.AwaitHTTP(h, "exit", "100.101.0.2:8081", "[fd7a::2]:8081")
		env.AwaitHTTP(h, "", "127.0.0.1:8080", "[::1]:8080")
		env.AwaitHTTP(lan, "", harness.BothFamilies(h, 8080)...)
		d := env.Doctor(h)
		env.MustFind(d, "firewall", "ok", "")
		if len(d.Drift) > 0 {
			t.Errorf("kernel state differs from the desired state: %v", d.Drift)
		}
		env.Sh(h, "nft delete table inet vpn")
		rules("del")
	}
}
