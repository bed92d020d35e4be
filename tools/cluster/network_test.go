package main

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
)

// server has the addresses PREFIX.n, each given as "PREFIX INTERFACE". The first is that of its default route.
func server(n int, networks ...string) *fakeHost {
	h := &fakeHost{facts: "has-ip=\naddress=172.17.0.1 docker0 virtual\n"}
	for i, network := range networks {
		prefix, link, _ := strings.Cut(network, " ")
		h.facts += fmt.Sprintf("address=%s.%d %s nic\n", prefix, n, link)
		if i == 0 {
			h.facts += fmt.Sprintf("default-source=%s.%d\n", prefix, n)
		}
	}
	return h
}

// route is the output of probe.sh for one address.
func route(to, source, result string) string {
	return fmt.Sprintf("%s route %[1]s dev eth0 src %s uid 0\n%[1]s 5377/tcp %[3]s\n%[1]s 5378/tcp %[3]s\n", to, source, result)
}

func TestAddressesAndPaths(t *testing.T) {
	const public, private = "192.0.2 eth0", "10.0.0 eth0"
	toPublic, toPrivate := route("192.0.2.1", "192.0.2.2", portRefused), route("10.0.0.1", "10.0.0.2", portRefused)
	silent := route("192.0.2.1", "192.0.2.2", portTimeout)
	for name, c := range map[string]struct {
		networks      []string // of both hosts
		advertise     string
		facts         string // of a
		fromA, fromB  string // their probes
		flags, rules  string // what a and b advertise explicitly, and the sources in the rules
		err, warnings string
	}{
		"one address":                {networks: []string{public}, fromB: toPublic, flags: "192.0.2.1 ", rules: "192.0.2.1 192.0.2.2"},
		"a private one that answers": {networks: []string{public, private}, fromB: toPublic + toPrivate, flags: "10.0.0.1 ", rules: "10.0.0.1 10.0.0.2"},
		"a private one that does not": {
			networks: []string{public, private}, fromB: toPublic + route("10.0.0.1", "10.0.0.2", portRejected), flags: "192.0.2.1 ", rules: "192.0.2.1 192.0.2.2",
		},
		"neither answers": {
			networks: []string{public, private}, fromB: silent + route("10.0.0.1", "10.0.0.2", portTimeout), flags: "192.0.2.1 ", warnings: "a: may be unreachable",
		},
		"the one that ssh uses": {
			networks: []string{"10.1.0 eth0", private}, facts: "ssh=10.0.0.9 4000 10.0.0.1 22", fromB: toPrivate + route("10.1.0.1", "10.1.0.2", portRefused), flags: "10.0.0.1 ",
		},
		"an interface with two": {networks: []string{public, private}, advertise: "eth0", fromB: toPublic + toPrivate, flags: "10.0.0.1 10.0.0.2", rules: "10.0.0.1 10.0.0.2"},
		"a subnet":              {networks: []string{public, private}, advertise: "192.0.2.0/24", fromB: toPublic, flags: "192.0.2.1 192.0.2.2", rules: "192.0.2.1 192.0.2.2"},
		"a route from another address": {
			networks: []string{public, private}, advertise: "10.0.0.0/8", fromB: route("10.0.0.1", "192.0.2.2", portRefused), flags: "10.0.0.1 10.0.0.2", rules: "10.0.0.1 10.0.0.2 192.0.2.2",
		},
		"an ambiguous interface": {
			networks: []string{public, "10.0.0 eth1", "10.1.0 eth1"}, advertise: "eth1", fromB: route("10.0.0.1", "192.0.2.2", portRefused), err: "b: ADVERTISE=eth1 matches 10.0.0.2 (eth1), 10.1.0.2 (eth1)",
		},
		"a missing interface": {networks: []string{public}, advertise: "eth1", err: "b: ADVERTISE=eth1 matches none"},
		"an invalid subnet":   {networks: []string{public}, advertise: "10.0.0.0/33", err: "invalid ADVERTISE"},
		"no address":          {err: "a: no address to advertise"},

		"a closed firewall":     {networks: []string{public}, facts: "firewall=ufw", fromB: silent, err: "from b: port 5377/tcp does not answer, and ufw has no rule"},
		"a firewall with rules": {networks: []string{public}, facts: "firewall=ufw\nrule=heddle", fromB: silent, flags: "192.0.2.1 ", warnings: "a: may be unreachable"},
		"a range of ports":      {networks: []string{public}, facts: "firewall=ufw\nrule=4000:6000", fromB: silent, flags: "192.0.2.1 ", warnings: "a: may be unreachable"},
		"outgoing is denied":    {networks: []string{public}, facts: "firewall=ufw\ndenies-outgoing=yes", fromB: toPublic, flags: "192.0.2.1 ", rules: "ufw allow out to 192.0.2.2 port 5377,5378 proto tcp"},
		"only TCP is allowed":   {networks: []string{public}, facts: "firewall=ufw\nrule=5377\nrule=5378", fromB: toPublic + "192.0.2.1 4789/udp timeout", err: "4789/udp does not answer, and ufw"},
		"UDP is in doubt":       {networks: []string{public}, fromB: toPublic + "192.0.2.1 4789/udp timeout", flags: "192.0.2.1 ", warnings: "4789/udp does not answer"},
		"Swarm has the UDP port": {
			networks: []string{public}, facts: "firewall=ufw\nlistener=udp UNCONN 0 0 *:4789 *:*", fromB: toPublic + "192.0.2.1 4789/udp timeout", flags: "192.0.2.1 ", warnings: "in use by the kernel",
		},
		"a trusted subnet":      {networks: []string{public}, facts: "firewall=ufw\ntrusted=192.0.2.0/24", fromB: silent, flags: "192.0.2.1 ", warnings: "a: may be unreachable"},
		"a trusted office":      {networks: []string{public}, facts: "firewall=ufw\ntrusted=198.51.100.7", fromB: silent, err: "ufw has no rule"},
		"a rejected port":       {networks: []string{public}, fromB: route("192.0.2.1", "192.0.2.2", portRejected), err: "port 5377/tcp is rejected"},
		"a worker can be NATed": {networks: []string{public}, fromB: toPublic, fromA: route("192.0.2.2", "192.0.2.1", portRejected), flags: "192.0.2.1 ", warnings: "b: may be unreachable"},
		"unless it advertises":  {networks: []string{public}, advertise: "eth0", fromB: toPublic, fromA: route("192.0.2.2", "192.0.2.1", portRejected), err: "b: unreachable at 192.0.2.2 from a"},
		"the same address":      {networks: []string{public}, fromB: "192.0.2.1 route local 192.0.2.1 dev lo src 192.0.2.1", err: "local there too"},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := server(1, c.networks...), server(2, c.networks...)
			a.facts, a.probes, b.probes = a.facts+c.facts, c.fromA, c.fromB
			f := newFleet(fakeHosts{"a": a, "b": b})
			f.advertise = c.advertise

			err := f.run("a b", false)
			if c.err != "" {
				wantAll(t, fmt.Sprint(err), c.err, "No host was changed")
				return
			}
			if got := a.advertised + " " + b.advertised; err != nil || got != c.flags {
				t.Errorf("got the addresses %q and %v, want %q", got, err, c.flags)
			}
			wantAll(t, f.out.String(), c.rules+"\n", c.warnings)
			if c.warnings == "" && strings.Contains(f.out.String(), "warning") {
				t.Errorf("got a warning:\n%s", &f.out)
			}
		})
	}
}

