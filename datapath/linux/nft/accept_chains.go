package nft

import (
	"fmt"
	"slices"
	"syscall"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Docker sets the policy of the iptables FORWARD chain to DROP, which an accept in heddle's own
// table cannot override. On such a host heddle keeps two rules at the end of FORWARD, so that they
// override the policy and no rule (docs/dev/decisions/0037):
//
//	-A FORWARD -i hd-+ -m comment --comment "heddle uplinks" -j ACCEPT
//	-A FORWARD -o hd-+ -m comment --comment "heddle uplinks" -j ACCEPT
const (
	iptablesFilter  = "filter"
	iptablesForward = "FORWARD"
	dockerUser      = "DOCKER-USER"

	acceptComment    = "heddle uplinks"
	oldAcceptComment = "heddle door" // earlier releases put these rules first in DOCKER-USER
)

var acceptKeys = []expr.MetaKey{expr.MetaKeyIIFNAME, expr.MetaKeyOIFNAME}

// acceptChanges are the changes that put heddle's accept rules in place.
type acceptChanges struct {
	remove   []*nftables.Rule
	appendTo []*nftables.Chain
}

func (a acceptChanges) isEmpty() bool { return len(a.remove) == 0 && len(a.appendTo) == 0 }

// planAcceptRules reads the iptables chains of both families and returns the changes they need.
// Without egress, all of heddle's rules are removed.
func planAcceptRules(c *nftables.Conn, egress bool) (a acceptChanges, err error) {
	chains, err := c.ListChains()
	if err != nil {
		return a, fmt.Errorf("failed to list chains: %w", err)
	}
	chains = slices.DeleteFunc(chains, func(ch *nftables.Chain) bool {
		return !isSharedChain(ch.Table.Family, ch.Table.Name, ch.Name)
	})
	for _, ch := range chains {
		rules, err := c.GetRules(ch.Table, ch)
		if err != nil {
			return a, fmt.Errorf("failed to list the rules of chain %s: %w", ch.Name, err)
		}
		ours := slices.DeleteFunc(slices.Clone(rules), func(r *nftables.Rule) bool {
			comment := ruleComment(r)
			return comment != acceptComment && comment != oldAcceptComment
		})
		hasDocker := slices.ContainsFunc(chains, func(other *nftables.Chain) bool {
			return other.Name == dockerUser && other.Table.Family == ch.Table.Family
		})
		if egress && hasDocker && ch.Policy != nil && *ch.Policy == nftables.ChainPolicyDrop {
			if len(ours) == len(acceptKeys) && slices.Equal(ours, rules[len(rules)-len(ours):]) {
				continue
			}
			a.appendTo = append(a.appendTo, ch)
		}
		a.remove = append(a.remove, ours...)
	}
	return a, nil
}

// isSharedChain reports whether a chain is one of the iptables chains that the accept rules
// depend on.
func isSharedChain(family nftables.TableFamily, table, chain string) bool {
	return (family == nftables.TableFamilyIPv4 || family == nftables.TableFamilyIPv6) &&
		table == iptablesFilter && (chain == iptablesForward || chain == dockerUser)
}

// AffectsAcceptRules reports whether a notification is about a change after which the accept rules
// may have to be added, moved or removed.
func AffectsAcceptRules(m syscall.NetlinkMessage) bool {
	var chain uint16
	switch m.Header.Type & 0xff {
	case unix.NFT_MSG_NEWRULE, unix.NFT_MSG_DELRULE:
		chain = unix.NFTA_RULE_CHAIN
	case unix.NFT_MSG_NEWCHAIN, unix.NFT_MSG_DELCHAIN:
		chain = unix.NFTA_CHAIN_NAME
	default:
		return false
	}
	table := TableOf(m)
	return table != "" && isSharedChain(nftables.TableFamily(m.Data[0]), table,
		netlink.Text(netlink.Attribute(m.Data[netlink.NetfilterSize:], chain)))
}

// ruleComment returns a rule's comment. iptables-restore stores it as a match, not as user data.
func ruleComment(r *nftables.Rule) string {
	for _, e := range r.Exprs {
		if m, ok := e.(*expr.Match); ok {
			if comment, ok := m.Info.(*xt.Comment); ok {
				return string(*comment)
			}
		}
	}
	comment, _ := userdata.GetString(r.UserData, userdata.TypeComment)
	return comment
}

// AcceptUplinks puts the accept rules in place for the links whose names start with uplinks.
func (t *Tables) AcceptUplinks(uplinks string) error {
	return t.In(nil, func(c *nftables.Conn) error { return setAcceptRules(c, uplinks) })
}

// setAcceptRules uses one transaction, so that moving the rules loses no packet. If uplinks is
// empty, it removes them.
func setAcceptRules(c *nftables.Conn, uplinks string) error {
	changes, err := planAcceptRules(c, uplinks != "")
	if err != nil {
		return err
	}
	for _, r := range changes.remove {
		if err := c.DelRule(r); err != nil {
			return err
		}
	}
	for _, ch := range changes.appendTo {
		for _, key := range acceptKeys {
			c.AddRule(&nftables.Rule{
				Table: ch.Table, Chain: ch,
				UserData: userdata.AppendString(nil, userdata.TypeComment, acceptComment),
				Exprs: slices.Concat(linkIs(key, uplinks), []expr.Any{&expr.Counter{}},
					verdict(expr.VerdictAccept)),
			})
		}
	}
	return c.Flush()
}
