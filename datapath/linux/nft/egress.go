package nft

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// The host's table for egress, as nft would print it:
//
//	table inet heddle-egress {
//		chain postrouting { type nat hook postrouting priority srcnat
//			# inside, it would be one of the network's
//			oifname "hd-*" ip saddr { SUBNET, … } masquerade
//			# for each of Sources
//			ip saddr NEAR oifname != "hd-*" snat to SOURCE
//			iifname "hd-*" ip saddr POOL4 oifname != "hd-*" masquerade
//			iifname "hd-*" ip6 saddr POOL6 oifname != "hd-*" masquerade
//			# a workload comes by a published port
//			ip saddr POOL4 oifname "hd-*" ct status dnat masquerade
//			ip6 saddr POOL6 oifname "hd-*" ct status dnat masquerade
//			# so does the host
//			ip saddr 127.0.0.0/8 oifname "hd-*" masquerade
//			ip6 saddr ::1 oifname "hd-*" masquerade
//		}
//		chain forward { type filter hook forward priority -10
//			# it would leave as it came
//			iifname "hd-*" ct state invalid,untracked drop
//			oifname "hd-*" ct state invalid,untracked drop
//			# networks do not meet here, but by published ports
//			iifname "hd-*" oifname "hd-*" ct status != dnat drop
//			# nor where the host itself is in one
//			iifname "hd-*" oifname INSIDE drop
//			# nobody calls in otherwise
//			oifname "hd-*" ct state != established,related ct status != dnat drop
//		}
//		# chain output, chain resets: see keepConnections
//		# chain route, chain routed: see routeAnswers
//		# chain guard, chain guard-forward, chain guard-bridges: see ForwardingGuards
//	}
//	table inet heddle-localnet {
//		chain prerouting { type filter hook prerouting priority raw
//			# see uplinkSysctls
//			ip daddr 127.0.0.0/8 iifname != "lo" drop
//		}
//	}
const (
	egressTable     = "heddle-egress"
	masquerading    = "postrouting"
	forwardPriority = -10
	ctStatusDNAT    = 1 << 5 // IPS_DST_NAT
)

func egressRules(e datapath.Egress, g ForwardingGuards) table {
	version := "4" + digest(e.Sources.String()+" "+e.Subnets.String())
	if g.Sentinel6 {
		version += sentinelMark
	}
	t := table{name: egressTable, text: fmt.Sprintf("egress %s/%s %s %s %s guards %s %v %s%s",
		e.Uplinks, e.Inside, e.Pool4, e.Pool6, version,
		strings.Join(g.Links, ","), g.All6, raMark, strings.Join(g.RA, ","))}
	nat := t.egressNAT(e)
	t.chains = slices.Concat([]chain{
		natChain(masquerading, nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource,
			nat...),
		filterChain("forward", nftables.ChainHookForward, forwardPriority, forwardRules(e)...),
	}, keepConnections(), routeAnswers(e), g.chains(e.Uplinks))
	return t
}

// published matches connections that came by a published port, and unpublished the others.
var (
	published   = ctBits(expr.CtKeySTATUS, ctStatusDNAT, expr.CmpOpNeq)
	unpublished = ctBits(expr.CtKeySTATUS, ctStatusDNAT, expr.CmpOpEq)
)

// egressNAT are the rules that hide where a packet comes from.
func (t *table) egressNAT(e datapath.Egress) (rules [][]expr.Any) {
	add := func(match ...[]expr.Any) { rules = append(rules, slices.Concat(match...)) }
	const out = expr.MetaKeyOIFNAME
	masquerade := []expr.Any{&expr.Masq{}}
	inside, outside := linkIs(out, e.Uplinks), linkBegins(out, e.Uplinks, expr.CmpOpNeq)
	for _, f := range families {
		if within := t.comesFrom(f, e.Subnets.All()); within != nil {
			add(inside, within, masquerade)
		}
	}
	for _, s := range e.Sources.All() {
		if rule, ok := sourceNAT(s); ok {
			add(rule[0], outside, rule[1])
		}
	}
	for _, pool := range []netip.Prefix{e.Pool4, e.Pool6} {
		// The IPv4 pool is link-local, so other links may use the same addresses.
		add(linkIs(expr.MetaKeyIIFNAME, e.Uplinks), from(pool), outside, masquerade)
		add(from(pool), inside, published, masquerade)
	}
	for _, own := range loopbacks {
		add(from(own), inside, masquerade)
	}
	return rules
}

// forwardRules are those about what the host forwards.
func forwardRules(e datapath.Egress) (rules [][]expr.Any) {
	drop := func(match ...[]expr.Any) {
		rules = append(rules, slices.Concat(append(match, verdict(expr.VerdictDrop))...))
	}
	const in, out = expr.MetaKeyIIFNAME, expr.MetaKeyOIFNAME
	comes, goes := linkIs(in, e.Uplinks), linkIs(out, e.Uplinks)
	drop(comes, untracked())
	drop(goes, untracked())
	drop(comes, goes, unpublished)
	known := uint32(expr.CtStateBitESTABLISHED | expr.CtStateBitRELATED)
	drop(goes, ctBits(expr.CtKeySTATE, known, expr.CmpOpEq), unpublished)
	for _, name := range e.Inside.All() {
		drop(comes, linkIs(out, WholeName(name)))
	}
	return rules
}

