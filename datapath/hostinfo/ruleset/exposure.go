package ruleset

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// PublishedPort is a single host port in one IP version.
type PublishedPort struct {
	Proto                string
	IsIPv6               bool
	Port, Uplink, Target uint16 // on the host, on the uplink and in the workload
}

// Exposure has ports that are open to public addresses, although a chain would close them on a Docker bridge.
type Exposure struct {
	Chain  string   // with its family and table, as in nft(8)
	Ports  []string // as in "80/tcp" or "80-82/udp"
	Remedy Remedy
}

// portRange is a port and some that follow it, both on the host and on the uplink.
type portRange struct {
	PublishedPort
	more uint16
}

func withPort(ranges []portRange, p PublishedPort) []portRange {
	for i, r := range ranges {
		if r.Proto == p.Proto && p.Port-r.Port <= r.more+1 && p.Port-r.Port == p.Uplink-r.Uplink {
			ranges[i].more = max(r.more, p.Port-r.Port)
			return ranges
		}
	}
	return append(ranges, portRange{PublishedPort: p})
}

// from formats the range as starting at first, as in "80" or "80-82".
func (r portRange) from(first uint16, separator string) string {
	if r.more == 0 {
		return fmt.Sprint(first)
	}
	return fmt.Sprint(first, separator, first+r.more)
}

const dockerUser = "DOCKER-USER"

// dockerChains would accept a port if it were published on a bridge.
var dockerChains = []string{"DOCKER-FORWARD", "DOCKER-ISOLATION-STAGE-1", "DOCKER"}

func isDockerTable(b base) bool { return b.table.name == "docker-bridges" } // of its nftables backend

// Exposures returns the ports, given in ascending order, that the rules would close only on a bridge. docker0 has
// that link's addresses. It removes rules from f, which is then of no other use.
func (f Firewall) Exposures(fw Forwarding, docker0 []netip.Prefix, ports []PublishedPort) (all []Exposure) {
	if !slices.ContainsFunc(f.bases, func(b base) bool { return isDockerTable(b) || b.table.hasChain(dockerUser) }) {
		return nil
	}
	bases := slices.DeleteFunc(slices.Clone(f.bases), func(b base) bool {
		return b.hook != forward || b.table.family == unix.NFPROTO_BRIDGE || isDockerTable(b)
	})
	fw.removeOtherClients(bases)
	exposed := map[leak][]portRange{}
	for _, port := range ports {
		path := fw.pathOf(port, bases)
		if slices.ContainsFunc(path, func(p *packet) bool { return !p.passes(follow(p.at, p.evaluate)) }) {
			continue
		}
		for _, p := range path {
			if l, ok := p.findLeak(docker0, port.Target); ok {
				exposed[l] = withPort(exposed[l], port)
				break
			}
		}
	}

	for l, ranges := range exposed {
		e := Exposure{Chain: l.in.String(), Remedy: l.close(fw, bases, ranges)}
		for _, r := range ranges {
			e.Ports = append(e.Ports, r.from(r.Port, "-")+"/"+r.Proto)
		}
		all = append(all, e)
	}
	slices.SortFunc(all, func(a, b Exposure) int { return strings.Compare(a.Chain+a.Remedy.Command, b.Chain+b.Remedy.Command) })
	return all
}

// removeOtherClients removes the rules that miss a public client, such as bans. A range would repeat them for each port.
func (f Forwarding) removeOtherClients(bases []base) {
	var all []*packet
	for proto := range protocolNumbers {
		all = slices.Concat(all, f.pathOf(PublishedPort{Proto: proto}, bases), f.pathOf(PublishedPort{Proto: proto, IsIPv6: true}, bases))
	}
	isMissed := func(r *rule) bool {
		return !slices.ContainsFunc(all, func(p *packet) bool {
			p.anyPort, p.destination, p.out = true, netip.Addr{}, link{}
			match, actions := p.evaluate(r)
			return p.at.table == r.chain.table && (match != no || len(actions) > 0)
		})
	}
	for _, b := range bases {
		for _, c := range b.table.chains {
			if c != nil {
				c.rules = slices.DeleteFunc(c.rules, isMissed)
			}
		}
	}
}

// pathOf returns a public client's first packet to a port, at each chain that sees it.
func (f Forwarding) pathOf(port PublishedPort, bases []base) (path []*packet) {
	for _, b := range bases {
		p := &packet{
			at: b, family: unix.NFPROTO_IPV4, protocol: protocolNumbers[port.Proto], isSYN: port.Proto == "tcp", state: stateNew, dnat: true,
			source: netip.MustParseAddr("203.0.113.1"), destination: f.Pool4.Addr().Next(), sourcePort: 49152, port: port.Uplink, originalPort: port.Port,
			in: exactLink(f.Outside.Name, f.Outside.Index), out: link{name: linkWithPrefix(f.Uplinks).name, index: exact32(0)}, isNow: true,
		}
		if port.IsIPv6 {
			p.family, p.source, p.destination = unix.NFPROTO_IPV6, netip.MustParseAddr("2001:db8::1"), f.Pool6.Addr().Next()
		}
		if b.seesFamily(p.family) {
			path = append(path, p)
		}
	}
	return path
}

