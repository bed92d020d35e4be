package hostinfo

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// forwardedFlow is a new TCP connection between an uplink and the outside.
type forwardedFlow struct {
	inbound bool       // to a published port; otherwise egress
	uplinks string     // prefix of the uplinks' names
	uplink  netip.Addr // an address from the uplinks' pool
	outside rtnl.Link  // link of the default route; zero if there is none
}

// defaultLink returns the link that the host uses for the internet, which may be a VPN tunnel. It
// only looks up a route.
func (h *Host) defaultLink() (rtnl.Link, error) {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return rtnl.Link{}, err
	}
	defer c.Close()
	for _, a := range []string{"203.0.113.1", "2001:db8::1"} {
		if r, err := c.RouteTo(netip.MustParseAddr(a)); err == nil {
			return c.LinkAt(r.Link)
		}
	}
	return rtnl.Link{}, nil
}

// forwardProblems returns one line if a forward chain blocks egress, published ports or both.
func (w firewall) forwardProblems(ch *nftables.Chain, e datapath.Egress, outside rtnl.Link) ([]string, error) {
	pool := e.Pool4
	if ch.Table.Family == nftables.TableFamilyIPv6 {
		pool = e.Pool6
	}
	var blocked, commands []string
	for _, inbound := range []bool{false, true} {
		f := forwardedFlow{inbound, e.Uplinks, pool.Addr().Next(), outside}
		d, err := w.decide(ch, f, maxDepth)
		if err != nil {
			return nil, err
		}
		if d.rule == nil && !dropsByPolicy(ch) || d.rule != nil && accepts(d.rule) {
			continue
		}
		if d.rule == nil {
			d.chain = ch
		}
		what := "egress from workloads"
		if inbound {
			what = "connections to published ports"
		}
		blocked, commands = append(blocked, what), append(commands, w.allowForwardCommand(d, f))
	}
	if len(blocked) == 0 {
		return nil, nil
	}
	return []string{fmt.Sprintf("the chain `%s` drops %s; run `%s`", chainName(ch),
		strings.Join(blocked, " and "), strings.Join(slices.Compact(commands), " && "))}, nil
}

// decision is the rule that accepts or drops a flow. If rule is nil, the policy applies.
type decision struct {
	chain  *nftables.Chain
	rule   *nftables.Rule
	number int // of the rule in its chain, from 1
}

// decide follows a flow through a chain. Rules that admit only some clients or ports, or that name
// the uplinks, are deliberate restrictions and count as accepting the flow.
func (w firewall) decide(ch *nftables.Chain, f forwardedFlow, depth int) (decision, error) {
	rules, err := w.c.GetRules(ch.Table, ch)
	if err != nil {
		return decision{}, fmt.Errorf("failed to list the rules of %s: %w", chainName(ch), err)
	}
	for i, r := range rules {
		match := w.matchesFlow(r, f)
		if match == no || match == maybe && !f.inbound && !f.isNamedBy(r) {
			continue
		}
		if accepts(r) || match == yes && isDropOrReject(lastExpr(r)) {
			return decision{ch, r, i + 1}, nil
		}
		if called := w.calledBy(r); called != nil && depth > 0 {
			d, err := w.decide(called, f, depth-1)
			if err != nil || d.rule != nil && (match == yes || accepts(d.rule)) {
				return d, err
			}
		}
		if v, ok := lastExpr(r).(*expr.Verdict); ok &&
			(v.Kind == expr.VerdictReturn || v.Kind == expr.VerdictGoto && match == yes) {
			break
		}
	}
	return decision{}, nil
}

// isNamedBy reports whether a rule mentions the uplinks by name.
func (f forwardedFlow) isNamedBy(r *nftables.Rule) bool {
	return slices.ContainsFunc(r.Exprs, func(e expr.Any) bool {
		with, ok := e.(*expr.Cmp)
		return ok && strings.HasPrefix(string(with.Data), f.uplinks)
	})
}

func (w firewall) matchesFlow(r *nftables.Rule, f forwardedFlow) matchResult {
	return allConditions(r, func(exprs []expr.Any) (matchResult, int) {
		switch e := exprs[0].(type) {
		case *expr.Meta:
			with, compared := nextExpr[*expr.Cmp](exprs)
			switch {
			case !compared:
			case e.Key == expr.MetaKeyIIFNAME, e.Key == expr.MetaKeyOIFNAME:
				return f.matchesLink(e.Key, with), 2
			case e.Key == expr.MetaKeyIIF && f.inbound, e.Key == expr.MetaKeyOIF && !f.inbound:
				return equalIf(netlink.U32(with.Data) == uint32(f.outside.Index), with), 2
			}
		case *expr.Payload:
			if e.Base == expr.PayloadBaseTransportHeader {
				return maybe, 1
			}
			if e.Base == expr.PayloadBaseNetworkHeader && e.Offset == f.addressOffset() {
				return matchesAddress(f.uplink, exprs)
			}
		case *expr.Match:
			if e.Name == "tcp" || e.Name == "multiport" {
				return maybe, 1
			}
		case *expr.Ct:
			if e.Key == expr.CtKeySTATUS && f.inbound {
				return maybe, 1
			}
		}
		return w.condition(r, exprs, datapath.Port{Proto: "tcp", At: f.uplink})
	})
}

func (f forwardedFlow) matchesLink(key expr.MetaKey, with *expr.Cmp) matchResult {
	name, isUplink := string(with.Data), (key == expr.MetaKeyOIFNAME) == f.inbound
	switch {
	case !isUplink:
		return equalIf(strings.HasPrefix(nft.ExactName(f.outside.Name), name), with)
	case len(name) > len(f.uplinks) && strings.HasPrefix(name, f.uplinks):
		return maybe // the uplink of one network
	}
	return equalIf(strings.HasPrefix(f.uplinks, name), with)
}

// addressOffset returns the position of the uplink's address in the IP header.
func (f forwardedFlow) addressOffset() uint32 {
	source, size := uint32(12), uint32(4)
	if f.uplink.Is6() {
		source, size = 8, 16
	}
	if f.inbound {
		return source + size
	}
	return source
}

// matchesAddress evaluates a load of an address, an optional mask and a comparison.
func matchesAddress(a netip.Addr, exprs []expr.Any) (_ matchResult, used int) {
	address := a.AsSlice()
	if mask, ok := nextExpr[*expr.Bitwise](exprs); ok {
		for i := range min(len(mask.Mask), len(address)) {
			address[i] &= mask.Mask[i]
		}
		used++
	}
	with, ok := nextExpr[*expr.Cmp](exprs[used:])
	if !ok {
		return maybe, 1
	}
	return equalIf(strings.HasPrefix(string(address), string(with.Data)), with), used + 2
}

// equalIf returns the result of a comparison, given whether its operands are equal.
func equalIf(equal bool, with *expr.Cmp) matchResult {
	switch {
	case with.Op != expr.CmpOpEq && with.Op != expr.CmpOpNeq:
		return maybe
	case equal == (with.Op == expr.CmpOpEq):
		return yes
	}
	return no
}
