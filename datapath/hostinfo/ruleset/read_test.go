package ruleset

import (
	"fmt"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/internal/testenv"
)

// newNamespace moves the test's thread, and so its child processes, to a new network namespace. It
// returns a connection to its nftables, and a function that loads rules with a command.
func newNamespace(t *testing.T, command ...string) (c *netlink.Conn, load func(rules string)) {
	testenv.NeedRoot(t)
	testenv.NeedTools(t, command[0])
	runtime.LockOSThread() // never unlocked, so that the thread ends with the test
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Fatal(err)
	}
	c, err := netlink.Dial(unix.NETLINK_NETFILTER)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c, func(rules string) {
		cmd := exec.Command(command[0], command[1:]...)
		cmd.Stdin = strings.NewReader(rules + "\n")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("failed to load %s: %v: %s", rules, err, out)
		}
	}
}

func isSkipped(table string) bool { return table == "skipped" }

// newChecker returns a function that loads rules with a command and checks testFlow against them.
func newChecker(t *testing.T, command ...string) (check func(rules string) error) {
	c, load := newNamespace(t, command...)
	return func(rules string) error {
		load(rules)
		r, err := Read(c, isSkipped)
		if err != nil {
			t.Fatal(err)
		}
		return r.Check(testFlow)
	}
}

func TestNftablesRules(t *testing.T) {
	check := newChecker(t, "nft", "-f", "-")
	const objects = `
		counter named {}
		chain allow { accept; }
		chain deny { drop; }
		set peers { type ipv4_addr; flags interval; elements = { 192.0.2.0/31, 192.0.2.2, 192.0.2.3 }; }
		set others { type ipv4_addr; flags interval; elements = { 192.0.2.0/31, 192.0.2.3 }; }
		set banned { type ipv4_addr; flags timeout; }
		set filled { type ipv4_addr; }
		set metered { type ipv4_addr; limit rate 1/second; elements = { 192.0.2.2 }; }
		chain fill { add @filled { ip saddr }; }`
	hook := func(hook, rules string) string {
		return fmt.Sprintf("table inet t { %s\nchain c { type filter hook %s; %s; }; }", objects, hook, rules)
	}
	in := func(rules string) string { return hook("input priority 0", rules) }
	out := func(rules string) string { return hook("output priority 0", rules) }
	closed := func(rules string) string { return in("policy drop; " + rules) }
	const policy, drop = "by its policy", "`inet t c` may drop 4789/udp"
	for _, c := range [][2]string{
		{closed("udp dport 4789 counter accept"), ""},
		{closed("udp dport 4790 accept"), policy},
		{closed("udp dport 4000-5000 accept"), ""},
		{closed("udp dport != 4000-5000 accept"), policy},
		{closed("udp dport { 53, 4789 } accept"), ""},
		{closed("udp dport { 53, 4790-5000 } accept"), policy},
		{closed("udp sport 1024-65535 accept"), policy},
		{closed("ip saddr 192.0.2.0/25 ip daddr 192.0.2.1 iifname \"eth*\" iif 7 accept"), ""},
		{closed("ip saddr 192.0.2.128/25 accept"), policy},
		{closed("ip saddr @peers accept"), ""},
		{closed("ip saddr @others accept"), policy},
		{closed("ip saddr != @others accept"), ""},
		{closed("ip saddr . udp dport { 192.0.2.2 . 4789 } accept"), ""},
		{closed("ip saddr . udp dport { 192.0.2.3 . 4789 } accept"), policy},
		{closed("ct state established,related,new accept"), policy},
		{closed("ct state vmap { invalid : drop, untracked : jump allow }"), ""},
		{closed("iifname vmap { eth0 : goto deny, eth1 : accept }"), "`inet t deny` may drop"},
		{closed("fib daddr type local accept"), ""},
		{in("tcp dport 22 limit rate 1/second log drop; ip6 saddr ::1 drop; iifname lo drop"), ""},
		{in("ct state invalid drop; ct status dnat drop; ip frag-off & 0x1fff != 0 drop"), ""},
		{in("ip saddr 192.0.2.2 reject"), drop},
		{in("ip saddr . udp dport { 192.0.2.0/24 . 4000-5000 } drop"), drop},
		{in("udp sport vmap { 1 : accept, 2 : drop }"), drop},
		{in("udp sport . udp dport { 1 . 53 } drop; ip saddr . udp sport { 192.0.2.3 . 1 } drop"), ""},
		{in("udp sport . udp dport { 1 . 4789 } drop"), drop},
		{in("udp sport { 1-9, 20 } drop"), drop},
		{closed("udp sport { 1-9, 20 } accept"), policy},
		{closed("udp sport . udp dport { 1 . 4789 } accept"), policy},
		{in("notrack"), ""},
		{in("ip saddr @banned drop"), drop},
		{in("ip saddr @filled drop"), drop},
		{in("meta length > 1000 drop"), drop},
		{in("meta mark 1 drop"), drop},
		{in("@th,96,24 5 drop"), drop},
		{in("ip saddr @metered accept"), "stateful set"},
		{in("jump fill"), "`dynset`"},
		{in("udp dport 4789 limit rate 9/second accept"), "may limit"},
		{in("udp dport 4789 log accept"), "may log"},
		{in("counter name named"), "may count"},
		{in("ip dscp set 1"), "may modify"},
		{hook("prerouting priority 0", "meta l4proto udp tproxy to :1"), "`tproxy`"},
		{hook("prerouting priority -300", "ct state invalid drop"), drop},
		{hook("forward priority 0", "policy drop"), ""},
		{out("ip saddr 192.0.2.2 drop; meta mark 1 drop; oifname != eth0 drop"), ""},
		{out("ip daddr 192.0.2.2 drop"), drop},
		{out("meta mark set 1"), "may modify"},
		{"table ip6 t { chain c { type filter hook input priority 0; policy drop; }; }", ""},
		{"table ip skipped { chain c { type filter hook input priority 0; policy drop; }; }", ""},
		{"table ip t { chain c { type nat hook postrouting priority 0; masquerade; }; }", ""},
		{"table netdev t { chain c { type filter hook ingress device lo priority 0; drop; }; }", ""},
	} {
		expect(t, strings.Replace(c[0], objects, "", 1), check("flush ruleset\n"+c[0]), c[1])
	}
	if out, err := exec.Command("ip", "link", "add", "eth0", "type", "veth").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for _, family := range []string{"netdev", "inet"} {
		rules := "flush ruleset; table " + family + " t { chain c { type filter hook ingress device eth0 priority 0; ip saddr 192.0.2.2 drop; }; }"
		expect(t, rules, check(rules), "may drop")
	}
}

