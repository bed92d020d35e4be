package ruleset

import (
	"net/netip"
	"os/exec"
	"strings"
	"testing"
)

type exposureCase struct{ rules, want string }

// checkExposures compares the ports that are reported, and runs each remedy that does not need ufw.
func checkExposures(t *testing.T, command []string, wrap func(rules string) string, cases []exposureCase) {
	c, load := newNamespace(t, command...)
	exposures := func() []Exposure {
		f, err := ReadFirewall(c, isSkipped, "skipped")
		if err != nil {
			t.Fatal(err)
		}
		return f.Exposures(forwarding, []netip.Prefix{netip.MustParsePrefix("10.9.0.1/24")}, []PublishedPort{
			{Proto: "udp", Port: 53, Uplink: 53, Target: 53},
			{Proto: "tcp", Port: 8080, Uplink: 8080, Target: 80},
			{Proto: "tcp", Port: 8081, Uplink: 8081, Target: 81},
			{Proto: "tcp", Port: 8082, Uplink: 40000, Target: 82},
		})
	}
	for _, tt := range cases {
		load(wrap(tt.rules))
		var got []string
		usesUFW := false
		for _, e := range exposures() {
			got = append(got, e.Ports...)
			if usesUFW = strings.Contains(e.Remedy.Command, "ufw "); usesUFW {
				got = append(got, e.Remedy.Command[strings.LastIndex(e.Remedy.Command, "ufw "):])
			} else if out, err := exec.Command("sh", "-c", e.Remedy.Command).CombinedOutput(); err != nil {
				t.Errorf("%s: %v: %s", e.Remedy.Command, err, out)
			}
		}
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%s:\n got %q\nwant %q", tt.rules, got, tt.want)
		}
		if left := exposures(); !usesUFW && len(left) > 0 {
			t.Errorf("%s: the remedy leaves %+v", tt.rules, left)
		}
	}
}

const allPorts = "53/udp 8080-8081/tcp 8082/tcp"

func TestIptablesExposures(t *testing.T) {
	restore := func(rules string) string {
		const docker = "*filter; :FORWARD DROP [0:0]; -N DOCKER-USER; -N DOCKER-FORWARD; -A FORWARD -j DOCKER-USER; -A FORWARD -j DOCKER-FORWARD; "
		return strings.ReplaceAll(docker+rules+"; COMMIT", "; ", "\n")
	}
	const user, closed = "-A DOCKER-USER ", "-A DOCKER-USER -d 172.16.0.0/12 -j DROP"
	const ufw = "-N ufw-user-input; -N ufw-user-forward; -N ufw-after-forward; -A FORWARD -j ufw-user-forward; -A FORWARD -j ufw-after-forward; "
	const ufwDocker, blanket = ufw + user + "-j ufw-user-forward; " + closed, "; -A ufw-user-forward -o hd-+ -j ACCEPT"

	checkExposures(t, []string{"iptables-nft-restore"}, restore, []exposureCase{
		{user + "-j RETURN", ""},
		{closed, allPorts},
		{user + "-d 10.9.0.0/24 -j DROP", allPorts},
		{user + "-o br-+ -j REJECT", allPorts},
		{user + "-p tcp --dport 80 -j DROP", "8080/tcp"},
		{user + "-p udp --sport 53 -j RETURN; " + closed, allPorts},
		{user + "-p tcp --dport 80 -j RETURN; " + closed, "53/udp 8081/tcp 8082/tcp"},
		{user + "-p tcp -m conntrack --ctorigdstport 8080:8082 --ctdir ORIGINAL -j ACCEPT; " + closed, "53/udp"},
		{user + "-p tcp --dport 8080 -j RETURN; " + closed, "53/udp 8081/tcp 8082/tcp"},
		{"-N bans; -A bans -j RETURN; " + user + "-p tcp --dport 8080 -j bans; " + closed, allPorts},
		{user + "-i eth0 -j DROP", ""},
		{user + "-s 192.0.2.7 -d 172.16.0.0/12 -j DROP", ""},
		{closed + "; " + user + "-d 169.254.128.0/17 -j DROP", ""},

		{ufw + user + "-j RETURN" + blanket, ""},
		{ufwDocker, allPorts + " ufw reload"},
		{ufwDocker + "; -A ufw-user-forward -p tcp --dport 8080:8081 -j ACCEPT", "53/udp 8082/tcp ufw reload"},
		{
			ufwDocker + "; -N ufw-user-limit-accept; -A ufw-user-limit-accept -j ACCEPT; -A ufw-user-forward -p tcp --dport 8080:8081 -j ufw-user-limit-accept",
			"53/udp 8082/tcp ufw reload",
		},
		{ufwDocker + blanket, allPorts + " ufw route delete allow out on hd-+"},
		{ufwDocker + blanket + "; -A FORWARD -j REJECT", allPorts + " ufw route prepend deny out on hd-+ proto tcp to any port 40000"},
	})
}