// passes is mayPass with heddle's rules at the end of Docker's FORWARD chain, which come with the first network.
func (p *packet) passes(result outcome) bool {
	return result.mayPass(p.at) || result.returns && p.at.table.hasChain(dockerUser)
}

// onBridges returns p as it would be for a container on the default bridge, and on a user-defined one.
func (p *packet) onBridges(docker0 []netip.Prefix, target uint16) []packet {
	first, second := *p, *p
	first.out, first.port, first.destination = exactLink("docker0", 0), target, netip.MustParseAddr("172.17.0.2")
	second.out, second.port, second.destination = exactLink("br-000000000000", 0), target, netip.MustParseAddr("172.18.0.2")
	if p.family == unix.NFPROTO_IPV6 {
		first.destination, second.destination = netip.MustParseAddr("fd00::2"), netip.MustParseAddr("fd00::2")
	}
	for _, own := range docker0 {
		if own.Addr().Is6() == p.source.Is6() && own.Addr().IsGlobalUnicast() {
			first.destination = own.Addr().Next()
		}
	}
	return []packet{first, second}
}

// evaluateWithDocker is evaluate for a port that Docker has published.
func (p *packet) evaluateWithDocker(r *rule) (tristate, []action) {
	if slices.Contains(dockerChains, r.chain.name) {
		return yes, []action{{kind: accept}}
	}
	return p.evaluate(r)
}

// leak is how packets to the uplinks escape the rules for bridges.
type leak struct {
	in      *chain // has those rules
	reopens bool   // `ufw route allow out on hd-+` accepts the packets, and is not needed for other ports
	before  *rule  // the first rule that treats them differently; nil if ufw's after.rules can drop them
}

// findLeak reports whether a rule would drop p on a bridge, and none allows its port.
func (p *packet) findLeak(docker0 []netip.Prefix, target uint16) (leak, bool) {
	elsewhere := *p
	elsewhere.out = exactLink("other", 0)
	for _, bridge := range p.onBridges(docker0, target) {
		culprit, user := follow(p.at, bridge.evaluateWithDocker).droppedBy, p.at.table.chains[dockerUser]
		switch {
		case culprit == nil:
		case user != nil && follow(base{chain: user}, bridge.evaluate).droppedBy != nil:
			return p.leakPast(user, culprit, &bridge)
		case follow(p.at, elsewhere.evaluate).droppedBy != culprit: // otherwise, it is the firewall's default
			return p.leakPast(culprit.chain, culprit, &bridge)
		}
	}
	return leak{}, false
}

// leakPast finds the place for a rule that drops p. It reports false if the operator has allowed p's port.
func (p *packet) leakPast(c *chain, culprit *rule, bridge *packet) (leak, bool) {
	var blanket, differs *rule
	var isAllowed, reachesUFWAfter bool
	anyPort, anyClient := *p, packet{at: p.at, family: p.family, anyPort: true, out: p.out}
	anyPort.anyPort, anyPort.originalPort = true, 0
	matches := func(p *packet, r *rule) bool { match, _ := p.evaluate(r); return match == yes }

	withoutBlanket := follow(p.at, func(r *rule) (tristate, []action) {
		match, actions := p.evaluate(r)
		var verdict action
		if match == yes && len(actions) > 0 {
			verdict = actions[len(actions)-1]
		}
		calls := func(suffix string) bool {
			return verdict.kind == jump && strings.HasSuffix(verdict.target.name, suffix)
		}
		admits := verdict.kind == accept || verdict.kind == returnFromChain || calls("-user-limit-accept")
		if onBridge, _ := bridge.evaluate(r); differs == nil && match != onBridge && (admits || onBridge == yes) {
			differs = r
		}
		if verdict.kind == accept && c.name == dockerUser && strings.HasSuffix(r.chain.name, "-user-forward") && matches(&anyClient, r) {
			blanket = r
			return no, nil
		}
		isAllowed = isAllowed || admits && !matches(&anyPort, r)
		reachesUFWAfter = reachesUFWAfter || calls("-after-forward")
		return match, actions
	})
	if p.passes(withoutBlanket) && reachesUFWAfter || withoutBlanket.droppedBy == culprit {
		return leak{in: c, reopens: blanket != nil}, !isAllowed
	}
	return leak{in: c, before: differs}, !isAllowed && differs != nil
}
