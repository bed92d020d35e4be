package ruleset

import (
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/internal/shell"
)

// Remedy is a shell command that fixes a Problem.
type Remedy struct {
	Command   string
	Temporary bool // a reboot undoes it, unless the ruleset is saved
}

// then returns the remedy that runs r, if it is not zero, and then next.
func (r Remedy) then(next Remedy) Remedy {
	if r.Command == "" || r == next {
		return next
	}
	return Remedy{Command: r.Command + " && " + next.Command, Temporary: r.Temporary || next.Temporary}
}

// tool is a command that manages firewall chains. ufw and firewalld rebuild their chains at every
// reload, so only a rule added with their own command lasts.
type tool string

const (
	toolUFW       tool = "ufw"
	toolFirewalld tool = "firewall-cmd"
	toolNFT       tool = "nft"
	toolIptables  tool = "iptables"
	toolIP6tables tool = "ip6tables"
)

// toolOf returns the tool that manages c, which is b's chain or one that it calls.
func toolOf(c *chain, b base) tool {
	t := c.table
	isIP := t.family == unix.NFPROTO_IPV4 || t.family == unix.NFPROTO_IPV6
	hasBuiltInChain := t.hasChain("INPUT") || t.hasChain("FORWARD") || t.hasChain("OUTPUT")
	isIptables := t.name == "filter" && isIP && hasBuiltInChain
	hasUFW := t.hasChain("ufw-user-input") || t.hasChain("ufw6-user-input")

	switch {
	case t.name == "firewalld" || t.hasChain("INPUT_ZONES"): // its nftables or iptables backend
		return toolFirewalld
	case !isIptables:
		return toolNFT
	case hasUFW && (c == b.chain || strings.HasPrefix(c.name, "ufw")):
		return toolUFW
	}
	return iptablesFor(t)
}

func iptablesFor(t *table) tool {
	if t.family == unix.NFPROTO_IPV6 {
		return toolIP6tables
	}
	return toolIptables
}

// run returns the remedy that runs the tool with the given arguments.
func (t tool) run(format string, args ...any) Remedy {
	return Remedy{
		Command:   string(t) + " " + fmt.Sprintf(format, args...),
		Temporary: t != toolUFW && t != toolFirewalld,
	}
}

func configureFirewalld(format string, args ...any) Remedy {
	return toolFirewalld.run("--permanent "+format, args...).then(toolFirewalld.run("--reload"))
}

// createFirewalldZone returns the remedy that lets firewalld forward the uplinks' traffic. A zone's target also
// applies to the host's own ports, so a last rule, which applies only to those, rejects what the zone does not list.
// IPv6 needs ICMP for neighbor discovery.
func createFirewalldZone(uplinks string) Remedy {
	const zone = "--zone=heddle "
	configure := toolFirewalld.run("--permanent " + zone + "--set-target=ACCEPT").
		then(toolFirewalld.run("--permanent " + zone + "--add-rich-rule='rule priority=32767 reject'")).
		then(toolFirewalld.run("--permanent " + zone + "--add-protocol=icmp --add-protocol=ipv6-icmp")).
		then(configureFirewalld(zone+"--add-interface=%s+", uplinks))

	// The zone may exist already.
	return Remedy{Command: toolFirewalld.run("--permanent --new-zone=heddle").Command + "; " + configure.Command}
}

// allowForwarding returns the remedy for a flow that a rule drops, or b's policy if droppedBy is
// nil. The new rule goes as late as possible, so that it overrides nothing else.
func allowForwarding(f forwardedFlow, b base, droppedBy *rule) Remedy {
	c := b.chain
	if droppedBy != nil {
		c = droppedBy.chain
	}
	ufwSide, nftKey, iptablesFlag := "in", "iifname", "-i"
	if f.inbound {
		ufwSide, nftKey, iptablesFlag = "out", "oifname", "-o"
	}

	t := toolOf(c, b)
	switch {
	case t == toolUFW && f.inbound && f.passesIPv4: // a rule for both versions would precede those of ufw-docker
		return t.run("route allow out on %s+ to %s", f.Uplinks, f.Pool6)
	case t == toolUFW:
		return t.run("route allow %s on %s+", ufwSide, f.Uplinks)
	case t == toolFirewalld:
		return createFirewalldZone(f.Uplinks)
	case t == toolNFT && droppedBy == nil:
		return t.run(`add rule %s %s "%s*" accept`, c.words(), nftKey, f.Uplinks)
	case t == toolNFT:
		return t.run(`insert rule %s position %d %s "%s*" accept`, c.words(), droppedBy.handle, nftKey, f.Uplinks)
	case droppedBy == nil:
		return t.run("-A %s %s %s+ -j ACCEPT", shell.Quote(c.name), iptablesFlag, f.Uplinks)
	}
	return t.run("-I %s %d %s %s+ -j ACCEPT", shell.Quote(c.name), droppedBy.number, iptablesFlag, f.Uplinks)
}

