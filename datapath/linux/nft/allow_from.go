package nft

import (
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

const (
	allowedCounter, deniedCounter = "allowed-", "denied-" // before a service's ID

	ctStatusConfirmed = 1 << 3 // IPS_CONFIRMED, which the first packet of a flow lacks
)

// allowFrom adds the chains that keep others than the allowed from the host's published ports. They
// judge each packet that the host forwards, so also those of connections that stand, and none of
// the host's own programs. As nft would print them, for one port and family:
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
func (w *portForwardWriter) allowFrom(ports []datapath.PortForward) {
	accept := verdict(expr.VerdictAccept)
	forward := filterChain("forward", nftables.ChainHookForward, forwardPriority,
		slices.Concat(direction(expr.CtDirReply), accept), slices.Concat(unpublished, accept))
	made := map[string]bool{}
	for _, p := range ports {
		if len(p.Allow.From) == 0 {
			continue
		}
		to := p.To[0].At
		f := familyOf(to.Addr())
		name := "from" + f.number + "-" + p.Allow.Service
		if !made[name] {
			made[name] = true
			rules := w.judgeSource(f, p.Allow)
			w.t.chains = append(w.t.chains, chain{name: name, rules: rules})
		}
		forward.rules = append(forward.rules, slices.Concat(proto(f.proto),
			is(atNetwork, f.at, to.Addr().AsSlice()), carries(protoNumber(p.Proto)), []expr.Any{
				portTo(1), among(to.Port(), p.Count),
				&expr.Verdict{Kind: expr.VerdictGoto, Chain: name},
			}))
	}
	if len(made) > 0 {
		w.t.chains = append(w.t.chains, forward)
	}
}

func (w *portForwardWriter) judgeSource(f inetFamily, a datapath.AllowFrom) [][]expr.Any {
	count := func(name string) expr.Any {
		w.t.counters = append(w.t.counters, name)
		return &expr.Objref{Type: unix.NFT_OBJECT_COUNTER, Name: name}
	}
	others := w.t.comesFrom(f, a.From) // all, where none of the family is allowed
	if others != nil {
		others[len(others)-1].(*expr.Lookup).Invert = true
	}
	return [][]expr.Any{
		append(others, count(deniedCounter+a.Service), &expr.Verdict{Kind: expr.VerdictDrop}),
		append(ctBits(expr.CtKeySTATUS, ctStatusConfirmed, expr.CmpOpEq),
			count(allowedCounter+a.Service)),
	}
}

// counted is how many packets the counters have that are in a table of this name.
func (t table) counted(c *nftables.Conn) (map[string]uint64, error) {
	all, err := c.GetObjects(t.nft())
	if err != nil {
		return nil, fmt.Errorf("list the counters of table %s: %w", t.name, err)
	}
	packets := map[string]uint64{}
	for _, o := range all {
		if o, is := o.(*nftables.CounterObj); is {
			packets[o.Name] = o.Packets
		}
	}
	return packets, nil
}

// AllowCounts is what the host has counted at ports that not everybody may call, by service.
func (t *Tables) AllowCounts() (map[string]datapath.AllowCounts, error) {
	all := map[string]datapath.AllowCounts{}
	return all, t.In(nil, func(c *nftables.Conn) error {
		packets, err := table{name: servicesTable}.counted(c)
		for name, n := range packets {
			if service, is := strings.CutPrefix(name, allowedCounter); is {
				denied := packets[deniedCounter+service]
				all[service] = datapath.AllowCounts{Allowed: n, Denied: denied}
			}
		}
		return err
	})
}
