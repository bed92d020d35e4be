package main

import (
	"fmt"
	"net/netip"
	"strings"
)

// firewallAdvice returns the rules of docs/requirements.md, for the nodes' addresses only.
func firewallAdvice(p plan) string {
	var sources []string
	for _, n := range p.nodes {
		if a, err := netip.ParseAddrPort(n.Addr); err == nil {
			sources = append(sources, a.Addr().String())
		}
	}
	for _, j := range p.joins {
		source := "NODE_ADDRESS"
		if a, err := netip.ParseAddr(j.address); err == nil {
			source = a.String()
		}
		sources = append(sources, source)
	}

	var ufw, firewalld strings.Builder
	for _, source := range sources {
		family := "ipv4"
		if strings.Contains(source, ":") {
			family = "ipv6"
		}
		fmt.Fprintf(&ufw, "  ufw allow from %s to any app heddle\n", source)
		fmt.Fprintf(&firewalld, "  firewall-cmd --permanent --add-rich-rule='rule family=%s source address=%s service name=heddle-nodes accept'\n", family, source)
	}
	users := map[string]string{}
	for _, h := range p.hosts {
		users[h.firewall] += " " + h.target
	}

	advice := "\nNo firewall is changed. Allow 5377-5378/tcp, and 4789, 5378, 5379 and 5381/udp, only between\n  " + strings.Join(sources, " ") + "\n"
	if hosts := users["ufw"]; hosts != "" {
		advice += fmt.Sprintf("Run as root on%s:\n%s  ufw route allow in on hd-+\n  ufw route allow out on hd-+\n", hosts, &ufw)
	}
	if hosts := users["firewalld"]; hosts != "" {
		const reload = "  firewall-cmd --reload\n"
		advice += fmt.Sprintf("Run as root on%s:\n"+reload+"%s  firewall-cmd --permanent --zone=trusted --add-interface=hd-+\n"+reload, hosts, &firewalld)
	}
	return advice
}
