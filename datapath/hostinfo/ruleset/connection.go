package ruleset

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/internal/shell"
)

// Connection is a workload's new connection to the outside, as the host forwards it.
type Connection struct {
	Forwarding // Outside is the interface of the route to To
	Uplink     Link
	From       netip.Addr // as the host sees it; invalid if unknown
	To         netip.AddrPort
	Proto      string // "tcp", "udp" or "sctp"; ignored for port 0, which stands for a ping
}

// ReadConnectionProblems is like ReadFirewall, and returns the forward chains and rules that drop a connection.
// A chain that lets no egress pass has the problem that Firewall.Problems reports, without a Port.
func ReadConnectionProblems(conn *netlink.Conn, skip func(table string) bool, c Connection) ([]Problem, error) {
	r := &reader{conn: conn, readsNAT: true}
	f := Firewall{bases: r.bases(func(b base) bool {
		seesIt := b.table.family != unix.NFPROTO_BRIDGE && b.seesFamily(c.family())
		return !skip(b.table.name) && seesIt && (b.hook == prerouting || b.hook == forward)
	})}
	if r.err != nil {
		return nil, fmt.Errorf("failed to list the nftables rules: %w", r.err)
	}
	return f.withIPSetsFor(conn, c.From, c.To.Addr()).connectionProblems(c), nil
}

func (f Firewall) connectionProblems(c Connection) (problems []Problem) {
	egress := forwardedFlow{Forwarding: c.Forwarding}
	keepsDestination := !slices.ContainsFunc(f.bases, func(b base) bool {
		return b.hook == prerouting && c.packetAt(b, f.ipsets).mayBeRedirected()
	})

	for _, b := range f.bases {
		if b.hook != forward {
			continue
		}
		p := c.packetAt(b, f.ipsets)
		blocksEgress := !follow(b, egress.evaluatorAt(b)).mayPass(b)
		if blocksEgress && !follow(b, egress.evaluatorOf(p)).mayPass(b) {
			problems = append(problems, c.problems(b)...)
		} else if result := follow(b, p.evaluate); keepsDestination && !result.mayPass(b) {
			problems = append(problems, c.droppedBy(result.droppedBy, b))
		}
	}

	slices.SortFunc(problems, func(a, b Problem) int { return strings.Compare(a.String(), b.String()) })
	return problems
}

func (c Connection) family() byte {
	if c.To.Addr().Is6() {
		return unix.NFPROTO_IPV6
	}
	return unix.NFPROTO_IPV4
}

func (c Connection) isPing() bool { return c.To.Port() == 0 }

func (c Connection) protocol() string {
	switch {
	case !c.isPing():
		return c.Proto
	case c.To.Addr().Is6():
		return "ipv6-icmp"
	}
	return "icmp"
}

// packetAt returns the connection's first packet in a prerouting or forward chain.
func (c Connection) packetAt(b base, sets ipsets) *packet {
	p := &packet{
		at: b, family: c.family(), protocol: protocolNumbers[c.protocol()], source: c.From, destination: c.To.Addr(), port: c.To.Port(),
		in: exactLink(c.Uplink.Name, c.Uplink.Index), isTransit: true, isSYN: c.protocol() == "tcp", isNow: true, ipsets: sets,
	}
	p.setState(stateNew)
	if b.hook == forward {
		p.out = exactLink(c.Outside.Name, c.Outside.Index)
	}
	return p
}

// redirections are the nftables expressions and iptables targets that give a packet another destination.
var redirections = []string{"nat", "redir", "tproxy", "DNAT", "NETMAP", "REDIRECT", "TPROXY"}

func (p *packet) mayBeRedirected() (may bool) {
	follow(p.at, func(r *rule) (tristate, []action) {
		match, actions := p.evaluate(r)
		for _, name := range redirections {
			may = may || slices.Contains(actions, unsupported(name))
		}
		return match, actions
	})
	return may
}

// droppedBy returns the problem of a rule, or of b's policy if r is nil.
func (c Connection) droppedBy(r *rule, b base) Problem {
	p := Problem{Chain: b.chain.String(), Port: fmt.Sprintf("%d/%s", c.To.Port(), c.protocol()), Remedy: c.allow(r, b)}
	p.Traffic = fmt.Sprintf("forwarded traffic to %s on %s", c.To.Addr(), p.Port)
	if c.isPing() {
		p.Traffic = fmt.Sprintf("forwarded pings to %s", c.To.Addr())
	}
	if r != nil {
		p.Chain, p.Rule, p.Position = r.chain.String(), r.handle, r.number
	}
	return p
}

// allow returns the remedy that exempts only this destination. Deleting the rule could lift a whole blocklist.
func (c Connection) allow(r *rule, b base) Remedy {
	in := b.chain
	if r != nil {
		in = r.chain
	}

	to, ip := c.To.Addr(), "ip"
	if to.Is6() {
		ip = "ip6"
	}
	nft := fmt.Sprintf(`iifname "%s*" %s daddr %s meta l4proto %d`, c.Uplinks, ip, to, protocolNumbers[c.protocol()])
	iptables := fmt.Sprintf("-i %s+ -d %s -p %s", c.Uplinks, to, c.protocol())
	if !c.isPing() {
		nft = fmt.Sprintf(`iifname "%s*" %s daddr %s %s dport %d`, c.Uplinks, ip, to, c.Proto, c.To.Port())
		iptables += fmt.Sprintf(" --dport %d", c.To.Port())
	}

	t := toolOf(in, b)
	isUFWsOwn := t == toolUFW && (r == nil || strings.Contains(in.name, "-user-"))
	switch {
	case isUFWsOwn && !c.isPing():
		return t.run("route prepend allow in on %s+ to %s port %d proto %s", c.Uplinks, to, c.To.Port(), c.Proto)
	case t == toolFirewalld:
		return t.run("--list-all-policies   # then remove the rule with --permanent")
	case t == toolNFT && r == nil:
		return t.run("add rule %s %s accept", in.words(), nft)
	case t == toolNFT:
		return t.run("insert rule %s position %d %s accept", in.words(), r.handle, nft)
	case r == nil:
		return iptablesFor(in.table).run("-A %s %s -j ACCEPT", shell.Quote(in.name), iptables)
	}
	return iptablesFor(in.table).run("-I %s %d %s -j ACCEPT", shell.Quote(in.name), r.number, iptables)
}
