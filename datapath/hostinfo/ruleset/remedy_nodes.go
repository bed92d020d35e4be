package ruleset

import (
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/internal/shell"
)

// allowNodes returns the remedy that opens a port only to the other nodes. Its rules come first, so that
// a rule that drops the port goes on protecting it from everyone else. t manages the chain that drops it.
func allowNodes(t tool, p Port, pkt *packet) (remedy Remedy) {
	canMatch := pkt.at.seesFamily
	if t == toolUFW || t == toolFirewalld { // one command covers the chains of both IP versions
		canMatch = func(byte) bool { return true }
	}
	if p.isICMP() {
		canMatch = func(family byte) bool { return family == pkt.family }
	}

	for _, peers := range p.From.peers(canMatch, pkt.family) {
		switch t {
		case toolUFW:
			remedy = remedy.then(allowWithUFW(p, pkt, peers))
		case toolFirewalld:
			remedy = remedy.then(allowWithFirewalld(p, pkt, peers))
		case toolNFT:
			remedy = remedy.then(allowWithNFT(p, pkt.at, peers))
		default:
			remedy = remedy.then(allowWithIptables(t, p, pkt.at, peers))
		}
	}
	return remedy
}

func allowWithUFW(p Port, pkt *packet, peers peerList) (remedy Remedy) {
	if p.isICMP() { // it has no command for ICMP
		file := "before.rules"
		if pkt.at.table.family == unix.NFPROTO_IPV6 {
			file = "before6.rules"
		}
		return Remedy{Command: "editor /etc/ufw/" + file + " && ufw reload   # accept echo-request"}
	}

	for _, addr := range peers.addrs {
		ends := "from " + addr + " to any"
		if pkt.at.direction() == outgoing {
			ends = "out to " + addr
		}
		remedy = remedy.then(toolUFW.run("prepend allow %s port %d proto %s", ends, p.Number, p.Proto))
	}
	return remedy
}

func allowWithFirewalld(p Port, pkt *packet, peers peerList) Remedy {
	family, traffic := "ipv4", fmt.Sprintf("port port=%d protocol=%s", p.Number, p.Proto)
	if peers.ipv6 {
		family = "ipv6"
	}
	if p.isICMP() {
		traffic = "icmp-type name=echo-request"
	}

	var rules []string
	for _, addr := range peers.addrs {
		rules = append(rules, fmt.Sprintf("--add-rich-rule='rule priority=-1 family=%s source address=%s %s accept'", family, addr, traffic))
	}
	return configureFirewalld("%s%s", zoneOption(pkt), strings.Join(rules, " "))
}

func allowWithNFT(p Port, b base, peers peerList) Remedy {
	family, end, traffic := "ip", "saddr", fmt.Sprintf("%s dport %d", p.Proto, p.Number)
	if peers.ipv6 {
		family = "ip6"
	}
	if b.direction() == outgoing {
		end = "daddr"
	}
	if p.isICMP() {
		traffic = "meta l4proto " + p.Proto
	}
	addrs := peers.addrs[0]
	if len(peers.addrs) > 1 {
		addrs = "'{ " + strings.Join(peers.addrs, ", ") + " }'"
	}
	return toolNFT.run("insert rule %s %s %s %s %s accept", b.words(), family, end, addrs, traffic)
}

func allowWithIptables(t tool, p Port, b base, peers peerList) Remedy {
	end, traffic := "-s", p.Proto
	if b.direction() == outgoing {
		end = "-d"
	}
	if !p.isICMP() {
		traffic += fmt.Sprint(" --dport ", p.Number)
	}
	return t.run("-I %s %s %s -p %s -j ACCEPT", shell.Quote(b.name), end, strings.Join(peers.addrs, ","), traffic)
}
