package ruleset

import (
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// Port is a port on which nodes must be able to reach each other, in both directions.
type Port struct {
	Proto  string // a name from /etc/protocols; "icmp" and "ipv6-icmp" stand for echo requests
	Number uint16 // 0 for ICMP
	// At is a local address of the IP version in use, or invalid for either version. Only its version
	// matters, because nodes may also reach the port at the host's other addresses.
	At   netip.Addr
	Link Link // zero if unknown
	From Sources

	peer   netip.Addr // if valid, only the packets from and to this address count
	ipsets ipsets
}

// Link is one of the host's interfaces.
type Link struct {
	Name     string
	Index    int32
	IsBridge bool
}

var protocolNumbers = map[string]byte{
	"tcp":       unix.IPPROTO_TCP,
	"udp":       unix.IPPROTO_UDP,
	"sctp":      unix.IPPROTO_SCTP,
	"icmp":      unix.IPPROTO_ICMP,
	"ipv6-icmp": unix.IPPROTO_ICMPV6,
}

func (p Port) isICMP() bool { return p.Number == 0 }

// families returns the IP versions that the port's packets may have.
func (p Port) families() []byte {
	switch {
	case p.At.Is4():
		return []byte{unix.NFPROTO_IPV4}
	case p.At.Is6():
		return []byte{unix.NFPROTO_IPV6}
	}
	return []byte{unix.NFPROTO_IPV4, unix.NFPROTO_IPV6}
}

// describe describes the port's traffic in one direction.
func (p Port) describe(d direction) string {
	traffic := "incoming traffic"
	if d == outgoing {
		traffic = "outgoing traffic"
	}

	if p.isICMP() {
		return traffic + " over " + p.Proto
	}
	return fmt.Sprintf("%s to %d/%s", traffic, p.Number, p.Proto)
}

// reaches reports whether the port's packets of one IP version pass b.
func (p Port) reaches(b base, family byte) bool {
	switch {
	case !b.seesFamily(family), b.table.family == family && p.noPeerUses(family):
		return false
	case p.Link == Link{}:
		return true
	case b.table.family == unix.NFPROTO_BRIDGE:
		return p.Link.IsBridge
	}
	return b.seesDevice(p.Link.Name)
}

// noPeerUses reports whether all of the port's peers are known to use the other IP version.
func (p Port) noPeerUses(family byte) bool {
	if p.At.IsValid() || p.isPublic() {
		return false
	}
	has4, has6 := slices.ContainsFunc(p.From.Nodes, netip.Addr.Is4), slices.ContainsFunc(p.From.Nodes, netip.Addr.Is6)
	return has4 != has6 && has6 != (family == unix.NFPROTO_IPV6)
}

func (p Port) packetAt(b base, family byte, state connState) *packet {
	pkt := &packet{at: b, family: family, protocol: protocolNumbers[p.Proto], port: p.Number}
	pkt.setState(state)
	if p.peer.IsValid() {
		pkt.setPeer(p.peer, p.ipsets)
	}

	// The interfaces of the bridge family are the bridge's ports.
	if p.Link != (Link{}) && b.table.family != unix.NFPROTO_BRIDGE {
		pkt.setLink(exactLink(p.Link.Name, p.Link.Index))
	}
	return pkt
}

// portProblems returns what blocks a port in b. If the IP version or the conntrack state of its
// packets is unknown, it returns nothing unless every possibility is blocked.
func (f Firewall) portProblems(b base, port Port) (problems []Problem) {
	for _, family := range port.families() {
		if !port.reaches(b, family) {
			continue
		}
		for _, state := range f.possibleStates(port, family, b.direction()) {
			found := port.problemsOf(port.packetAt(b, family, state))
			if len(found) == 0 {
				return nil
			}
			if problems == nil {
				problems = found
			}
		}
	}
	return problems
}

// possibleStates returns the conntrack states that the first packet to a port may have.
func (f Firewall) possibleStates(port Port, family byte, d direction) []connState {
	mayUntrack := func(b base) bool {
		if !b.precedesConntrack() || b.direction() != d || !port.reaches(b, family) {
			return false
		}
		pkt := port.packetAt(b, family, stateUnknown)
		return follow(b, pkt.evaluate).untracks
	}

	switch {
	case slices.ContainsFunc(f.vxlanChains, mayUntrack):
		// Only the VNI is in doubt there, and heddle's packets have one of its own.
		return []connState{stateUntracked}
	case slices.ContainsFunc(f.bases, mayUntrack):
		return []connState{stateNew, stateUntracked}
	}
	return []connState{stateNew}
}

// precedesConntrack reports whether b may exempt packets from connection tracking.
func (b base) precedesConntrack() bool {
	return (b.hook == prerouting || b.hook == output) && b.priority <= priorityConntrack
}

// problemsOf returns each rule that keeps pkt from passing its base chain, and then the
// chain itself if it still accepts none.
func (p Port) problemsOf(pkt *packet) (problems []Problem) {
	b := pkt.at
	port, traffic := fmt.Sprintf("%d/%s", p.Number, p.Proto), p.describe(b.direction())
	deleted := map[*rule]bool{}
	evaluate := func(r *rule) (tristate, []action) {
		if deleted[r] {
			return no, nil
		}
		return pkt.evaluate(r)
	}

	for {
		result := follow(b, evaluate)
		if result.mayPass(b) {
			return problems
		}

		// A catch-all rule in a base chain serves as its policy, so it must stay.
		culprit := result.droppedBy
		isPolicy := culprit == nil || (culprit.chain == b.chain && culprit.isUnconditional())
		if isPolicy {
			return append(problems, Problem{
				Chain:   b.chain.String(),
				Port:    port,
				Traffic: traffic,
				Remedy:  allowPort(p, pkt),
			})
		}

		problems = append(problems, Problem{
			Chain:   culprit.chain.String(),
			Rule:    culprit.handle,
			Port:    port,
			Traffic: traffic,
			Remedy:  unblockPort(p, pkt, culprit),
		})
		if !p.isPublic() { // that remedy also precedes the later rules
			return problems
		}
		deleted[culprit] = true
	}
}

// isUnconditional reports whether r applies to every packet.
func (r *rule) isUnconditional() bool {
	return !slices.ContainsFunc(r.expressions, func(e expression) bool {
		_, isAction := e.(action)
		return !isAction
	})
}