func TestIptablesRules(t *testing.T) {
	check := newChecker(t, "iptables-nft-restore")
	const policy, drop = "by its policy", "`ip filter INPUT` may drop 4789/udp"
	for _, c := range [][2]string{
		{"-p udp --dport 4789 -m comment --comment x -j ACCEPT", ""},
		{"-p udp ! --dport 4789 -j ACCEPT", policy},
		{"-p udp --sport 67 --dport 4789 -j ACCEPT", policy},
		{"-p udp -m multiport --dports 1,4000:5000 -j ACCEPT", ""},
		{"-p udp -m multiport --dports 1:4000,5000 -j ACCEPT", policy},
		{"-p udp -m multiport ! --dports 1,4789 -j ACCEPT", policy},
		{"-p udp -m multiport --sports 1,4789 -j ACCEPT", policy},
		{"-s 192.0.2.0/24 -i eth+ -j ACCEPT", ""},
		{"-m conntrack --ctstate NEW,ESTABLISHED,RELATED,INVALID -j ACCEPT", policy},
		{"-m conntrack --ctstate UNTRACKED -j ACCEPT", ""},
		{"-m conntrack ! --ctstate NEW -j ACCEPT", ""},
		{"-m conntrack --ctproto udp -j ACCEPT", policy},
		{"-m addrtype --dst-type LOCAL -j ACCEPT", ""},
		{"-m addrtype ! --dst-type LOCAL -j ACCEPT", policy},
		{"-m addrtype --src-type LOCAL -j ACCEPT", policy},
		{"-p tcp -m recent --set -j ACCEPT", policy},
		{"-s 192.0.2.2 -j REJECT", drop},
		{"-m length --length 1000: -j DROP", drop},
		{"-p udp -m recent --set -j ACCEPT", "may limit"},
		{"-m limit --limit 1/s -j ACCEPT", "may limit"},
		{"-j LOG", "may log"},
		{"-j NFQUEUE", "`NFQUEUE`"},
		{"-m statistic --mode nth --every 2 --packet 0 -j ACCEPT", "`statistic`"},
	} {
		expect(t, c[0], check("*filter\n:INPUT DROP [0:0]\n-A INPUT "+c[0]+"\nCOMMIT"), c[1])
	}
}