func TestMembersFirewallMustAdmitANewHost(t *testing.T) {
	seed := with(member(manager), func(h *fakeHost) { h.Addr, h.facts = "192.0.2.1", "firewall=ufw\nrule=heddle" })
	fresh := with(server(2, "192.0.2 eth0"), func(h *fakeHost) { h.probes = route("192.0.2.1", "192.0.2.2", portTimeout) })
	f := newFleet(fakeHosts{"a": seed, "b": fresh})
	wantAll(t, fmt.Sprint(f.run("a b", false), &f.out), "a: unreachable at 192.0.2.1 from b", "on a, unless", "ufw allow from 192.0.2.2 ")
}

func TestFirewallRulesAreThoseOfTheManual(t *testing.T) {
	manual, err := os.ReadFile("../../docs/installing.md")
	if err != nil {
		t.Fatal(err)
	}
	source := []netip.Addr{netip.MustParseAddr("192.0.2.0")}
	for _, rule := range slices.Concat(ufwRules(source, defaultPorts, nil), ufwRules(nil, defaultPorts, []string{"iptables"}), firewalldRules(nil, defaultPorts, "", false)) {
		wantAll(t, strings.ReplaceAll(string(manual), "192.0.2.0/24", "192.0.2.0"), "sudo "+rule)
	}
}

func TestUFWOpensPublishedPortsOnlyWhereNeeded(t *testing.T) {
	for facts, want := range map[string]string{
		"":                     "ufw route allow out on hd-+\n",
		"forwards=ip6tables\n": "ufw route allow out on hd-+\n",
		"forwards=iptables\n":  "ufw route allow out on hd-+ to fd68:6564:646c:65::/64\n",
		"forwards=iptables\nforwards=ip6tables\n": "ufw route allow in on hd-+\n",
	} {
		h, err := parseHost("time=0\nfirewall=ufw\n" + facts)
		if got := firewallAdvice(plan{hosts: []host{h}}); err != nil || !strings.HasSuffix(got, want) {
			t.Errorf("%q: got %q, %v; want %q at the end", facts, got, err, want)
		}
	}
}

func TestFirewalldRulesFollowTheHost(t *testing.T) {
	own := netip.MustParseAddr("2001:db8::2")
	h := host{
		target: "b", firewall: "firewalld", ports: ports{control: 6000, gossip: 5378, wireGuard: 5379, vxlan: 4789},
		addresses: []address{{Addr: own, link: "eth1"}}, zones: map[string]string{"eth1": "internal", workloadLinks: "trusted"},
	}
	got := firewallAdvice(plan{hosts: []host{h}, nodes: []node{{Addr: "192.0.2.1:5377"}, {Addr: "NAT"}}, addresses: map[string]netip.Addr{"b": own}})
	wantAll(t, got,
		"--zone=internal --add-rich-rule='rule family=ipv4 source address=192.0.2.1 port port=6000 protocol=tcp accept'",
		"family=ipv6 source address=2001:db8::2 port port=5378-5379 protocol=udp")
	if strings.Contains(got, workloadLinks) {
		t.Errorf("the rules move the workloads from their zone:%s", got)
	}
}
