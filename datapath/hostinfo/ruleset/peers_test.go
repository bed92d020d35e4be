package ruleset

import (
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

type peerCase struct {
	rules     string
	isFailing bool
	want      string // the end of the summary, or "" for no problem
}

// checkPeerRules also runs each remedy, which must clear its problem.
func checkPeerRules(t *testing.T, c *netlink.Conn, load func(rules string), cases []peerCase) {
	ports := []Port{gossip, control}
	for i := range ports {
		ports[i].From.Nodes = []netip.Addr{testFlow.Peer}
	}
	for _, tt := range cases {
		peer := Peer{Name: "n2", Ports: ports, IsFailing: tt.isFailing}
		read := func() []Problem {
			f, err := ReadFirewall(c, isSkipped, "skipped")
			if err != nil {
				t.Fatal(err)
			}
			return f.WithIPSets(c, []Peer{peer}).PeerProblems(peer)
		}

		load(tt.rules)
		got := read()
		if len(got) != min(len(tt.want), 1) || len(got) > 0 && !strings.HasSuffix(got[0].Summary(), tt.want) {
			t.Errorf("%s: got %v, want %q", tt.rules, got, tt.want)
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
	allPortsBanned = "drops incoming traffic from node n2 (192.0.2.2) to 5378/udp, 5377/tcp"
	tcpBanned      = "drops incoming traffic from node n2 (192.0.2.2) to 5377/tcp"
)

func TestNftablesRulesAgainstOnePeer(t *testing.T) {
	c, load := newNamespace(t, "nft", "-f", "-")
	in := func(set, rules string) string {
		return "flush ruleset\ntable inet f2b-table { set s { type ipv4_addr; " + set + "; }; chain c { type filter hook input priority -1; " + rules + "; }; }"
	}
	const peer, other = "elements = { 192.0.2.2 }", "elements = { 192.0.2.3 }"
	checkPeerRules(t, c, load, []peerCase{
		{in(peer, "meta l4proto tcp ip saddr @s reject"), false, tcpBanned},
		{in(peer, "tcp dport 22 ip saddr @s reject"), true, ""},
		{in(other, "ip saddr @s reject"), true, ""},
		{in("flags timeout; elements = { 192.0.2.2 timeout 1h }", "ip saddr @s drop"), false, allPortsBanned},
		{in("flags timeout; "+other, "ip saddr @s drop"), true, ""},
		{in("flags interval; elements = { 192.0.2.0/30 }", "ct state established accept; ip saddr @s drop"), false, allPortsBanned},
		{in(other, "policy drop; ip saddr @s accept"), true, allPortsBanned},
		{in(other, "policy drop; ip saddr @s accept"), false, ""},
		{in(other, "ip saddr != @s drop"), false, ""},
		{in(peer, "policy drop"), true, ""}, // Problems reports it
		{"flush ruleset\ntable ip t { chain c { type filter hook output priority 0; ip daddr 192.0.2.2 drop; }; }", false, "outgoing traffic to node n2 (192.0.2.2) on 5378/udp, 5377/tcp"},
	})
}

func createIPSets(t *testing.T, c *netlink.Conn) {
	const create, add, typeName, revision, family = 2, 9, 3, 4, 5 // of ip_set.h
	for name, addr := range map[string]string{"other": "192.0.2.3", "peer": "192.0.2.2"} {
		for _, m := range []*netlink.Message{
			ipsetRequest(create).Str(ipsetAttrName, name).Str(typeName, "hash:ip").U8(revision, 0).U8(family, unix.NFPROTO_IPV4),
			ipsetElement(add, name, netip.MustParseAddr(addr)),
		} {
			if err := c.Do(m); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestIptablesRulesAgainstOnePeer(t *testing.T) {
	c, restore := newNamespace(t, "iptables-nft-restore")
	createIPSets(t, c)

	load := func(rules string) {
		restore("*filter\n:INPUT ACCEPT [0:0]\n" + strings.ReplaceAll(rules, "; ", "\n") + "\nCOMMIT")
	}
	const jail = "-N f2b-sshd; -A f2b-sshd -s 192.0.2.2 -j REJECT; -A f2b-sshd -j RETURN; "
	checkPeerRules(t, c, load, []peerCase{
		{jail + "-A INPUT -p tcp -j f2b-sshd", false, "`ip filter f2b-sshd` " + tcpBanned},
		{jail + "-A INPUT -p tcp -m multiport --dports 22 -j f2b-sshd", true, ""},
		{"-A INPUT -s 192.0.2.2 -j REJECT", false, allPortsBanned},
		{"-A INPUT -m set --match-set peer src -j REJECT", false, allPortsBanned},
		{"-A INPUT -m set --match-set other src -j REJECT", true, ""},
		{"-A INPUT -m set --match-set peer dst -j REJECT", true, ""},
		{"-A INPUT -m set ! --match-set other src -j REJECT", true, allPortsBanned},
		{"-A INPUT -m iprange --src-range 192.0.2.2-192.0.2.9 -j DROP", false, allPortsBanned},
		{"-A INPUT -m iprange --src-range 192.0.2.3-192.0.2.9 -j DROP", true, ""},
	})
}
