package nft

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/heddle-net/heddle/datapath"
)

// The host's table for egress, as nft would print it:
//
//	table inet heddle-egress {
//		chain postrouting { type nat hook postrouting priority srcnat
//			# the source would collide with a network's subnet
//			oifname "hd-*" ip saddr { SUBNET, … } masquerade
//			# for each of Sources
//			ip saddr NEAR oifname != "hd-*" snat to SOURCE
//			iifname "hd-*" ip saddr POOL4 oifname != "hd-*" masquerade
//			iifname "hd-*" ip6 saddr POOL6 oifname != "hd-*" masquerade
//			# a workload connects to a published port
//			ip saddr POOL4 oifname "hd-*" ct status dnat masquerade
//			ip6 saddr POOL6 oifname "hd-*" ct status dnat masquerade
//			# the host connects to one on loopback
//			ip saddr 127.0.0.0/8 oifname "hd-*" masquerade
//			ip6 saddr ::1 oifname "hd-*" masquerade
//		}
//		chain forward { type filter hook forward priority -10
//			# networks do not reach those that the host is attached to
//			oifname INSIDE iifname "hd-*" drop
//			# published ports
//			ct status dnat accept
//			# these packets would not be translated
//			ct state invalid,untracked iifname "hd-*" drop
//			oifname != "hd-*" accept
//			# no other inbound connections, and none between networks
//			ct state != established,related drop
//			iifname "hd-*" drop
//		}
//		# chain output, chain resets: see resetFilterChains
//		# chain route, chain routed: see replyRoutingChains
//		# chain guard, chain guard-forward, chain guard-bridges: see ForwardingGuards
//		# set guarded-links, set ra-links, set forwarding6: see guardedLinksSet
//	}
//	table inet heddle-localnet {
//		chain prerouting { type filter hook prerouting priority raw
//			# see uplinkSysctls in package kernel
//			ip daddr 127.0.0.0/8 iifname != "lo" drop
//		}
//	}
var (
	egressTable   = inet(tableName + "-egress")
	localnetTable = inet(tableName + "-localnet")
)

const (
	masqueradeChain = "postrouting"
	forwardPriority = -10
	ctStatusSNAT    = 1 << 4 // IPS_SRC_NAT
	ctStatusDNAT    = 1 << 5 // IPS_DST_NAT
)

// EgressHost is what the egress rules depend on in the host's own configuration.
type EgressHost struct {
	Guards         ForwardingGuards
	RoutesBySource bool // the route of a packet may depend on its source address
}

func egressRules(e datapath.Egress, host EgressHost) *table {
	t := newTable(egressTable)
	host.Guards.record(t)

	nat := t.egressNAT(e)
	t.chains = slices.Concat([]chain{
		natChain(masqueradeChain, nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource,
			nat...),
		filterChain("forward", nftables.ChainHookForward, forwardPriority, forwardRules(e)...),
	}, resetFilterChains(), host.Guards.chains(e.Uplinks))
	if host.RoutesBySource {
		t.chains = append(t.chains, replyRoutingChains(e)...)
	}
	return t
}

// egressNAT returns the SNAT and masquerade rules.
func (t *table) egressNAT(e datapath.Egress) (rules [][]expr.Any) {
	add := func(match ...[]expr.Any) { rules = append(rules, slices.Concat(match...)) }
	const out = expr.MetaKeyOIFNAME
	masquerade := []expr.Any{&expr.Masq{}}
	toUplink, notToUplink := linkIs(out, e.Uplinks), compareLink(out, e.Uplinks, expr.CmpOpNeq)

	for _, f := range families {
		if inSubnets := t.sourceInSet(f, e.Subnets.All()); inSubnets != nil {
			add(toUplink, inSubnets, masquerade)
		}
	}
	for _, s := range e.Sources.All() {
		if match, snat, ok := sourceNAT(s); ok {
			add(match, notToUplink, snat)
		}
	}

	for _, pool := range []netip.Prefix{e.Pool4, e.Pool6} {
		// The IPv4 pool is link-local, so other links may use the same addresses.
		add(linkIs(expr.MetaKeyIIFNAME, e.Uplinks), sourceIn(pool), notToUplink, masquerade)
		add(sourceIn(pool), toUplink, isDNAT, masquerade)
	}
	for _, loopback := range loopbacks {
		add(sourceIn(loopback), toUplink, masquerade)
	}
	return rules
}

