package main

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// workloadLinks matches the interfaces between a host and its networks.
const workloadLinks = "hd-+"

// uplinkPool6 has their IPv6 addresses.
const uplinkPool6 = "fd68:6564:646c:65::/64"

// firewallAdvice returns the rules of docs/installing.md, for the nodes' addresses only. They name
// ports, because the ufw profile and the firewalld service come only with the package.
func firewallAdvice(p plan) string {
	sources, unknown := p.firewallSources()
	var tcp, udp []uint16
	var scripts []string
	users := map[string][]string{}
	for _, h := range filter(p.hosts, func(h host) bool { return h.err == nil }) {
		ports := p.portsOf(h)
		tcp, udp = append(tcp, ports.of("tcp")...), append(udp, ports.of("udp")...)

		var rules []string
		switch h.firewall {
		case "ufw":
			rules = ufwRules(sources, ports, h.forwards)
			if h.deniesOutgoing {
				rules = append(rules, ufwOutgoingRules(sources, ports)...)
			}
		case "firewalld":
			rules = firewalldRules(sources, ports, h.zoneOf(p.addresses[h.target]), h.zones[workloadLinks] != "")
		default:
			continue
		}
		script := "  " + strings.Join(rules, "\n  ") + "\n"
		if users[script] == nil {
			scripts = append(scripts, script)
		}
		users[script] = append(users[script], h.target)
	}

	advice := fmt.Sprintf("\nNo firewall is changed. Allow TCP ports %s and UDP ports %s, only between\n  %s\n",
		formatPorts(tcp), formatPorts(udp), strings.Trim(fmt.Sprint(sources), "[]"))
	if len(unknown) > 0 {
		advice += fmt.Sprintf("and %s, whose addresses are not known yet and are missing from any rules below.\n", strings.Join(unknown, ", "))
	}
	for _, script := range scripts {
		advice += fmt.Sprintf("Run as root on %s, unless you already have:\n%s", strings.Join(users[script], " "), script)
	}
	return advice
}

// firewallSources returns the addresses from which the nodes connect, and the new hosts that have none yet.
func (p plan) firewallSources() (sources []netip.Addr, unknown []string) {
	for _, n := range p.nodes {
		sources = append(sources, n.address())
	}
	for _, h := range p.hosts {
		sources = append(sources, p.addresses[h.target])
		if !h.Member && !p.addresses[h.target].IsValid() {
			unknown = append(unknown, h.target)
		}
	}
	sources = filter(append(sources, p.routeSources...), netip.Addr.IsValid)
	slices.SortFunc(sources, netip.Addr.Compare)
	return slices.Compact(sources), unknown
}

func formatPorts(ports []uint16) string {
	list := fmt.Sprint(slices.Compact(slices.Sorted(slices.Values(ports))))
	return strings.ReplaceAll(strings.Trim(list, "[]"), " ", ",")
}

// ufwRules opens published ports only in the IP versions that need it, because that rule overrides ufw-docker's.
func ufwRules(sources []netip.Addr, p ports, forwards []string) (rules []string) {
	for _, source := range sources {
		for _, proto := range []string{"tcp", "udp"} {
			rules = append(rules, fmt.Sprintf("ufw allow from %s to any port %s proto %s", source, formatPorts(p.of(proto)), proto))
		}
	}
	rules = append(rules, "ufw route allow in on "+workloadLinks)
	switch {
	case !slices.Contains(forwards, "iptables"):
		return append(rules, "ufw route allow out on "+workloadLinks)
	case !slices.Contains(forwards, "ip6tables"):
		return append(rules, "ufw route allow out on "+workloadLinks+" to "+uplinkPool6)
	}
	return rules
}

func ufwOutgoingRules(nodes []netip.Addr, p ports) (rules []string) {
	for _, node := range nodes {
		for _, proto := range []string{"tcp", "udp"} {
			rules = append(rules, fmt.Sprintf("ufw allow out to %s port %s proto %s", node, formatPorts(p.of(proto)), proto))
		}
	}
	return append(rules, "ufw allow out on "+workloadLinks)
}

// firewalldRules adds the nodes to a zone, or to the default one. It leaves the workloads in any zone that they have.
func firewalldRules(sources []netip.Addr, p ports, zone string, workloadsHaveZone bool) (rules []string) {
	const permanent = "firewall-cmd --permanent "
	if zone != "" {
		zone = "--zone=" + zone + " "
	}
	for _, source := range sources {
		family := "ipv4"
		if source.Is6() {
			family = "ipv6"
		}
		for _, proto := range []string{"tcp", "udp"} {
			for _, ports := range portRanges(p.of(proto)) {
				rules = append(rules, permanent+zone+
					fmt.Sprintf("--add-rich-rule='rule family=%s source address=%s port port=%s protocol=%s accept'", family, source, ports, proto))
			}
		}
	}

	if !workloadsHaveZone {
		rules = append(rules,
			permanent+"--new-zone=heddle",
			permanent+"--zone=heddle --set-target=ACCEPT",
			permanent+"--zone=heddle --add-rich-rule='rule priority=32767 reject'",
			permanent+"--zone=heddle --add-protocol=icmp --add-protocol=ipv6-icmp",
			permanent+"--zone=heddle --add-interface="+workloadLinks)
	}
	return append(rules, "firewall-cmd --reload")
}

// portRanges joins the consecutive ones of sorted ports, as in 5377-5378.
func portRanges(ports []uint16) (ranges []string) {
	first := 0
	for i, port := range ports {
		switch {
		case i+1 < len(ports) && ports[i+1] == port+1:
			continue
		case i == first:
			ranges = append(ranges, fmt.Sprint(port))
		default:
			ranges = append(ranges, fmt.Sprintf("%d-%d", ports[first], port))
		}
		first = i + 1
	}
	return ranges
}

// mayAllow reports whether the host's firewall has a rule that could open a port to a source.
func (h host) mayAllow(source netip.Addr, p port) bool {
	includesSource := func(text string) bool {
		s, _ := parseSelector(text)
		return text == "Anywhere" || s.subnet.Contains(source)
	}
	includesPort := func(text string) bool {
		first, last, _ := strings.Cut(strings.ReplaceAll(text, ":", "-"), "-")
		low, _ := strconv.Atoi(first)
		high, _ := strconv.Atoi(last)
		return text == "heddle" || low <= int(p.number) && int(p.number) <= max(low, high)
	}
	return slices.ContainsFunc(h.rules, includesPort) || slices.ContainsFunc(h.trusted, includesSource)
}

// zoneOf returns firewalld's zone for the interface that has an address, or "" for the default zone.
func (h host) zoneOf(a netip.Addr) string {
	for _, own := range h.addresses {
		if own.Addr == a {
			return h.zones[own.link]
		}
	}
	return ""
}
