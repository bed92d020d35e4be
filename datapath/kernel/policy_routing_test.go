package kernel

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A second interface has its own routing table, as is common in clouds. Replies from published
// ports use it just as the host's own replies do, even with strict reverse path filtering.
func TestRepliesFollowPolicyRouting(t *testing.T) {
	n, _, _, w2 := newPublishingNode(t)
	wanted := n.publish(t, datapathtest.Published{Proto: "tcp", Port: 8080, Target: 80, Endpoints: []int{1}}, datapathtest.Published{Proto: "udp", Port: 8080, Target: 80, Endpoints: []int{1}})
	host := hostPath(n.host)
	serveIdentity(t, host, "host", 7001)
	router := n.Workload(t, "router")
	ip(t, host, "link", "add", "eth1", "type", "veth", "peer", "name", "eth0", "netns", router.Path)
	ip(t, host, "route", "add", "default", "via", "10.99.0.2")
	ip(t, host, "route", "add", "default", "via", "2001:db8::2")
	uplinks := []struct{ client, host, router, net string }{
		{"192.0.2.9", "172.30.1.1", "172.30.1.2", "172.30.1.0/24"},
		{"2001:db8:9::9", "2001:db8:1::1", "2001:db8:1::2", "2001:db8:1::/64"},
	}
	for _, path := range []string{host, router.Path} {
		ip(t, path, "link", "set", map[string]string{host: "eth1", router.Path: "eth0"}[path], "up")
		ip(t, path, "link", "set", "lo", "up")
	}
	for _, w := range uplinks {
		bits := netip.MustParsePrefix(w.net).Bits()
		ipv6 := map[bool]string{true: "-4", false: "-6"}[bits == 24]
		ip(t, host, "addr", "add", fmt.Sprintf("%s/%d", w.host, bits), "dev", "eth1")
		ip(t, router.Path, "addr", "add", fmt.Sprintf("%s/%d", w.router, bits), "dev", "eth0")
		ip(t, router.Path, "addr", "add", w.client, "dev", "lo")
		ip(t, host, ipv6, "route", "add", "default", "via", w.router, "dev", "eth1", "table", "100")
		ip(t, host, ipv6, "rule", "add", "from", w.host, "table", "100")
	}
	// Published ports work on the new link only once the loop has configured it.
	n.waitForSync(t, "forwarding on the new link", &wanted)
	ask := func(proto string, from, to netip.AddrPort, timeout time.Duration) (name string, err error) {
		d := net.Dialer{Timeout: timeout, LocalAddr: net.TCPAddrFromAddrPort(from)}
		if proto == "udp" {
			d.LocalAddr = net.UDPAddrFromAddrPort(from)
		}
		c, err := inNetns(t, router.Path, func() (net.Conn, error) { return d.Dial(proto, to.String()) })
		if err != nil {
			return "", err
		}
		defer c.Close()
		name, _, err = identityClient{c}.requestWithin(timeout)
		return name, err
	}
	for _, strict := range []string{"0", "1"} { // eth1 stays loose: translated packets have another return path
		mustInNetns(t, host, func() error {
			return sysctl.Write([]sysctl.Setting{sysctl.Setting("net/ipv4/conf/all/rp_filter=" + strict), "net/ipv4/conf/eth1/rp_filter=2"})
		})
		for _, w := range uplinks {
			from, to := netip.AddrPortFrom(netip.MustParseAddr(w.client), 0), netip.MustParseAddr(w.host)
			waitFor(t, "a reply from the host", func() bool {
				name, _ := ask("tcp", from, netip.AddrPortFrom(to, 7001), 500*time.Millisecond)
				return name == "host"
			})
			if name, _, err := requestFrom(t, w2.Path, "tcp", netip.AddrPortFrom(to, 8080).String()); name != "w1" {
				t.Errorf("rp_filter %s: request from a workload to %s: got %q, %v; want w1", strict, to, name, err)
			}
			for _, proto := range []string{"tcp", "udp"} {
				if name, err := ask(proto, from, netip.AddrPortFrom(to, 8080), testenv.Timeout); name != "w1" {
					t.Errorf("rp_filter %s: request to %s: got %q over %s, %v; want w1", strict, to, name, proto, err)
				}
			}
		}
	}
}

// Only a host that routes by source pays for the reply routing, and a new rule takes effect at once.
func TestReplyRoutingFollowsTheHostsRules(t *testing.T) {
	n, _, _, _ := newPublishingNode(t)
	ipv4Only := n.o.Publish(datapathtest.Published{Proto: "tcp", Port: 8080, Target: 80, Endpoints: []int{1}})
	ipv4Only.Egress.Subnets = datapath.ListOf(netip.MustParsePrefix("10.64.0.0/16"))
	must(t, n.loop.Wait(t.Context(), n.loop.Set(ipv4Only), "n1", "publish", "endpoint1"))

	host, router := hostPath(n.host), n.Workload(t, "router").Path
	ip(t, host, "link", "add", "eth1", "up", "type", "veth", "peer", "name", "eth0", "netns", router)
	run(t, router, "sh", "-ec", "ip link set eth0 up; ip addr add 172.30.1.2/24 dev eth0; ip addr add 192.0.2.9 dev eth0; ip route add 172.30.1.1 dev eth0 src 192.0.2.9")
	testenv.NeedTools(t, "sysctl")
	run(t, host, "sh", "-ec", `sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth1.rp_filter=0
		ip addr add 172.30.1.1/24 dev eth1; ip route add default via 172.30.1.2 table 100; ip rule add fwmark 7 table 100`)
	n.waitForSync(t, "forwarding on the new link", &ipv4Only)
	routesReplies := func() bool {
		return strings.Contains(run(t, host, "nft", "list", "table", "inet", "heddle-egress"), "chain routed")
	}
	if routesReplies() {
		t.Error("a host without a source rule has the reply routing")
	}

	ip(t, host, "rule", "add", "from", "172.30.1.1", "table", "100")
	waitFor(t, "the reply routing", routesReplies)
	if name, _, err := requestFrom(t, router, "tcp", "172.30.1.1:8080"); name != "w1" {
		t.Errorf("a client that only the rule's table reaches got %q, %v; want w1", name, err)
	}

	ip(t, host, "rule", "del", "from", "172.30.1.1", "table", "100")
	waitFor(t, "the removal of the reply routing", func() bool { return !routesReplies() })
}