func TestNftablesExposures(t *testing.T) {
	const docker = "table ip docker-bridges { chain f { type filter hook forward priority 0; oifname docker0 drop; }; }\n"
	own := func(rules string) string {
		return "table inet t { chain c { type filter hook forward priority 0; " + rules + "; }; }"
	}
	checkExposures(t, []string{"nft", "-f", "-"}, func(rules string) string { return "flush ruleset\n" + rules }, []exposureCase{
		{"", ""},
		{docker, ""},
		{own("ip daddr 172.16.0.0/12 drop"), ""},
		{docker + own("ip daddr 172.16.0.0/12 drop"), allPorts},
		{docker + own("meta l4proto tcp ct original proto-dst 8082 accept; oifname docker0 drop"), "53/udp 8080-8081/tcp"},
		{docker + own(`oifname "hd-*" accept; drop`), ""},
	})
}

func TestUFWRemedyOpensOnlyTheClosedIPVersion(t *testing.T) {
	ufw := func(family, chain, policy string) string {
		return "table " + family + " filter { chain " + chain + " { }; chain FORWARD { type filter hook forward priority 0; policy " +
			policy + `; iifname "hd-*" accept; }; }` + "\n"
	}
	closed6 := ufw("ip6", "ufw6-user-input", "drop")
	checkRemedies(t, []string{"nft", "-f", "-"}, func(rules string) string { return "flush ruleset\n" + rules }, []firewallCase{
		{ufw("ip", "ufw-user-input", "drop") + closed6, control, []string{"ufw route allow out on hd-+"}},
		{ufw("ip", "ufw-user-input", "accept") + closed6, control, []string{"ufw route allow out on hd-+ to fd00:1::/64"}},
	})
}

func exposuresUnder(t *testing.T, rules string, ports []PublishedPort) (Firewall, []Exposure) {
	c, load := newNamespace(t, "iptables-nft-restore")
	load("*filter\n-N DOCKER-USER\n-A FORWARD -j DOCKER-USER\n" + rules + "-A DOCKER-USER -d 172.16.0.0/12 -j DROP\nCOMMIT\n")
	f, err := ReadFirewall(c, isSkipped, "skipped")
	if err != nil {
		t.Fatal(err)
	}
	return f, f.Exposures(forwarding, nil, ports)
}

func TestClosedSCTPPortIsNotExposed(t *testing.T) {
	const closes = "-A DOCKER-USER -o hd-+ -p sctp -m conntrack --ctorigdstport 3868 -j DROP\n"
	_, got := exposuresUnder(t, closes, []PublishedPort{
		{Proto: "sctp", Port: 3868, Uplink: 3868, Target: 3868}, {Proto: "sctp", Port: 3869, Uplink: 3869, Target: 3869},
	})
	if len(got) != 1 || strings.Join(got[0].Ports, " ") != "3869/sctp" {
		t.Errorf("got %+v", got)
	}
}

// A blocklist that is evaluated for each port of a media server takes longer than doctor may.
func TestExposuresSkipBans(t *testing.T) {
	bans := strings.Repeat("-A DOCKER-USER -s 192.0.2.7 -j DROP\n", 100)
	f, got := exposuresUnder(t, bans, []PublishedPort{{Proto: "udp", Port: 53, Uplink: 53, Target: 53}})
	if len(got) != 1 || !strings.Contains(got[0].Remedy.Command, "-I DOCKER-USER 101 ") {
		t.Errorf("got %+v", got)
	}
	if n := len(f.bases[0].table.chains[dockerUser].rules); n != 1 {
		t.Errorf("each port is checked against %d rules, want 1", n)
	}
}
