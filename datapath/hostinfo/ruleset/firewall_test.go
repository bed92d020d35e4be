package ruleset

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

var (
	eth0       = Link{Name: "eth0", Index: 7}
	control    = Port{Proto: "tcp", Number: 5377, At: testFlow.Local, Link: eth0}
	control6   = Port{Proto: "tcp", Number: 5377, At: netip.MustParseAddr("2001:db8::1"), Link: eth0}
	public     = Port{Proto: "tcp", Number: 5377, From: Sources{Public: []uint16{5377}}}
	anywhere   = Port{Proto: "tcp", Number: 5377}
	gossip     = Port{Proto: "udp", Number: 5378, At: testFlow.Local, Link: eth0}
	echo       = Port{Proto: "icmp", At: testFlow.Local, Link: eth0}
	echo6      = Port{Proto: "ipv6-icmp", At: control6.At, Link: eth0}
	forwarding = Forwarding{
		Uplinks: "hd-",
		Pool4:   netip.MustParsePrefix("169.254.128.0/17"),
		Pool6:   netip.MustParsePrefix("fd00:1::/64"),
		Outside: eth0,
	}
)

func controlFrom(nodes ...string) Port {
	port := control
	port.From.Nodes = []netip.Addr{{}} // as for a node without a record
	for _, node := range nodes {
		port.From.Nodes = append(port.From.Nodes, netip.MustParseAddr(node))
	}
	return port
}

// firewallCase lists the commands that fix the problems of some rules for a port and for forwarding.
type firewallCase struct {
	rules string
	port  Port
	want  []string
}

func checkRemedies(t *testing.T, command []string, wrap func(rules string) string, cases []firewallCase) {
	c, load := newNamespace(t, command...)
	for _, tt := range cases {
		load(wrap(tt.rules))
		f, err := ReadFirewall(c, isSkipped, "skipped")
		if err != nil {
			t.Fatal(err)
		}
		if tt.port.From.Nodes == nil {
			tt.port.From.Nodes = []netip.Addr{netip.MustParseAddr("192.0.2.2")}
		}
		var got []string
		for _, p := range append(f.Problems(forwarding, tt.port), f.UplinkProblems(forwarding)...) {
			got = append(got, p.Remedy.Command)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s, for %+v:\n got %q\nwant %q", tt.rules, tt.port, got, tt.want)
		}
	}
}

