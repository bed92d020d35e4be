package ruleset

import (
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

type connectionCase struct {
	rules, to string
	want      string // a part of the summary, or "" for no problem
}

// checkConnections also runs each remedy, which must clear its problem.
func checkConnections(t *testing.T, c *netlink.Conn, load func(rules string), cases []connectionCase) {
	for _, tt := range cases {
		conn := Connection{Forwarding: forwarding, Uplink: Link{Name: "hd-1", Index: 9}, To: netip.MustParseAddrPort(tt.to), Proto: "tcp"}
		if conn.To.Addr().Is4() {
			conn.From = netip.MustParseAddr("169.254.128.7")
		}
		read := func() []Problem {
			problems, err := ReadConnectionProblems(c, isSkipped, conn)
			if err != nil {
				t.Fatal(err)
			}
			return problems
		}

		load(tt.rules)
		got := read()
		if len(got) != min(len(tt.want), 1) || len(got) > 0 && !strings.Contains(got[0].Summary(), tt.want) {
			t.Errorf("%s, to %s: got %v, want %q", tt.rules, tt.to, got, tt.want)
			continue
		}
		for _, p := range got {
			command := strings.ReplaceAll(p.Remedy.Command, "iptables ", "iptables-nft ")
			if out, err := exec.Command("sh", "-c", command).CombinedOutput(); err != nil || len(read()) > 0 {
				t.Errorf("%s: `%s` leaves %v: %v %s", tt.rules, command, read(), err, out)
			}
		}
	}
}

const (
	toAPI, toMail, toPing = "192.0.2.2:443", "192.0.2.9:25", "192.0.2.2:0"
	toAPI6                = "[2001:db8::2]:443"
)

func TestNftablesRulesAgainstOneConnection(t *testing.T) {
	c, load := newNamespace(t, "nft", "-f", "-")
	in := func(rules string) string {
		return "flush ruleset\ntable inet t { set s { type ipv4_addr; flags timeout; elements = { 192.0.2.2 timeout 1h }; }; " +
			"chain c { type filter hook forward priority 0; " + rules + "; }; }"
	}
	nat := func(rule string) string {
		return "\ntable ip n { chain c { type nat hook prerouting priority -100; " + rule + "; }; }"
	}
	checkConnections(t, c, load, []connectionCase{
		{in("ct state established accept; ip daddr 192.0.2.2 drop"), toAPI, "rule 2 in the chain `inet t c` drops forwarded traffic to 192.0.2.2 on 443/tcp"},
		{in("ip daddr 192.0.2.2 drop"), toMail, ""},
		{in("ip daddr 192.0.2.2 drop"), toAPI6, ""},
		{in("ip daddr @s reject"), toAPI, "rule 1"},
		{in("ip daddr @s reject"), toPing, "forwarded pings to 192.0.2.2"},
		{in("ip6 daddr 2001:db8::/64 drop"), toAPI6, "rule 1"},
		{in("ip6 daddr 2001:db8::/64 drop"), "[2001:db8::2]:0", "pings"},
		{in("tcp dport { 25, 465 } reject with tcp reset"), toMail, "on 25/tcp"},
		{in("tcp dport { 25, 465 } reject with tcp reset"), toAPI, ""},
		{in("ip daddr . tcp dport { 192.0.2.9 . 25 } drop"), toMail, "rule 1"},
		{in("tcp flags & (syn | ack) == syn tcp dport 25 drop"), toMail, "rule 1"},
		{in("tcp flags & (syn | ack) != syn drop"), toMail, ""},
		{in("udp dport 443 drop"), toAPI, ""},
		{in(`oifname "wg0" tcp dport 25 drop`), toMail, ""},
		{in("tcp dport 25 limit rate over 1/second drop"), toMail, ""},
		{in("meta mark 1 accept; tcp dport 25 drop"), toMail, ""},
		{in(`policy drop; iifname "hd-*" tcp dport 443 accept`), toMail, "the chain `inet t c` drops forwarded traffic to 192.0.2.9"},
		{in(`policy drop; iifname "hd-*" tcp dport 443 accept`), toAPI, ""},
		{in("policy drop; tcp dport 443 accept"), toAPI, ""},
		{in("policy drop"), toAPI, "drops egress from workloads"},
		{in("ct status dnat drop"), toAPI, ""},
		{in("tcp dport 25 drop") + nat("tcp dport 25 redirect to 2525"), toMail, ""},
		{in("tcp dport 25 drop") + nat("fib daddr type local dnat to 192.0.2.5"), toMail, "rule 1"},
	})
}

func TestIptablesRulesAgainstOneConnection(t *testing.T) {
	c, restore := newNamespace(t, "iptables-nft-restore")
	createIPSets(t, c)

	load := func(rules string) {
		filter, nat, _ := strings.Cut(strings.ReplaceAll(rules, "; ", "\n"), " | ")
		restore("*filter\n:FORWARD ACCEPT [0:0]\n" + filter + "\nCOMMIT\n*nat\n" + nat + "\nCOMMIT")
	}
	const docker = "-P FORWARD DROP; -N DOCKER-USER; -A FORWARD -j DOCKER-USER; -A FORWARD -i hd-+ -j ACCEPT; -A FORWARD -o hd-+ -j ACCEPT; "
	const published = " | -N DOCKER; -A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER; -A DOCKER -p tcp --dport 25 -j DNAT --to 172.17.0.2"
	checkConnections(t, c, load, []connectionCase{
		{docker + "-I FORWARD -d 192.0.2.2 -j DROP", toAPI, "rule 1 in the chain `ip filter FORWARD`"},
		{docker + "-I FORWARD -d 192.0.2.2 -j DROP", toPing, "rule 1 in the chain `ip filter FORWARD`"},
		{docker + "-I FORWARD -d 192.0.2.2 -j DROP", toMail, ""},
		{docker + "-A FORWARD -d 192.0.2.2 -j DROP", toAPI, ""},
		{docker + "-A DOCKER-USER -p tcp --dport 25 -j REJECT" + published, toMail, "rule 1 in the chain `ip filter DOCKER-USER`"},
		{docker + "-A DOCKER-USER -p tcp --dport 25 -j REJECT", toAPI, ""},
		{docker + "-A DOCKER-USER -s 10.0.0.0/8 -j RETURN; -A DOCKER-USER -d 192.0.2.0/24 -j DROP", toAPI, "rule 2"},
		{docker + "-A DOCKER-USER -s 169.254.128.7 -j RETURN; -A DOCKER-USER -d 192.0.2.0/24 -j DROP", toAPI, ""},
		{"-A FORWARD -p tcp --syn -m multiport --dports 25,465 -j DROP", toMail, "rule 1"},
		{"-A FORWARD -p tcp ! --syn -j DROP", toMail, ""},
		{"-A FORWARD -m set --match-set peer dst -j DROP", toAPI, "rule 1"},
		{"-A FORWARD -m set --match-set other dst -j DROP", toAPI, ""},
		{"-A FORWARD -m set --match-set peer src -j DROP", toAPI, ""},
		{"-A FORWARD -m iprange --dst-range 192.0.2.5-192.0.2.9 -j DROP", toMail, "rule 1"},
		{"-A FORWARD -d 192.0.2.2 -m statistic --mode random --probability 0.5 -j DROP", toAPI, ""},
		{"-A FORWARD -d 192.0.2.2 -j DROP | -A PREROUTING -d 192.0.2.2 -j DNAT --to 192.0.2.5", toAPI, ""},
		{"-P FORWARD DROP; -A FORWARD -i hd-+ -p tcp --dport 443 -j ACCEPT", toMail, "the chain `ip filter FORWARD` drops forwarded"},
		{"-P FORWARD DROP", toAPI6, ""},
	})
}
