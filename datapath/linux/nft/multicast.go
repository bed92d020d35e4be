package nft

import (
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

const (
	multicastTable = tableName + "-multicast"
	sendersSet     = "senders"
	droppedSet     = "dropped"

	// The sets also hold ports that were deleted, until their elements expire.
	maxMulticastPorts = 1<<16 - 1
	senderTimeout     = 10 * time.Second
	droppedTimeout    = 24 * time.Hour

	listenerQuery = 130 // the first ICMPv6 type of MLD (RFC 2710)
)

// multicastRules returns the table that decides which multicast and broadcast frames a bridge floods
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
func multicastRules(m datapath.Multicast) table {
	const priority = 100 // frames that other chains drop do not count against the limit
	drop := func(match ...[]expr.Any) []expr.Any {
		return append(slices.Concat(match...), verdict(expr.VerdictDrop)...)
	}
	etherType := func(t uint16) []expr.Any { return payloadIs(atLink, 12, bigEndian(t)) }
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
		drop(etherType(typeARP)),
		drop(protocolIs(unix.IPPROTO_IGMP)),
		drop(icmp6, icmpTypes(listenerQuery, redirect), unfragmented6()),
		drop(icmp6, icmpTypes(listenerReport, listenerReport), unfragmented6()),
	}}
	for _, port := range []uint16{67, 68} {
		flood.rules = append(flood.rules, drop(etherType(typeIPv4), udpPortIs(port), firstFragment4()))
	}
	for _, port := range []uint16{546, 547} {
		flood.rules = append(flood.rules, drop(etherType(typeIPv6), udpPortIs(port), unfragmented6()),
			drop(etherType(typeIPv6), udpPortIs(port), firstFragment6()))
	}
	flood.rules = append(flood.rules, append(perPort(sendersSet, &expr.Limit{
		Type: expr.LimitTypePkts, Rate: uint64(m.Rate), Unit: expr.LimitTimeSecond, Over: true, Burst: m.Rate,
	}), &expr.Verdict{Kind: expr.VerdictGoto, Chain: excess.name}))

	ports := func(name string, timeout time.Duration) tableSet {
		return tableSet{set: &nftables.Set{
			Name: name, KeyType: nftables.TypeIFName, Dynamic: true, HasTimeout: true, Timeout: timeout,
			Size: maxMulticastPorts,
		}}
	}
	return table{
		name: multicastTable, bridge: true, text: fmt.Sprint("1 multicast ", m.Device, " ", m.Rate),
		sets: []tableSet{ports(sendersSet, senderTimeout), ports(droppedSet, droppedTimeout)},
		chains: []chain{
			excess, flood,
			filterChain("forward", nftables.ChainHookForward, priority,
				append(groupVia(expr.MetaKeyOIFNAME), &expr.Verdict{Kind: expr.VerdictGoto, Chain: flood.name})),
			filterChain("output", nftables.ChainHookOutput, priority, drop(groupVia(expr.MetaKeyOIFNAME))),
			filterChain("input", nftables.ChainHookInput, priority, drop(groupVia(expr.MetaKeyIIFNAME))),
		},
	}
}

// setMulticastRules writes the table unless it is up to date, or removes it if multicast is off.
func setMulticastRules(c *nftables.Conn, m datapath.Multicast) error {
	t := multicastRules(m)
	if !m.IsOn() {
		return t.remove(c)
	}
	if current, err := t.isCurrent(c); err != nil || current {
		return err
	}
	return t.write(c)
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
	all := map[string]uint64{}
	list := netlink.Request(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETSETELEM, 0, netlink.Netfilter(unix.NFPROTO_BRIDGE, 0)).
		Str(unix.NFTA_SET_ELEM_LIST_TABLE, multicastTable).Str(unix.NFTA_SET_ELEM_LIST_SET, droppedSet)
	err = c.Dump(list, func() { clear(all) }, func(b []byte) {
		if len(b) <= netlink.NetfilterSize {
			return
		}
		for _, e := range netlink.Attributes(netlink.Attribute(b[netlink.NetfilterSize:], unix.NFTA_SET_ELEM_LIST_ELEMENTS)) {
			port := netlink.Text(netlink.Attribute(netlink.Attribute(e, unix.NFTA_SET_ELEM_KEY), unix.NFTA_DATA_VALUE))
			counter := netlink.Attribute(netlink.Attribute(e, unix.NFTA_SET_ELEM_EXPR), unix.NFTA_EXPR_DATA)
			if packets := netlink.Attribute(counter, unix.NFTA_COUNTER_PACKETS); len(packets) == 8 {
				all[port] = binary.BigEndian.Uint64(packets)
			}
		}
	})
	return all, ignoreNotFound(err)
}