func TestNftablesProblems(t *testing.T) {
	in := func(rules string) string {
		return "table inet t { chain c { type filter hook input priority 0; " + rules + "; }; }\n"
	}
	closed := func(rules string) string { return in("policy drop; " + rules) }
	forward := func(family, rules string) string {
		return "table " + family + " t { chain c { type filter hook forward priority 0; policy drop; " + rules + "; }; }"
	}
	notrack := func(table string) string {
		return "table inet " + table + " { chain r { type filter hook prerouting priority raw; udp dport 5378 notrack; }; }"
	}
	const bridge = "table bridge t { chain c { type filter hook input priority 0; policy drop; }; }"
	onBridge := control
	onBridge.Link.IsBridge = true
	const allow = "nft insert rule inet t c ip saddr 192.0.2.2 tcp dport 5377 accept"
	allowed, gossipAllowed := []string{allow}, []string{"nft insert rule inet t c ip saddr 192.0.2.2 udp dport 5378 accept"}
	var crowd []string
	for i := range maxListedNodes + 1 {
		crowd = append(crowd, fmt.Sprint("192.0.2.", i))
	}
	unlisted := []string{"nft insert rule inet t c ip saddr NODE_SUBNET tcp dport 5377 accept"}

	checkRemedies(t, []string{"nft", "-f", "-"}, func(rules string) string { return "flush ruleset\n" + rules }, []firewallCase{
		{closed("tcp dport 5377 ct state new accept"), control, nil},
		{closed("ct state vmap { established : accept, invalid : drop }"), control, allowed},
		{closed("ip saddr . tcp dport { 192.0.2.2 . 5377 } accept"), control, nil},
		{closed("ip saddr . tcp dport { 192.0.2.2 . 22 } accept"), control, allowed},
		{closed("tcp dport 5377 limit rate 9/second accept"), control, nil},
		{closed("tcp option maxseg size 1400 accept"), control, nil},
		{closed("tcp dport 5377 drop"), control, allowed},
		{closed("tcp dport 5377 drop"), public, []string{"nft delete rule inet t c handle 2", "nft insert rule inet t c tcp dport 5377 accept"}},
		{closed("counter"), controlFrom(), unlisted},
		{closed("counter"), controlFrom(crowd...), unlisted},
		{closed("counter"), controlFrom("192.0.2.3", "2001:db8::2", "192.0.2.2", "192.0.2.3"), []string{
			"nft insert rule inet t c ip saddr '{ 192.0.2.2, 192.0.2.3 }' tcp dport 5377 accept && nft insert rule inet t c ip6 saddr 2001:db8::2 tcp dport 5377 accept",
		}},
		{in("tcp dport 5377 ct state new drop"), control, allowed},
		{in("tcp dport 5377 limit rate over 9/second drop"), control, nil},
		{in("counter log drop"), control, allowed},
		{"table inet t { set s { type inet_service; counter; elements = { 22 }; }; }\n" + closed("tcp dport @s accept"), control, allowed},

		// IP versions, and ports whose version and interface are unknown.
		{closed("ip protocol tcp accept"), control6, allowed},
		{closed("ip6 nexthdr tcp accept"), control6, nil},
		{closed("ip6 saddr 2001:db8::/64 accept"), control6, nil},
		{closed("ip6 saddr 2001:db8::/64 accept"), control, allowed},
		{closed("ip6 saddr 2001:db8::/64 accept"), anywhere, nil},
		{closed("iif lo accept; iifname lo accept; ip protocol icmp accept"), anywhere, allowed},
		{closed("iifname eth1 accept"), anywhere, nil},

		{closed("icmp type echo-request accept"), echo, nil},
		{closed("icmp type time-exceeded accept; th dport 53 accept"), echo, []string{"nft insert rule inet t c ip saddr 192.0.2.2 meta l4proto icmp accept"}},
		{in("icmpv6 type echo-request drop"), echo6, []string{"nft insert rule inet t c ip6 saddr NODE_SUBNET meta l4proto ipv6-icmp accept"}},
		{in("icmpv6 type nd-redirect drop"), echo6, nil},

		// heddle's own notrack rule decides the state, and another one leaves it open.
		{closed("ct state untracked accept"), gossip, gossipAllowed},
		{closed("ct state untracked accept") + notrack("skipped"), gossip, nil},
		{closed("ct state untracked accept") + notrack("other"), gossip, nil},
		{in("ct state untracked drop") + notrack("skipped"), gossip, gossipAllowed},
		{in("ct state untracked drop") + notrack("skipped"), control, nil},

		{bridge, control, nil},
		{bridge, onBridge, []string{"nft insert rule bridge t c ip saddr 192.0.2.2 tcp dport 5377 accept"}},
		{"table arp t { chain c { type filter hook input priority 0; policy drop; }; }", control, nil},

		{forward("inet", "ct state new accept"), control, nil},
		{forward("inet", `iifname { "hd-*", docker0 } accept; ct status dnat accept`), control, nil},
		{forward("inet", `iifname vmap { eth0 : accept, eth1 : accept }`), control, []string{`nft add rule inet t c iifname "hd-*" accept`}},
		{forward("ip6", "oifname eth0 ip6 saddr fd00:1::/64 accept; ip6 daddr fd00:2::/64 accept"), control, []string{`nft add rule ip6 t c oifname "hd-*" accept`}},
	})
}

