package ruleset

import (
	"fmt"
	"slices"
	"strings"
)

// Firewall holds the third-party base chains that filter IP traffic in a namespace. It is immutable.
type Firewall struct {
	bases       []base
	vxlanChains []base // heddle's own chains that exempt VXLAN from connection tracking
	ipsets      ipsets
}

// Problem is a chain or rule that certainly drops traffic that heddle needs.
type Problem struct {
	Chain    string // with its family and table, as in nft(8)
	Rule     uint64 // the handle of the rule, or 0 if the chain as a whole lets nothing pass
	Position int    // of that rule in its chain, from 1; set only for a Connection
	Port     string // as in "4789/udp"; empty for all traffic of uplinks
	Traffic  string // for people, such as "incoming traffic to 4789/udp"
	Remedy   Remedy

	BlocksPublishedIPv4 bool
}

// Summary describes the problem without its remedy.
func (p Problem) Summary() string {
	if p.Position != 0 {
		return fmt.Sprintf("rule %d in the chain `%s` drops %s", p.Position, p.Chain, p.Traffic)
	}
	if p.Rule != 0 {
		return fmt.Sprintf("a rule in the chain `%s` drops %s", p.Chain, p.Traffic)
	}
	return fmt.Sprintf("the chain `%s` drops %s", p.Chain, p.Traffic)
}

// String describes the problem and its remedy.
func (p Problem) String() string { return fmt.Sprintf("%s; run `%s`", p.Summary(), p.Remedy.Command) }

// Describe returns a line for each problem, with its remedy.
func Describe(problems []Problem) (lines []string) {
	for _, p := range problems {
		lines = append(lines, p.String())
	}
	return lines
}

// Problems returns the chains and rules that block the ports or the forwarded traffic, specific
// rules first. If any packets of a kind may pass, such as those of one client, it reports nothing
// for that kind.
func (f Firewall) Problems(forwarding Forwarding, ports ...Port) (problems []Problem) {
	forwarding.passesIPv4 = !slices.ContainsFunc(f.bases, func(b base) bool {
		return b.hook == forward && slices.ContainsFunc(forwarding.problems(b), func(p Problem) bool { return p.BlocksPublishedIPv4 })
	})
	for _, b := range f.bases {
		if b.hook == forward {
			problems = append(problems, forwarding.problems(b)...)
			continue
		}
		for _, port := range ports {
			problems = append(problems, f.portProblems(b, port)...)
		}
	}

	slices.SortFunc(problems, func(a, b Problem) int { return strings.Compare(a.String(), b.String()) })
	return withoutRepeatedRemedies(problems)
}

// withoutRepeatedRemedies keeps the first of the problems that one command fixes for the same
// traffic. For example, one ufw command covers the chains of both IP versions.
func withoutRepeatedRemedies(problems []Problem) []Problem {
	seen := map[Problem]bool{}
	return slices.DeleteFunc(problems, func(p Problem) bool {
		key := Problem{Traffic: p.Traffic, Remedy: p.Remedy}
		repeated := seen[key]
		seen[key] = true
		return repeated
	})
}

// DroppingChain is a base chain that drops or rejects some packets.
type DroppingChain struct {
	Chain string // with its family and table, as in nft(8)
	Out   bool   // it filters outgoing rather than incoming packets
}

// DroppingChains returns the base chains that drop or reject any incoming or outgoing packets,
// sorted by name.
func (f Firewall) DroppingChains() (chains []DroppingChain) {
	for _, b := range f.bases {
		if b.hook == forward {
			continue
		}
		if b.dropsByPolicy || follow(b, evaluateAny).drops {
			chains = append(chains, DroppingChain{Chain: b.chain.String(), Out: b.direction() == outgoing})
		}
	}

	slices.SortFunc(chains, func(a, b DroppingChain) int { return strings.Compare(a.Chain, b.Chain) })
	return chains
}

// MayRedirect reports whether any rule sees incoming packets early enough to send them to another port.
func (f Firewall) MayRedirect() bool {
	return slices.ContainsFunc(f.bases, func(b base) bool { return b.hook == prerouting && len(b.rules) > 0 })
}
