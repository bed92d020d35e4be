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
//			icmpv6 type { 130-137, 143 } drop  # MLD and neighbour discovery
//			udp dport { 67, 68, 546, 547 } drop
//			update @senders { iifname limit rate over RATE/second burst RATE packets } goto excess
//		}
//		chain forward { type filter hook forward priority 100; GROUP oifname DEVICE goto flood }
//		chain output { type filter hook output priority 100; GROUP oifname DEVICE drop }
//		chain input { type filter hook input priority 100; GROUP iifname DEVICE drop }
//	}
func multicastRules(t *table, m datapath.Multicast) {
	const priority = 100 // frames that other chains drop do not count against the limit
	drop := func(match ...[]expr.Any) []expr.Any {
		return append(slices.Concat(match...), verdict(expr.VerdictDrop)...)
	}
	perPort := func(set string, e expr.Any) []expr.Any {
		return []expr.Any{
			&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1},
			&expr.Dynset{SrcRegKey: 1, SetName: set, Operation: uint32(unix.NFT_DYNSET_OP_UPDATE), Exprs: []expr.Any{e}},
		}
	}
	groupVia := func(key expr.MetaKey) []expr.Any {
		return append([]expr.Any{
			&expr.Payload{DestRegister: 1, Base: atLink, Len: 1},
			&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{1}, Xor: []byte{0}},
			&expr.Cmp{Register: 1, Data: []byte{1}},
		}, linkIs(key, ExactName(m.Device))...)
	}
	excess := chain{name: "excess", rules: [][]expr.Any{perPort(droppedSet, &expr.Counter{}), drop()}}
	icmp6 := protocolIs(unix.IPPROTO_ICMPV6)
	flood := chain{name: "flood", rules: [][]expr.Any{
		drop(isEtherType(typeARP)),
		drop(protocolIs(unix.IPPROTO_IGMP)),
		drop(icmp6, icmpTypes(listenerQuery, redirect), unfragmented6()),
		drop(icmp6, icmpTypes(listenerReport, listenerReport), unfragmented6()),
	}}
	for _, port := range []uint16{67, 68} {
		flood.rules = append(flood.rules, drop(isEtherType(typeIPv4), udpPortIs(port), firstFragment4()))
	}
	for _, port := range []uint16{546, 547} {
		flood.rules = append(flood.rules, drop(isEtherType(typeIPv6), udpPortIs(port), unfragmented6()),
			drop(isEtherType(typeIPv6), udpPortIs(port), firstFragment6()))
	}
	flood.rules = append(flood.rules, append(perPort(sendersSet, &expr.Limit{
		Type: expr.LimitTypePkts, Rate: uint64(m.Rate), Unit: expr.LimitTimeSecond, Over: true, Burst: m.Rate,
	}), &expr.Verdict{Kind: expr.VerdictGoto, Chain: excess.name}))

	ports := namedSet{key: nftables.TypeIFName, flags: dynamic, timeout: droppedTimeout, size: maxMulticastPorts}
	t.named[droppedSet] = ports
	ports.timeout, ports.holdsLimits = senderTimeout, true
	t.named[sendersSet] = ports

	t.chains = []chain{
		excess, flood,
		filterChain("forward", nftables.ChainHookForward, priority,
			append(groupVia(expr.MetaKeyOIFNAME), &expr.Verdict{Kind: expr.VerdictGoto, Chain: flood.name})),
		filterChain("output", nftables.ChainHookOutput, priority, drop(groupVia(expr.MetaKeyOIFNAME))),
		filterChain("input", nftables.ChainHookInput, priority, drop(groupVia(expr.MetaKeyIIFNAME))),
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