// forwardRules returns the rules of the forward chain. Every forwarded packet passes it, so the common
// ones leave early.
func forwardRules(e datapath.Egress) (rules [][]expr.Any) {
	const in, out = expr.MetaKeyIIFNAME, expr.MetaKeyOIFNAME
	const established = expr.CtStateBitESTABLISHED | expr.CtStateBitRELATED
	fromUplink := linkIs(in, e.Uplinks)

	for _, name := range e.HostLinks.All() {
		rules = append(rules, dropIf(linkIs(out, ExactName(name)), fromUplink))
	}
	return append(rules,
		acceptIf(isDNAT),
		dropIf(untracked(), fromUplink),
		acceptIf(compareLink(out, e.Uplinks, expr.CmpOpNeq)),
		dropIf(ctBits(expr.CtKeySTATE, established, expr.CmpOpEq)),
		dropIf(fromUplink))
}

// sourceNAT returns the match and the SNAT statement for an uplink with a fixed source address. It
// reports false if the two addresses are of different families.
func sourceNAT(s datapath.UplinkSource) (match, snat []expr.Any, ok bool) {
	if s.Inner.Is4() != s.Source.Is4() {
		return nil, nil, false
	}
	return sourceIn(netip.PrefixFrom(s.Inner, s.Inner.BitLen())), snatTo(s.Source), true
}

// localnetRules returns the table that protects the host's loopback addresses. It is separate so
// that it can be written before route_localnet is enabled.
func localnetRules() *table {
	notFromLoopback := compareLink(expr.MetaKeyIIFNAME, ExactName("lo"), expr.CmpOpNeq)
	rule := dropIf(destinationIn(loopbacks[0]), notFromLoopback)

	t := newTable(localnetTable)
	t.chains = []chain{filterChain("prerouting", nftables.ChainHookPrerouting, *nftables.ChainPriorityRaw, rule)}
	return t
}

// loopbacks are the IPv4 and IPv6 loopback prefixes.
var loopbacks = [2]netip.Prefix{
	netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("::1/128"),
}

// egressTables returns the host's tables for egress, in the order in which they are written.
func egressTables(e datapath.Egress, host EgressHost) []*table {
	tables := []*table{localnetRules(), egressRules(e, host)}
	if HasTimeoutPolicies() {
		tables = append(tables, hostTimeouts(e.Uplinks))
	}
	return tables
}

// SetEgress writes the egress tables. Call it before enabling forwarding.
func (t *Tables) SetEgress(e datapath.Egress, host EgressHost) error {
	return t.onHost(func(c *Conn) error {
		if err := c.removeIdleCopies(); err != nil {
			return err
		}
		for _, table := range egressTables(e, host) {
			if _, err := c.install(table); err != nil {
				return err
			}
		}
		t.lastGuards = &host.Guards
		return nil
	})
}

// IsEgressCurrent reports whether all egress rules are up to date, including those in iptables
// chains.
func (t *Tables) IsEgressCurrent(e datapath.Egress, host EgressHost) (current bool, err error) {
	err = t.onHost(func(c *Conn) error {
		for _, table := range egressTables(e, host) {
			if installed, err := c.isInstalled(table); !installed {
				return err
			}
		}

		changes, err := c.acceptRuleChanges(e.Uplinks)
		current = len(changes) == 0
		return err
	})
	return current, err
}

// HasEgress reports whether any egress table exists. A daemon that is killed while it writes or
// deletes them leaves only some.
func (t *Tables) HasEgress() (exists bool, err error) {
	err = t.onHost(func(c *Conn) error {
		for _, id := range []tableID{localnetTable, egressTable, hostTimeoutsTable} {
			table, err := c.readOwnTable(id, datapath.NS{})
			if err != nil {
				return err
			}
			exists = exists || table.exists
		}
		return nil
	})
	return exists, err
}

// DelEgress deletes all egress rules.
func (t *Tables) DelEgress() error {
	return t.onHost(func(c *Conn) error {
		if err := c.removeIdleCopies(); err != nil {
			return err
		}
		if err := c.setAcceptRules(""); err != nil {
			return err
		}
		t.lastGuards = nil
		return errors.Join(c.remove(hostTimeoutsTable), c.remove(egressTable), c.remove(localnetTable))
	})
}
