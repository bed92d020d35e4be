package hostinfo

import (
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/nft"
)

// DroppingChain is a third-party base chain that drops or rejects some packets. Chain is its name
// in nft(8) syntax.
type DroppingChain struct {
	Chain string
	Out   bool // it filters outgoing rather than incoming packets
}

// DroppingChains returns the base chains in a namespace that drop or reject any incoming or
// outgoing packets.
func (h *Host) DroppingChains(ns datapath.NS) (out []DroppingChain, err error) {
	f, err := h.resolver.Open(ns)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	err = h.tables.In(f, func(c *nftables.Conn) error {
		chains, err := c.ListChains()
		if err != nil {
			return fmt.Errorf("failed to list nftables chains: %w", err)
		}
		w := firewall{c: c, byName: map[string]*nftables.Chain{}}
		for _, ch := range chains {
			w.byName[chainName(ch)] = ch
		}
		for _, ch := range chains {
			if ch.Hooknum == nil || ch.Type != nftables.ChainTypeFilter || directionOf(ch) == "" ||
				nft.IsOurs(ch.Table.Name) {
				continue
			}
			refuses, err := w.dropsSome(ch, maxDepth)
			if err != nil {
				return err
			}
			if refuses || ch.Policy != nil && *ch.Policy == nftables.ChainPolicyDrop {
				out = append(out, DroppingChain{Chain: chainName(ch), Out: directionOf(ch) == outgoing})
			}
		}
		return nil
	})
	slices.SortFunc(out, func(a, b DroppingChain) int { return strings.Compare(a.Chain, b.Chain) })
	return out, err
}

// dropsSome reports whether a chain, or one that it calls, has a rule that drops or rejects.
func (w firewall) dropsSome(ch *nftables.Chain, depth int) (bool, error) {
	rules, err := w.c.GetRules(ch.Table, ch)
	if err != nil {
		return false, fmt.Errorf("failed to list the rules of %s: %w", chainName(ch), err)
	}
	for _, r := range rules {
		if isDropOrReject(lastExpr(r)) {
			return true, nil
		}
		v, ok := lastExpr(r).(*expr.Verdict)
		if !ok || v.Kind != expr.VerdictJump && v.Kind != expr.VerdictGoto || depth == 0 {
			continue
		}
		if called := w.byName[chainName(
			&nftables.Chain{Table: ch.Table, Name: v.Chain})]; called != nil {
			if some, err := w.dropsSome(called, depth-1); some || err != nil {
				return some, err
			}
		}
	}
	return false, nil
}
