package nft

import (
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

var guestsTable = bridge(tableName + "-guests")

const (
	// divertedMark is the mark of the frames that the bridge diverts into the IP stack.
	divertedMark = 0x68640003

	// A pair must outlast an idle TCP connection in connection tracking, which is five days.
	pairTimeout = 6 * 24 * time.Hour
	maxPairs    = 1 << 18

	// pairsSet holds the backends that each guest has used, and localGuestsSet the guests on this node.
	pairsSet, localGuestsSet = "pairs", "local"

	icmpRedirect                         = 5
	ndRouterSolicitation, ndRedirect     = 133, 137 // the range of neighbour discovery
	bridgePriority                       = -200     // NF_BR_PRI_FILTER_BRIDGED
	beforeSourceNAT, afterDestinationNAT = 90, -80
)

// guestChains returns the chains that a network's namespace has for its guests, in addition to a
// balancer. As nft would print them, for one family:
//
//	chain guests { type filter hook prerouting priority -80
//		ip saddr GUEST ct status dnat ct direction original meta mark set GUEST_MARK
//	}
//	chain guest-sources { type nat hook postrouting priority srcnat - 10
//		ip saddr GUEST ip daddr GUEST masquerade  # a guest that is its own backend
//		meta mark GUEST_MARK meta l4proto { tcp, udp } th sport 32768-60999 snat ip to ip saddr:1024-32767
//		meta mark { GUEST_MARK, DIVERTED } snat ip to ip saddr  # no SNAT for published ports
//	}
//	chain redirects { type filter hook output priority -10; icmp type redirect drop }
func guestChains(g datapath.Guests) []chain {
	const dnatStatus = 1 << 5 // IPS_DST_NAT
	requests := filterChain("guests", nftables.ChainHookPrerouting, afterDestinationNAT)
	sources := natChain("guest-sources", nftables.ChainHookPostrouting, beforeSourceNAT)
	for _, guest := range g.Addrs.All() {
		ip := guest.IP
		fromGuest := sourceIn(netip.PrefixFrom(ip, ip.BitLen()))
		requests.rules = append(requests.rules, slices.Concat(fromGuest,
			ctBits(expr.CtKeySTATUS, dnatStatus, expr.CmpOpNeq), directionIs(expr.CtDirOriginal),
			setPacketMark(datapath.GuestMark)))
		sources.rules = append(sources.rules, slices.Concat(fromGuest,
			payloadIs(atNetwork, familyOf(ip).dstOffset, ip.AsSlice()), []expr.Any{&expr.Masq{}}))
	}
	for _, f := range families {
		sources.rules = append(sources.rules, moveSourcePort(f, unix.IPPROTO_TCP), moveSourcePort(f, unix.IPPROTO_UDP))
		for _, mark := range []uint32{datapath.GuestMark, divertedMark} {
			sources.rules = append(sources.rules, slices.Concat(familyIs(f.proto), hasPacketMark(mark),
				[]expr.Any{f.loadSourceAddr(), &expr.NAT{
					Type: expr.NATTypeSourceNAT, Family: uint32(f.proto), RegAddrMin: 1,
				}}))
		}
	}
	return []chain{requests, sources, redirectsChain()}
}

// moveSourcePort returns a rule that takes a guest's flow to a virtual IP out of the ephemeral ports.
// Connection tracking does not see the guest's direct requests. If one of them went to the same backend
// from the same port, its replies would be translated to the virtual IP.
func moveSourcePort(f inetFamily, proto byte) []expr.Any {
	const firstUnprivileged, firstEphemeral, lastEphemeral = 1024, 32768, 60999
	return slices.Concat(familyIs(f.proto), hasPacketMark(datapath.GuestMark), protocolIs(proto), []expr.Any{
		&expr.Payload{DestRegister: 1, Base: atTransport, Len: 2},
		portInRange(firstEphemeral, lastEphemeral-firstEphemeral+1),
		f.loadSourceAddr(),
		&expr.Immediate{Register: 2, Data: bigEndian(uint16(firstUnprivileged))},
		&expr.Immediate{Register: 3, Data: bigEndian(uint16(firstEphemeral - 1))},
		&expr.NAT{
			Type: expr.NATTypeSourceNAT, Family: uint32(f.proto), RegAddrMin: 1, RegProtoMin: 2, RegProtoMax: 3, Specified: true,
		},
	})
}

// redirectsChain returns the chain that keeps the gateway from sending ICMP redirects. A workload
// that follows one bridges a direction of a connection that connection tracking needs to see.
func redirectsChain() chain {
	drop := verdict(expr.VerdictDrop)
	return filterChain("redirects", nftables.ChainHookOutput, forwardPriority,
		slices.Concat(protocolIs(unix.IPPROTO_ICMP), payloadIs(atTransport, 0, []byte{icmpRedirect}), drop),
		slices.Concat(protocolIs(unix.IPPROTO_ICMPV6), payloadIs(atTransport, 0, []byte{ndRedirect}), drop))
}

// guestReplyRules fills in the table that diverts replies. A backend sends them straight to the
// guest's MAC, so the bridge would forward them untranslated. The table learns which guest uses
// which backend, and matches addresses only, to include fragments and ICMP errors. As nft would print
// it, for one family:
//
//	table bridge heddle-guests {
//		set local4 { type ether_addr . ipv4_addr; elements = { GUEST_MAC . GUEST } }
//		set pairs4 { type ipv4_addr . ipv4_addr; flags dynamic,timeout; timeout 6d }
//		chain requests { type filter hook output priority filter
//			meta mark GUEST_MARK update @pairs4 { ip daddr . ip saddr }
//			meta mark GUEST_MARK meta mark set 0
//		}
//		chain replies { type filter hook prerouting priority filter
//			icmpv6 type 133-137 accept  # neighbour discovery cannot be routed
//			ether daddr . ip daddr @local4 ip saddr . ip daddr @pairs4
//				meta mark set DIVERTED meta pkttype set host ether daddr set GATEWAY
//		}
//	}
//
// A policy takes a diverted frame for one that the bridge has checked. That is true only if the frame
// is addressed to the guest's own MAC, and the guest is on this node, which alone knows its UDP flows.
// A pair does not show either: it stays when the guest migrates.
func guestReplyRules(t *table, g datapath.Guests) {
	requests := filterChain("requests", nftables.ChainHookOutput, bridgePriority)
	replies := filterChain("replies", nftables.ChainHookPrerouting, bridgePriority,
		acceptIf(protocolIs(unix.IPPROTO_ICMPV6), icmpTypes(ndRouterSolicitation, ndRedirect)))
	addGuestSets(t, g)

	for _, f := range families {
		pairs, local := pairsSet+f.suffix, localGuestsSet+f.suffix
		requests.rules = append(requests.rules, slices.Concat(hasPacketMark(datapath.GuestMark), f.isBridged(),
			[]expr.Any{f.loadAddr(receiver, 1), f.loadAddr(sender, f.nextReg), updateSet(pairs)}))

		toLocalGuest := []expr.Any{loadMAC(receiver, firstRegister), f.loadAddr(receiver, firstRegister+2), inSet(local)}
		fromItsBackend := []expr.Any{f.loadAddr(sender, 1), f.loadAddr(receiver, f.nextReg), inSet(pairs)}
		replies.rules = append(replies.rules, slices.Concat(f.isBridged(), toLocalGuest, fromItsBackend, divertTo(g.GatewayMAC)))
	}

	// Otherwise the host's routing rules would see the mark on the VXLAN packet.
	requests.rules = append(requests.rules,
		append(hasPacketMark(datapath.GuestMark), setPacketMark(0)...))
	t.chains = []chain{requests, replies}
	if !HasPayloadWrites() { // only the guests' connections to virtual IPs fail
		t.chains = []chain{requests}
	}
}

func addGuestSets(t *table, g datapath.Guests) {
	for _, f := range families {
		t.named[localGuestsSet+f.suffix] = namedSet{key: nftables.MustConcatSetType(nftables.TypeEtherAddr, f.addrType())}
		t.named[pairsSet+f.suffix] = namedSet{
			key: nftables.MustConcatSetType(f.addrType(), f.addrType()), flags: dynamic, timeout: pairTimeout, size: maxPairs,
		}
	}

	padding := make([]byte, 2) // each field of a key fills whole registers
	for _, guest := range g.Addrs.All() {
		set := localGuestsSet + familyOf(guest.IP).suffix
		t.put(set, t.named[set], slices.Concat(guest.MAC[:], padding, guest.IP.AsSlice()), nil)
	}
}

// isBridged matches the family's frames in a table of the bridge family.
func (f inetFamily) isBridged() []expr.Any {
	etherType := uint16(unix.ETH_P_IPV6)
	if f.is4() {
		etherType = unix.ETH_P_IP
	}
	return carries(etherType)
}

// divertTo marks a frame, and hands it to the IP stack of the bridge that has this MAC.
func divertTo(gateway datapath.MAC) []expr.Any {
	return append(setPacketMark(divertedMark),
		&expr.Immediate{Register: 1, Data: []byte{unix.PACKET_HOST}},
		&expr.Meta{Key: expr.MetaKeyPKTTYPE, SourceRegister: true, Register: 1},
		&expr.Immediate{Register: 1, Data: gateway[:]},
		&expr.Payload{OperationType: expr.PayloadWrite, SourceRegister: 1, Base: atLink, Len: uint32(len(gateway))})
}