func TestIptablesProblems(t *testing.T) {
	restore := func(rules string) string {
		return "*filter\n:INPUT ACCEPT [0:0]\n:FORWARD ACCEPT [0:0]\n" + strings.ReplaceAll(rules, "; ", "\n") + "\nCOMMIT"
	}
	const oracle = "-N InstanceServices; -A OUTPUT -d 169.254.0.0/16 -j InstanceServices; " +
		"-A InstanceServices -d 169.254.0.2 -p tcp -m owner --uid-owner 0 --dport 3260 -j ACCEPT; " +
		"-A InstanceServices -d 169.254.0.0/16 -p tcp -m tcp -j REJECT --reject-with tcp-reset"
	const openUplinks = "-I OUTPUT -o lo -d 169.254.128.0/17 -j ACCEPT; -I OUTPUT -o hd-+ -d 169.254.128.0/17 -j ACCEPT"
	const closed = "-P INPUT DROP; -A INPUT "
	allowed := []string{"iptables -I INPUT -s 192.0.2.2 -p tcp --dport 5377 -j ACCEPT"}

	checkRemedies(t, []string{"iptables-nft-restore"}, restore, []firewallCase{
		{closed + "-m state --state NEW -p tcp --dport 5377 -j ACCEPT", control, nil},
		{closed + "-m state --state ESTABLISHED -j ACCEPT", control, allowed},
		{closed + "-m conntrack --ctstate DNAT -j ACCEPT", control, allowed},
		{closed + "-m conntrack --ctorigsrc 192.0.2.2 -j ACCEPT", control, nil},
		{closed + "-p tcp --syn --dport 5377 -j ACCEPT", control, nil},
		{closed + "-p tcp --syn --dport 22 -j ACCEPT", control, allowed},
		{closed + "-p tcp -m multiport --dports 22,5000:6000 -j ACCEPT", control, nil},
		{closed + "-j NFQUEUE", control, nil},
		{closed + "-j MARK --set-mark 1", control, allowed},
		{closed + "-p icmp --icmp-type echo-request -j ACCEPT", echo, nil},
		{closed + "-p icmp --icmp-type any -j ACCEPT", echo, nil},
		{closed + "-p icmp --icmp-type time-exceeded -j ACCEPT", echo, []string{"iptables -I INPUT -s 192.0.2.2 -p icmp -j ACCEPT"}},
		{"-A INPUT -m comment --comment default -j REJECT", control, allowed},
		{closed + "-i lo -j ACCEPT", control6, nil},

		{"-P FORWARD DROP; -A FORWARD -i hd-+ -j ACCEPT; -A FORWARD -m conntrack --ctstate DNAT -j ACCEPT", control, nil},
		{oracle, control, []string{"iptables " + strings.ReplaceAll(openUplinks, "; ", " && iptables ")}},
		{oracle + "; " + openUplinks, control, nil},
		{"-A OUTPUT -d 169.254.169.254 -j REJECT", control, nil},
		{"-A OUTPUT -o eth0 -j ACCEPT; -A OUTPUT -j REJECT", control, nil},

		{"-N a$(b); -A FORWARD -j a$(b); -A a$(b) -i eth0 -j DROP", control, []string{"iptables -I 'a$(b)' 1 -o hd-+ -j ACCEPT"}},
		{"-N a$(b); -A INPUT -j a$(b); -A a$(b) -p tcp -j DROP", public, []string{"nft delete rule ip filter 'a$(b)' handle 5"}},
		{"-A FORWARD -p tcp -m multiport --dports 25,465 -j DROP", control, nil},
		{
			"-N DOCKER-USER; -A FORWARD -j DOCKER-USER; -A DOCKER-USER -i lo -j RETURN; -A DOCKER-USER -i eth0 -j DROP",
			control,
			[]string{"iptables -I DOCKER-USER 2 -o hd-+ -j ACCEPT"},
		},
		{
			"-N ufw-user-input; -P INPUT DROP; -A INPUT -j ufw-user-input; -A ufw-user-input -p tcp --dport 5377 -j DROP",
			public,
			[]string{"ufw status numbered   # then: ufw delete NUMBER", "ufw allow 5377/tcp"},
		},
		{
			"-N ufw-user-input; -P INPUT DROP; -A INPUT -j ufw-user-input; -A ufw-user-input -p tcp --dport 5377 -j DROP",
			control,
			[]string{"ufw prepend allow from 192.0.2.2 to any port 5377 proto tcp"},
		},
		{"-N ufw-user-input; -A INPUT -p tcp --dport 5377 -j DROP; -A INPUT -j ufw-user-input", control, allowed},
		{
			"-A OUTPUT -p tcp --dport 5377 -j DROP", controlFrom("192.0.2.2", "192.0.2.3", "2001:db8::2"),
			[]string{"iptables -I OUTPUT -d 192.0.2.2,192.0.2.3 -p tcp --dport 5377 -j ACCEPT"},
		},
	})
}

// ufw keeps IPv6 closed if its rules name only IPv4 addresses.
func TestClosedFamilyMattersOnlyIfNodesUseIt(t *testing.T) {
	from := func(node string, public ...uint16) Port {
		return Port{Proto: "udp", Number: 4789, From: Sources{Nodes: []netip.Addr{netip.MustParseAddr(node)}, Public: public}}
	}
	restore := func(rules string) string { return "*filter\n" + rules + "\nCOMMIT" }
	const closed = ":INPUT DROP [0:0]"

	checkRemedies(t, []string{"ip6tables-nft-restore"}, restore, []firewallCase{
		{closed, from("192.0.2.2"), nil},
		{closed, from("2001:db8::2"), []string{"ip6tables -I INPUT -s 2001:db8::2 -p udp --dport 4789 -j ACCEPT"}},
		{closed, from("192.0.2.2", 4789), []string{"ip6tables -I INPUT -p udp --dport 4789 -j ACCEPT"}},
	})
}