// close returns the remedy that closes some ports, and no others. It matches the original port where it can,
// because one that is bound to an address has another number on the uplink.
func (l leak) close(f Forwarding, bases []base, ranges []portRange) (remedy Remedy) {
	var drops []string
	for _, p := range ranges {
		drop := fmt.Sprintf("! -i %s+ -o %[1]s+ -p %s -m conntrack --ctstate NEW --ctorigdstport %s -j DROP", f.Uplinks, p.Proto, p.from(p.Port, ":"))
		switch r := l.before; {
		case r == nil:
			drops = append(drops, drop)
		case toolOf(r.chain, base{}) == toolUFW:
			remedy = remedy.then(toolUFW.run("route prepend deny out on %s+ proto %s to any port %s", f.Uplinks, p.Proto, p.from(p.Uplink, ":")))
		case toolOf(r.chain, base{}) == toolNFT:
			remedy = remedy.then(toolNFT.run(`insert rule %s position %d 'iifname != "%s*" oifname "%[3]s*" ct state new meta l4proto %s ct original proto-dst %s drop'`,
				r.chain.words(), r.handle, f.Uplinks, p.Proto, p.from(p.Port, "-")))
		default:
			remedy = remedy.then(iptablesFor(r.chain.table).run("-I %s %d %s", shell.Quote(r.chain.name), r.number, drop))
		}
	}
	if l.before != nil {
		return remedy
	}

	// `ufw route deny` would also drop private clients and replies to egress, and ufw-docker rewrites its own block.
	v, private := "", "10.0.0.0/8,172.16.0.0/12,192.168.0.0/16"
	if l.in.table.family == unix.NFPROTO_IPV6 {
		v, private = "6", "fc00::/7"
	}
	remedy.Command = fmt.Sprintf(`printf '\n*filter\n-A ufw%s-after-forward %%s\nCOMMIT\n' '-o %s+ -s %s -j RETURN' '%s' >>/etc/ufw/after%[1]s.rules`,
		v, f.Uplinks, private, strings.Join(drops, "' '"))
	remedy = remedy.then(toolUFW.run("reload"))
	if l.reopens {
		remedy = remedy.then(toolUFW.run("route delete allow out on %s+", f.Uplinks))
	}
	if l.reopens && slices.ContainsFunc(bases, func(b base) bool { return b.table.hasChain("ufw6-user-input") && !b.table.hasChain(dockerUser) }) {
		remedy = remedy.then(toolUFW.run("route allow out on %s+ to %s", f.Uplinks, f.Pool6))
	}
	return remedy
}

// allowPort returns the remedy that opens a port in the base chain of its packet.
func allowPort(p Port, pkt *packet) Remedy {
	b := pkt.at
	t := toolOf(b.chain, b)
	switch {
	case !p.isPublic():
		return allowNodes(t, p, pkt)
	case t == toolUFW && b.direction() == outgoing:
		return t.run("allow out %d/%s", p.Number, p.Proto)
	case t == toolUFW:
		return t.run("allow %d/%s", p.Number, p.Proto)
	case t == toolFirewalld:
		return configureFirewalld("%s--add-port=%d/%s", zoneOption(pkt), p.Number, p.Proto)
	case t == toolNFT:
		return t.run("insert rule %s %s dport %d accept", b.words(), p.Proto, p.Number)
	}
	return t.run("-I %s -p %s --dport %d -j ACCEPT", shell.Quote(b.name), p.Proto, p.Number)
}

// unblockPort returns the remedy that stops r from dropping a port's packet.
func unblockPort(p Port, pkt *packet, r *rule) Remedy {
	t := toolOf(r.chain, pkt.at)
	switch {
	case !p.isPublic() && t == toolUFW && r.chain == pkt.at.chain: // ufw's own rules may come too late
		return allowNodes(iptablesFor(r.chain.table), p, pkt)
	case !p.isPublic():
		return allowNodes(t, p, pkt)
	case t == toolUFW && strings.Contains(r.chain.name, "-user-"):
		return t.run("status numbered   # then: ufw delete NUMBER")
	case t == toolFirewalld && strings.HasSuffix(r.chain.name, "_deny"):
		return t.run("%s--list-all   # then remove the rule with --permanent", zoneOption(pkt))
	case t == toolFirewalld, t == toolUFW && r.chain != pkt.at.chain: // the tool's own default
		return allowPort(p, pkt)
	}
	return toolNFT.run("delete rule %s handle %d", r.chain.words(), r.handle)
}

// zoneChains are the chains in which the versions and backends of firewalld select a zone.
var zoneChains = []string{"filter_INPUT_ZONES", "filter_INPUT_POLICIES", "INPUT_ZONES", "INPUT_POLICIES"}

// zoneOption returns the option that selects the firewalld zone of a packet, followed by a space. If
// the zone is unknown it returns "", which selects the default zone.
func zoneOption(pkt *packet) string {
	for _, name := range zoneChains {
		c := pkt.at.table.chains[name]
		if c == nil {
			continue
		}
		for _, r := range c.rules {
			if zone := zoneSelectedBy(r, pkt); zone != "" {
				return "--zone=" + shell.Quote(zone) + " "
			}
		}
	}
	return ""
}

// zoneSelectedBy returns the firewalld zone to which r certainly sends a packet, or "".
func zoneSelectedBy(r *rule, pkt *packet) string {
	match, actions := pkt.evaluate(r)
	if match != yes || len(actions) == 0 {
		return ""
	}
	target := actions[len(actions)-1].target
	if target == nil {
		return ""
	}

	_, zone, _ := strings.Cut(target.name, "IN_")
	if strings.HasPrefix(zone, "policy_") {
		return ""
	}
	return zone
}
