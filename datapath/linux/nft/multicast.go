package nft

import (
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

var multicastTable = bridge(tableName + "-multicast")

const (
	sendersSet = "senders"
	droppedSet = "dropped"

	// The sets also hold ports that were deleted, until their elements expire.
	maxMulticastPorts = 1<<16 - 1
	senderTimeout     = 10 * time.Second
	droppedTimeout    = 24 * time.Hour

	listenerQuery = 130 // the first ICMPv6 type of MLD (RFC 2710)
)

// multicastRules fills in the table that decides which multicast and broadcast frames a bridge floods
// to other nodes. The protocols that heddle answers on each node stay there, as do the frames of the
// gateway, whose addresses are the same on all nodes. As nft would print it:
//
//	table bridge heddle-multicast {
//		set senders { type ifname; flags dynamic,timeout; timeout 10s }
//		set dropped { type ifname; flags dynamic,timeout; timeout 1d }
//		chain excess { update @dropped { iifname counter }; drop }
//		chain flood {
//			ether type arp drop
//			ip protocol igmp drop
//			icmpv6 type { 130-137, 143 } drop  # MLD and neighbor discovery
//			udp dport { 67, 68, 546, 547 } drop
//			update @senders { iifname limit rate over RATE/second burst RATE packets } goto excess
//		}
//		chain forward { type filter hook forward priority 100; GROUP oifname DEVICE goto flood }
//		chain output { type filter hook output priority 100; GROUP oifname DEVICE drop }
//		chain input { type filter hook input priority 100; GROUP iifname DEVICE drop }
//	}
func multicastRules(t *table, m datapath.Multicast) {
	const priority = 100 // frames that other chains drop do not count against the limit

	ports := namedSet{key: nftables.TypeIFName, flags: dynamic, timeout: droppedTimeout, size: maxMulticastPorts}
	t.named[droppedSet] = ports
	ports.timeout = senderTimeout
	ports.holdsLimits = true
	t.named[sendersSet] = ports

	overLimit := perInputPort(sendersSet, &expr.Limit{
		Type: expr.LimitTypePkts, Rate: uint64(m.Rate), Unit: expr.LimitTimeSecond, Over: true, Burst: m.Rate,
	})
	t.addChain("excess", perInputPort(droppedSet, &expr.Counter{}), dropIf())
	t.addChain("flood", append(nodeLocalProtocolRules(), slices.Concat(overLimit, goTo("excess")))...)

	toDevice := slices.Concat(isGroup(), linkIs(expr.MetaKeyOIFNAME, ExactName(m.Device)))
	fromDevice := slices.Concat(isGroup(), linkIs(expr.MetaKeyIIFNAME, ExactName(m.Device)))
	t.chains = append(t.chains,
		filterChain("forward", nftables.ChainHookForward, priority, slices.Concat(toDevice, goTo("flood"))),
		filterChain("output", nftables.ChainHookOutput, priority, dropIf(toDevice)),
		filterChain("input", nftables.ChainHookInput, priority, dropIf(fromDevice)))
}

// nodeLocalProtocolRules returns the rules that drop ARP, IGMP, MLD, neighbor discovery and DHCP.
func nodeLocalProtocolRules() [][]expr.Any {
	icmp6 := protocolIs(unix.IPPROTO_ICMPV6)
	rules := [][]expr.Any{
		dropIf(isEtherType(typeARP)),
		dropIf(protocolNumberIs(unix.IPPROTO_IGMP)),
		dropIf(icmp6, icmpTypes(listenerQuery, redirect), unfragmented6()),
		dropIf(icmp6, icmpTypes(listenerReport, listenerReport), unfragmented6()),
	}

	for _, port := range []uint16{dhcpServerPort, dhcpClientPort} {
		rules = append(rules, dropIf(isEtherType(typeIPv4), udpPortIs(port), firstFragment4()))
	}
	for _, port := range []uint16{dhcp6ClientPort, dhcp6ServerPort} {
		rules = append(rules,
			dropIf(isEtherType(typeIPv6), udpPortIs(port), unfragmented6()),
			dropIf(isEtherType(typeIPv6), udpPortIs(port), firstFragment6()))
	}
	return rules
}

// perInputPort evaluates the copy of e that a dynamic set keeps for the frame's input port.
func perInputPort(set string, e expr.Any) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1},
		&expr.Dynset{SrcRegKey: 1, SetName: set, Operation: uint32(unix.NFT_DYNSET_OP_UPDATE), Exprs: []expr.Any{e}},
	}
}

// MulticastDropped returns how many multicast and broadcast frames of each port in a namespace
// exceeded the rate limit. A port's count is reset after a day without drops. It is safe for
// concurrent use.
func (t *Tables) MulticastDropped(ns datapath.NS) (map[string]uint64, error) {
	c, err := t.openAt(ns)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	elements, err := c.listElements(multicastTable, droppedSet)
	all := map[string]uint64{}
	for _, e := range elements {
		all[netlink.Text(keyOf(e))] = packetsOf(e)
	}
	return all, ignoreNotFound(err)
}
