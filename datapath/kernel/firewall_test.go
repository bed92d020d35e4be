package kernel

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/fastpath"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
)

// firewallProblems returns the problems of a host's firewall, one per line.
func firewallProblems(t *testing.T, h *host, egress datapath.Egress, ports ...datapath.Port) string {
	t.Helper()
	problems, err := h.Host.FirewallProblems(egress, ruleset.Sources{Nodes: []netip.Addr{netip.MustParseAddr("192.0.2.2")}}, ports...)
	must(t, err)
	return strings.Join(ruleset.Describe(problems), "\n")
}

// Third-party rules that drop 4789/udp on eth0 are reported, and the suggested command fixes them.
func TestRulesThatDrop(t *testing.T) {
	h := newUnderlayHosts(t, 1)[0]
	path := hostPath(h)
	base := func(rules string) string {
		return "table inet other {\nchain blocked { counter drop\n}\nchain allowed { ip saddr 10.0.0.0/8 accept\n}\n" +
			"chain input { type filter hook input priority 0; policy accept;\n" + rules + "\n}\n}\n"
	}
	for _, tt := range []struct {
		name  string
		rules string
		words string // part of the report, or "" for none
	}{
		{"port", base("udp dport 4789 drop"), "`inet other input` drops incoming traffic to 4789/udp"},
		{"port set", base("udp dport { 53, 4789 } counter reject"), "inet other input"},
		{"port range", base("udp dport 4000-5000 drop"), "inet other input"},
		{"any port on the link", base(`iifname "eth0" meta l4proto udp log drop`), "inet other input"},
		{"jump target", base("udp dport 4789 jump blocked"), "`inet other blocked`"},
		{"after accepting established", base("ct state established,related accept\nudp dport 4789 drop"), "inet other input"},
		{"after accepting another link", base("iifname lo accept\ntcp dport 22 accept\nudp dport 4789 drop"), "inet other input"},
		{"raw chain", "table ip other {\nchain pre { type filter hook prerouting priority raw;\nip protocol udp drop\n}\n}\n", "`ip other pre` drops incoming traffic"},
		{"output chain", "table ip other {\nchain out { type filter hook output priority 0;\nudp dport 4789 drop\n}\n}\n", "`ip other out` drops outgoing traffic to 4789/udp"},
		{"netdev chain", "table netdev other {\nchain in { type filter hook ingress device eth0 priority 0;\nmeta protocol ip udp dport 4789 drop\n}\n}\n", "`netdev other in`"},
		{"iptables rule", "table ip filter {\nchain INPUT { type filter hook input priority 0;\nmeta l4proto udp udp dport 4789 counter drop\n}\n}\n", "`ip filter INPUT`"},

		{"input policy", "table inet other {\nchain in { type filter hook input priority 0; policy drop;\niifname lo accept\nct state { established, related } accept\nct status dnat accept\ntcp dport 22 ct state { new, untracked } accept\nip protocol icmp accept\n}\n}\n", "the chain `inet other in` drops incoming traffic to 4789/udp"},
		{"output policy", "table inet other {\nchain out { type filter hook output priority 0; policy drop;\nudp dport 53 accept\n}\n}\n", "drops outgoing traffic to 4789/udp"},

		{"policy with accepted hosts", "table inet other {\nchain in { type filter hook input priority 0; policy drop;\nip saddr 10.99.0.0/24 accept\n}\n}\n", ""},
		{"policy with accepted link", "table inet other {\nchain in { type filter hook input priority 0; policy drop;\niifname eth0 accept\n}\n}\n", ""},
		{"other port", base("udp dport 4790 drop\ntcp dport 4789 drop"), ""},
		{"other link", base(`iifname "eth1" udp dport 4789 drop`), ""},
		{"other family", base("meta nfproto ipv6 udp dport 4789 drop") + "table ip6 other {\nchain in { type filter hook input priority 0; policy drop;\n}\n}\n", ""},
		{"after an accept", base("udp dport 4789 accept\nudp dport 4789 drop"), ""},
		{"after a partial accept", base("ip saddr 10.0.0.0/8 accept\nudp dport 4789 drop"), ""},
		{"after a partial accept in a jump target", base("jump allowed\nudp dport 4789 drop"), ""},
		{"single source host", base("ip saddr 192.0.2.77 udp dport 4789 drop"), ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "rules")
			must(t, os.WriteFile(file, []byte(tt.rules), 0o600))
			run(t, path, "nft", "-f", file)
			defer run(t, path, "nft", "flush", "ruleset")
			lines := func() string {
				return firewallProblems(t, h, datapath.Egress{}, datapath.Port{Proto: "udp", Port: 4789, At: vtep(0), Link: "eth0"})
			}
			got := lines()
			if tt.words == "" && got != "" || !strings.Contains(got, tt.words) || strings.Contains(got, "\n") {
				t.Fatalf("got %q, want %q", got, tt.words)
			}
			if got == "" {
				return
			}
			_, fix, _ := strings.Cut(got, "; run `")
			run(t, path, "sh", "-c", strings.ReplaceAll(strings.TrimSuffix(fix, "`"), "iptables ", "iptables-nft "))
			if left := lines(); left != "" {
				t.Errorf("after %s, a problem remains: %q", fix, left)
			}
		})
	}
}

