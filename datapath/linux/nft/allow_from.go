package nft

import (
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/heddle-net/heddle/datapath"
)

const (
	allowedCounter, deniedCounter = "allowed-", "denied-" // followed by a service ID

	ctStatusConfirmed = 1 << 3 // IPS_CONFIRMED, which the first packet of a flow lacks
)

// addAllowlists adds the chains that enforce source allowlists on the host's published ports. They check
// every forwarded packet, including those of established connections, but not packets from the
// host's own processes. As nft would print them, for one port and family:
//
//	chain from4-SERVICE {
//		ip saddr != { 192.0.2.0/24, … } counter name denied-SERVICE drop
//		ct status != confirmed counter name allowed-SERVICE
//	}
//	chain forward { type filter hook forward priority -10
//		ct direction reply accept
//		ct status != dnat accept
//		ip daddr 169.254.128.1 meta l4proto tcp th dport 8080 goto from4-SERVICE
//	}
func (w *portForwardWriter) addAllowlists(ports []datapath.PortForward) {
	forward := filterChain("forward", nftables.ChainHookForward, forwardPriority,
		acceptIf(directionIs(expr.CtDirReply)),
		acceptIf(isNotDNAT))

	added := map[string]bool{}
	for _, p := range ports {
		if len(p.Allow.From) == 0 {
			continue
		}

		f := familyOf(p.To[0].At.Addr())
		name := "from" + f.suffix + "-" + p.Allow.Service
		if !added[name] {
			added[name] = true
			w.t.addChain(name, w.allowlistRules(f, p.Allow)...)
		}

		forward.rules = append(forward.rules, slices.Concat(matchForwarded(p), goTo(name)))
	}
	if len(added) > 0 {
		w.t.chains = append(w.t.chains, forward)
	}
}

func (w *portForwardWriter) allowlistRules(f inetFamily, a datapath.AllowFrom) [][]expr.Any {
	denied, allowed := deniedCounter+a.Service, allowedCounter+a.Service
	w.t.addCounters(denied, allowed)

	notAllowed := w.t.sourceInSet(f, a.From) // nil, which matches everything, if no prefix is of this family
	if notAllowed != nil {
		notAllowed[len(notAllowed)-1].(*expr.Lookup).Invert = true
	}
	isFirstPacket := ctBits(expr.CtKeySTATUS, ctStatusConfirmed, expr.CmpOpEq)
	return [][]expr.Any{
		slices.Concat(notAllowed, dropAs(denied)),
		slices.Concat(isFirstPacket, countAs(allowed)),
	}
}

// AllowCounts returns the counters of the ports that have a source allowlist, by service.
func (t *Tables) AllowCounts() (map[string]datapath.AllowCounts, error) {
	all := map[string]datapath.AllowCounts{}
	return all, t.onHost(func(c *Conn) error {
		packets, err := c.counters(servicesTable)
		for name, n := range packets {
			if service, ok := strings.CutPrefix(name, allowedCounter); ok {
				denied := packets[deniedCounter+service]
				all[service] = datapath.AllowCounts{Allowed: n, Denied: denied}
			}
		}
		return err
	})
}