// sourceNAT matches what comes from an address, and gives it another.
func sourceNAT(s datapath.UplinkSource) (rule [2][]expr.Any, ok bool) {
	to := s.Source
	if s.Near.Is4() != to.Is4() {
		return rule, false
	}
	rule[0] = from(netip.PrefixFrom(s.Near, s.Near.BitLen()))
	rule[1] = []expr.Any{
		&expr.Immediate{Register: 1, Data: to.AsSlice()},
		&expr.NAT{
			Type: expr.NATTypeSourceNAT, Family: uint32(familyOf(to).proto), RegAddrMin: 1,
			RegAddrMax: 1,
		},
	}
	return rule, true
}

// digest tells texts apart that are too long for a comment; nothing has none.
func digest(s string) string {
	if s == "" {
		return ""
	}
	return fmt.Sprintf("-%x", sha256.Sum256([]byte(s)))[:9]
}

// localnetRules are a table of their own, which comes before what it guards against.
func localnetRules() table {
	return table{name: tableName + "-localnet", text: "localnet but by lo", chains: []chain{{
		name: "prerouting", kind: nftables.ChainTypeFilter, hook: nftables.ChainHookPrerouting,
		priority: *nftables.ChainPriorityRaw,
		rules: [][]expr.Any{
			slices.Concat(within(loopbacks[0], 16), linkBegins(expr.MetaKeyIIFNAME, WholeName("lo"),
				expr.CmpOpNeq), verdict(expr.VerdictDrop)),
		},
	}}}
}

// ForwardingGuards reads the guards from the comment that all rules of the table for egress have,
// whichever version wrote it, and says whether there is such a table.
func (t *Tables) ForwardingGuards() (g ForwardingGuards, there bool, err error) {
	err = t.In(nil, func(c *nftables.Conn) (err error) {
		if there, err = (table{name: egressTable}).there(c); err == nil && there {
			g, err = standingGuards(c)
		}
		return err
	})
	return g, there, err
}

func standingGuards(c *nftables.Conn) (g ForwardingGuards, err error) {
	t := table{name: egressTable}
	rules, err := c.GetRules(t.nft(), &nftables.Chain{Name: masquerading, Table: t.nft()})
	if err != nil && !errors.Is(err, unix.ENOENT) {
		return g, fmt.Errorf("list the rules for egress: %w", err)
	}
	if len(rules) == 0 {
		return g, nil
	}
	comment, _ := userdata.GetString(rules[0].UserData, userdata.TypeComment)
	// heddle egress UPLINKS/INSIDE POOL4 POOL6 [VERSION] guards [LINKS] ALL6 [ra:[LINKS]] I.J
	words := strings.Fields(comment)
	at := slices.Index(words, "guards")
	if at < 5 || len(words) < at+3 {
		return g, nil
	}
	g.Sentinel6 = strings.HasSuffix(words[at-1], sentinelMark)
	words = words[at+1 : len(words)-1]
	if ra, is := strings.CutPrefix(words[len(words)-1], raMark); is { // not of the first builds
		g.RA, words = strings.Split(ra, ","), words[:len(words)-1]
	}
	if len(words) == 2 {
		g.Links = strings.Split(words[0], ",")
	}
	g.All6 = words[len(words)-1] == "true"
	return g, nil
}

const (
	raMark       = "ra:" // no link's name has a colon
	sentinelMark = "+"   // follows the version, which earlier releases do not parse
)

// loopbacks are the addresses by which the host's programs talk to each other.
var loopbacks = [2]netip.Prefix{
	netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("::1/128"),
}

// SetEgress writes the tables for egress. They are to stand before anything is forwarded.
func (t *Tables) SetEgress(e datapath.Egress, g ForwardingGuards) error {
	return t.In(nil, func(c *nftables.Conn) error {
		if err := localnetRules().write(c); err != nil {
			return err
		}
		return egressRules(e, g).write(c)
	})
}

// EgressStands says whether all rules for egress are there as they would be written, others' chains
// included.
func (t *Tables) EgressStands(e datapath.Egress, g ForwardingGuards) (stands bool, err error) {
	err = t.In(nil, func(c *nftables.Conn) error {
		for _, t := range []table{egressRules(e, g), localnetRules()} {
			if stands, err = t.stands(c); err != nil || !stands {
				return err
			}
		}
		changes, err := planAcceptRules(c, true)
		stands = changes.isEmpty()
		return err
	})
	return stands, err
}

// DelEgress deletes all rules for egress.
func (t *Tables) DelEgress() error {
	return t.In(nil, func(c *nftables.Conn) error {
		if err := setAcceptRules(c, ""); err != nil {
			return err
		}
		return errors.Join(table{name: egressTable}.remove(c), localnetRules().remove(c))
	})
}