// Rules that drop ICMP from other nodes are reported, although ICMP has no ports.
func TestRulesThatDropICMP(t *testing.T) {
	h := newUnderlayHosts(t, 1)[0]
	path := hostPath(h)
	lines := func() string {
		return firewallProblems(t, h, datapath.Egress{}, datapath.Port{Proto: "icmp", At: vtep(0), Link: "eth0"})
	}
	for rules, want := range map[string]string{
		"policy drop; udp dport 53 accept":           "the chain `inet f i` drops incoming traffic over icmp; run `nft insert rule inet f i ip saddr 192.0.2.2 meta l4proto icmp accept`",
		"policy accept; ip protocol icmp drop":       "a rule in the chain `inet f i` drops incoming traffic over icmp; run `nft insert rule inet f i ip saddr 192.0.2.2 meta l4proto icmp accept`",
		"policy drop; icmp type echo-request accept": "",
		"policy accept; udp dport 53 drop":           "",
	} {
		run(t, path, "nft", "table inet f { chain i { type filter hook input priority 0; "+rules+"; }; }")
		if got := lines(); got != want {
			t.Errorf("%s: %q, want %q", rules, got, want)
		}
		run(t, path, "nft", "flush ruleset")
	}
	run(t, path, "iptables-nft", "-P", "INPUT", "DROP")
	if got := lines(); !strings.HasSuffix(got, "run `iptables -I INPUT -s 192.0.2.2 -p icmp -j ACCEPT`") {
		t.Errorf("iptables chain: got %q", got)
	}
}

// iptables matches are understood, and the fix for an iptables table is an iptables command.
func TestIptablesRulesThatDrop(t *testing.T) {
	n := newNode(t)
	n.apply(t)
	h := n.host
	path := hostPath(h)
	iptables := func(rule string) { run(t, path, append([]string{"iptables-nft"}, strings.Fields(rule)...)...) }
	lines := func() string {
		return firewallProblems(t, h, datapath.Egress{}, datapath.Port{Proto: "udp", Port: 4789, At: vtep(0), Link: "eth0"})
	}
	for _, rule := range []string{"-P INPUT DROP", "-A INPUT -i lo -j ACCEPT", "-A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT", "-A INPUT -p tcp --dport 22 -j ACCEPT", "-A INPUT -p udp --dport 53:500 -m comment --comment x -j ACCEPT"} {
		iptables(rule)
	}
	const open = "iptables -I INPUT -s 192.0.2.2 -p udp --dport 4789 -j ACCEPT"
	if got := lines(); got != "the chain `ip filter INPUT` drops incoming traffic to 4789/udp; run `"+open+"`" {
		t.Fatalf("unexpected problems: %q", got)
	}
	iptables(strings.TrimPrefix(open, "iptables "))
	if got := lines(); got != "" {
		t.Errorf("after the fix: got %q", got)
	}
	iptables("-I INPUT -m conntrack --ctstate NEW -p udp --dport 4789 -j DROP")
	if got := lines(); got != "" {
		t.Errorf("a rule that untracked VXLAN packets do not match was reported: %q", got)
	}
	iptables("-I INPUT -p udp -m udp --dport 4000:5000 -j REJECT")
	if got := lines(); !strings.Contains(got, "a rule in the chain `ip filter INPUT` drops") {
		t.Errorf("unexpected problems: %q", got)
	}
}

