package ruleset

import (
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/internal/shell"
)

// UplinkProblems returns the output chains that drop the host's own packets to the uplinks because their
// addresses are link-local, as Oracle Cloud's do. A chain that would drop them at any address is deliberate.
func (f Firewall) UplinkProblems(uplinks Forwarding) (problems []Problem) {
	// A packet to one of the host's published ports still has lo as its interface after DNAT. A remedy must
	// name the interfaces, because the pool's prefix includes the address of the metadata service.
	loopback := exactLink("lo", 1)
	loopback.isLoopback = true
	exits := []struct {
		link          link
		iptables, nft string
	}{
		{loopback, "lo", "lo"},
		{linkWithPrefix(uplinks.Uplinks), uplinks.Uplinks + "+", uplinks.Uplinks + "*"},
	}

	for _, b := range f.bases {
		if b.hook != output || b.table.family == unix.NFPROTO_BRIDGE || !b.seesFamily(unix.NFPROTO_IPV4) {
			continue
		}
		p := Problem{Chain: b.chain.String(), Traffic: fmt.Sprintf("this host's traffic to %s", uplinks.Pool4)}
		for _, exit := range exits {
			culprit, drops := b.dropsLinkLocal(exit.link, uplinks.Pool4.Addr().Next())
			if !drops {
				continue
			}
			if culprit != nil {
				p.Chain, p.Rule = culprit.chain.String(), culprit.handle
			}

			allow := toolIptables.run("-I %s -o %s -d %s -j ACCEPT", shell.Quote(b.name), exit.iptables, uplinks.Pool4)
			if toolOf(b.chain, b) == toolNFT || b.table.family != unix.NFPROTO_IPV4 {
				allow = toolNFT.run(`insert rule %s oifname "%s" ip daddr %s accept`, b.words(), exit.nft, uplinks.Pool4)
			}
			p.Remedy = p.Remedy.then(allow)
		}
		if p.Remedy.Command != "" {
			problems = append(problems, p)
		}
	}
	return problems
}

// dropsLinkLocal reports whether b drops a connection to an uplink that it would pass to a public address.
// The rule is nil for the chain's policy.
func (b base) dropsLinkLocal(out link, uplink netip.Addr) (culprit *rule, drops bool) {
	to := func(destination netip.Addr) *packet {
		return &packet{
			at: b, family: unix.NFPROTO_IPV4, protocol: unix.IPPROTO_TCP, anyPort: true, state: stateNew, dnat: true,
			out: out, destination: destination,
		}
	}
	result := follow(b, to(uplink).evaluate)
	return result.droppedBy, !result.mayPass(b) && follow(b, to(netip.MustParseAddr("203.0.113.1")).evaluate).mayPass(b)
}
