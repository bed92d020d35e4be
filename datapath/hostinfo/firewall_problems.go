package hostinfo

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// FirewallProblems returns one line, with a suggested command, for each third-party chain or rule
// that drops traffic that heddle needs. It only analyzes the rules, so a rule that it does not
// understand may still accept the traffic. To check ICMP, pass port 0 of "icmp" or "ipv6-icmp".
//
// The doctor package splits each line at "; run `" to extract the command.
func (h *Host) FirewallProblems(e datapath.Egress, ports ...datapath.Port) (out []string, err error) {
	outside := sync.OnceValues(h.defaultLink)
	err = h.tables.In(nil, func(c *nftables.Conn) error {
		chains, err := c.ListChains()
		if err != nil {
			return fmt.Errorf("failed to list nftables chains: %w", err)
		}
		w := firewall{c: c, byName: map[string]*nftables.Chain{}}
		for _, ch := range chains {
			w.byName[chainName(ch)] = ch
		}
		for _, ch := range chains {
			if ch.Hooknum == nil || ch.Type != nftables.ChainTypeFilter ||
				nft.IsOurs(ch.Table.Name) {
				continue
			}
			var lines []string
			if directionOf(ch) != "" {
				lines, err = w.portProblems(ch, ports)
			} else if e.Uplinks != "" && *ch.Hooknum == *nftables.ChainHookForward &&
				ch.Table.Family != nftables.TableFamilyBridge {
				var link rtnl.Link
				if link, err = outside(); err == nil {
					lines, err = w.forwardProblems(ch, e, link)
				}
			}
			if err != nil {
				return err
			}
			out = append(out, lines...)
		}
		return nil
	})
	slices.Sort(out)
	// One ufw command covers both families.
	seen := map[string]bool{}
	return slices.DeleteFunc(out, func(line string) bool {
		_, problem, _ := strings.Cut(line, "` drops ")
		repeated := seen[problem]
		seen[problem] = true
		return repeated
	}), err
}

// LegacyTables returns the iptables-legacy tables in use. heddle cannot read their rules.
func (h *Host) LegacyTables() (out []string, err error) {
	err = h.resolver.Do(datapath.NS{}, func() error {
		for _, file := range []string{"ip_tables_names", "ip6_tables_names"} {
			b, err := os.ReadFile("/proc/thread-self/net/" + file)
			if err != nil && !errors.Is(err, os.ErrNotExist) {
				return err
			}
			for _, name := range strings.Fields(string(b)) {
				out = append(out, strings.TrimSuffix(file, "_tables_names")+" "+name)
			}
		}
		return nil
	})
	return out, err
}

func chainName(ch *nftables.Chain) string {
	family := map[nftables.TableFamily]string{
		nftables.TableFamilyIPv4: "ip", nftables.TableFamilyIPv6: "ip6",
		nftables.TableFamilyINet: "inet", nftables.TableFamilyNetdev: "netdev",
	}[ch.Table.Family]
	return family + " " + ch.Table.Name + " " + ch.Name
}

// firewall analyzes third-party nftables rules.
type firewall struct {
	c      *nftables.Conn
	byName map[string]*nftables.Chain
}

// chainIn returns a chain of a table, or nil.
func (w firewall) chainIn(t *nftables.Table, name string) *nftables.Chain {
	return w.byName[chainName(&nftables.Chain{Table: t, Name: name})]
}

// calledBy returns the target of a rule's jump or goto, or nil.
func (w firewall) calledBy(r *nftables.Rule) *nftables.Chain {
	if v, ok := lastExpr(r).(*expr.Verdict); ok && v.Chain != "" {
		return w.chainIn(r.Table, v.Chain)
	}
	return nil
}

func dropsByPolicy(ch *nftables.Chain) bool {
	return ch.Policy != nil && *ch.Policy == nftables.ChainPolicyDrop
}

// portProblems returns a line for each rule or policy by which a base chain blocks a port.
func (w firewall) portProblems(ch *nftables.Chain, ports []datapath.Port) (out []string, err error) {
	if out, err = w.droppingRules(ch, ports); err != nil {
		return nil, err
	}
	rules, err := w.c.GetRules(ch.Table, ch)
	if err != nil {
		return nil, fmt.Errorf("failed to list the rules of %s: %w", chainName(ch), err)
	}
	if !dropsByPolicy(ch) && (len(rules) == 0 || !dropsAll(rules[len(rules)-1])) {
		return out, nil
	}
	for _, p := range ports {
		if otherFamily(ch, p) {
			continue
		}
		ok, err := w.mayAccept(ch, p, maxDepth)
		if err != nil {
			return nil, err
		}
		if !ok {
			out = append(out, fmt.Sprintf("the chain `%s` drops %s; run `%s`", chainName(ch),
				describeTraffic(directionOf(ch), p), w.allowPortCommand(ch, p)))
		}
	}
	return out, nil
}

// mayAccept reports whether a chain, or one that it calls, has a rule that may accept a port.
func (w firewall) mayAccept(ch *nftables.Chain, p datapath.Port, depth int) (bool, error) {
	rules, err := w.c.GetRules(ch.Table, ch)
	if err != nil {
		return false, fmt.Errorf("failed to list the rules of %s: %w", chainName(ch), err)
	}
	for _, r := range rules {
		if w.matchesRule(r, p) == no {
			continue
		}
		if accepts(r) {
			return true, nil
		}
		if called := w.calledBy(r); called != nil && depth > 0 {
			if ok, err := w.mayAccept(called, p, depth-1); ok || err != nil {
				return ok, err
			}
		}
	}
	return false, nil
}

func lastExpr(r *nftables.Rule) expr.Any {
	if len(r.Exprs) == 0 {
		return nil
	}
	return r.Exprs[len(r.Exprs)-1]
}

// dropsAll reports whether a rule drops or rejects unconditionally.
func dropsAll(r *nftables.Rule) bool {
	for _, e := range r.Exprs[:max(0, len(r.Exprs)-1)] {
		if _, counts := e.(*expr.Counter); !counts {
			return false
		}
	}
	return isDropOrReject(lastExpr(r))
}

// isDropOrReject reports whether an expression drops or rejects the packet.
func isDropOrReject(e expr.Any) bool {
	switch e := e.(type) {
	case *expr.Verdict:
		return e.Kind == expr.VerdictDrop
	case *expr.Reject:
		return true
	case *expr.Target:
		return e.Name == "REJECT" || e.Name == "DROP"
	}
	return false
}

func accepts(r *nftables.Rule) bool {
	v, ok := lastExpr(r).(*expr.Verdict)
	return ok && v.Kind == expr.VerdictAccept
}

func (w firewall) matchesPort(r *nftables.Rule, e expr.Any, port []byte) bool {
	switch e := e.(type) {
	case *expr.Cmp:
		return e.Op == expr.CmpOpEq && string(e.Data) == string(port)
	case *expr.Lookup:
		return slices.ContainsFunc(w.elements(r, e), func(s nftables.SetElement) bool {
			return string(s.Key) == string(port)
		})
	}
	return false
}

// elements returns the elements of the set that a rule looks up, or nil if it cannot be read.
func (w firewall) elements(r *nftables.Rule, l *expr.Lookup) []nftables.SetElement {
	set, err := w.c.GetSetByName(r.Table, l.SetName)
	if err != nil {
		return nil
	}
	out, _ := w.c.GetSetElements(set)
	return out
}