// Forward chains are evaluated in rule order, and the suggested command removes the obstacle.
func TestForwardObstacles(t *testing.T) {
	h := newUnderlayHosts(t, 1)[0]
	path := hostPath(h)
	ip(t, path, "route", "replace", "default", "dev", "eth0")
	obstacles := func() string {
		return firewallProblems(t, h, datapathtest.Overlay{ID: "n1"}.WithEgress().Egress)
	}
	const both = "drops egress from workloads and connections to published ports;"
	for _, tt := range []struct{ rules, want string }{
		{"policy drop", both},
		{`reject; iifname "hd-*" accept; oifname "hd-*" accept`, both},
		{"policy drop; ct state established accept; iifname docker0 accept; ip protocol icmp accept", both},
		{`policy drop; iifname "hd-*" accept`, "drops connections to published ports;"},
		{"policy drop; ct status dnat accept; ip saddr 10.88.0.0/16 accept", "drops egress from workloads;"},
		{"policy drop; ip saddr 169.254.128.0/17 accept; ip daddr 169.254.0.0/16 accept", ""},
		{"policy drop; oif eth0 accept; iif eth0 accept", ""},
		{`policy drop; iifname "hd-*" tcp dport 443 accept; tcp dport 8080 accept`, ""},
		{"iifname eth0 ip saddr != 192.0.2.1 drop", ""},
		{"ip saddr 192.0.2.1 return; iifname eth0 drop", ""},
	} {
		run(t, path, "nft", "flush ruleset; table inet f { chain c { type filter hook forward priority 0; "+tt.rules+"; }; }")
		got := obstacles()
		if !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", tt.rules, got, tt.want)
		}
		if _, fix, ok := strings.Cut(got, "; run `"); ok {
			run(t, path, "sh", "-c", strings.TrimSuffix(fix, "`"))
			if left := obstacles(); left != "" {
				t.Errorf("%s: after %s: %s", tt.rules, fix, left)
			}
		}
	}
}

// The diagnosis of a firewall and the decision to bypass it both agree with what it does to real
// VXLAN packets.
func TestFirewallEvaluationMatchesKernel(t *testing.T) {
	t.Parallel()
	l := newFastLab(t, fastpath.Off)
	h := l.b.host
	nft := func(rules string) string {
		return "nft 'table inet other { chain c { type filter hook input priority 0; " + rules + "; }; }'"
	}
	const closed = "iptables-nft -P INPUT DROP; iptables-nft -A INPUT "
	for _, tt := range []struct {
		command string
		passes  bool
	}{
		{nft("policy drop; udp dport 4789 ct state new accept"), false},
		{nft("policy drop; ct state untracked accept"), true},
		{nft("policy drop; ct state != established accept"), true},
		{nft("policy drop; udp dport { 53, 4000-5000 } accept"), true},
		{nft("policy drop; udp dport vmap { 53 : drop, 4789 : accept }"), true},
		{nft("policy drop; udp dport != { 53, 4789 } accept"), false},
		{nft("policy drop; iif lo accept"), false},
		{nft("policy drop; iifname { eth1, eth2 } accept"), false},
		{nft("policy drop; ip6 nexthdr udp accept"), false},
		{nft("udp dport != { 53, 4789 } drop"), true},
		{nft("udp dport vmap { 53 : accept, 4789 : drop }"), false},
		{nft("iif eth0 udp dport 4789 drop"), false},
		{nft("drop; udp dport 4789 accept"), false},
		{closed + "-m state --state ESTABLISHED,RELATED -j ACCEPT", false},
		{closed + "-m conntrack --ctstate NEW -p udp --dport 4789 -j ACCEPT", false},
		{closed + "-m conntrack --ctstate UNTRACKED -j ACCEPT", true},
		{closed + "-m addrtype --dst-type MULTICAST -j ACCEPT", false},
	} {
		run(t, hostPath(h), "sh", "-ec", tt.command)
		timeout := shortTimeout
		if tt.passes {
			timeout = longTimeout
		}
		if got := deliversDatagram(t, l.local, l.remote, l.remote.IPv4(), 9, timeout); got != tt.passes {
			t.Errorf("%s: a datagram arrives = %v, want %v", tt.command, got, tt.passes)
		}

		problems := firewallProblems(t, h, datapath.Egress{}, datapath.Port{Proto: "udp", Port: 4789, At: vtep(1), Link: "eth0"})
		if (problems == "") != tt.passes {
			t.Errorf("%s: problems = %q, although passes = %v", tt.command, problems, tt.passes)
		}

		underlay, err := h.Underlay(netip.AddrPortFrom(vtep(1), 4789))
		must(t, err)
		hops, err := h.Hops(underlay, []netip.Addr{vtep(0)})
		must(t, err)
		if obstacle := hops[vtep(0)].Obstacle; (obstacle == nil) != tt.passes {
			t.Errorf("%s: obstacle to the bypass = %v, although passes = %v", tt.command, obstacle, tt.passes)
		}
		run(t, hostPath(h), "nft", "add table inet other; delete table inet other; add table ip filter; delete table ip filter")
	}
}
