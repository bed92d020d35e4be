package nft

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// guestPortsSet holds the addresses and ports from which backends see the guests' UDP requests to
// virtual IPs. It is filled after connection tracking, which tells them from a guest's replies.
const guestPortsSet = "guest-ports"

// beforeGuests is the priority of chains that must see a frame before guestReplyRules changes it.
const beforeGuests = bridgePriority - 100

// addGuestPorts adds the chain that fills guestPortsSet, and dialedSet for guests. As nft would print it, for one family:
//
//	chain output { type filter hook output priority -300
//		meta mark GUEST_MARK meta l4proto tcp goto dial
//		meta mark GUEST_MARK meta l4proto udp update @guest-ports4 { udp sport . ip saddr }
//	}
func (t *policyTable) addGuestPorts() {
	rules := [][]expr.Any{slices.Concat(hasPacketMark(datapath.GuestMark), protocolIs(unix.IPPROTO_TCP), goTo("dial"))}
	for _, f := range families {
		set := guestPortsSet + f.suffix
		t.dynamicSet(set, flowTimeout, maxSockets, nftables.TypeInetService, f.addrType())
		rules = append(rules, slices.Concat(hasPacketMark(datapath.GuestMark), protocolIs(unix.IPPROTO_UDP),
			t.isFamily(f), f.guestPortKey(sender), []expr.Any{updateSet(set)}))
	}
	t.chains = append(t.chains, filterChain("output", nftables.ChainHookOutput, beforeGuests, rules...))
}

// isToGuestPort matches a UDP datagram to a port in guestPortsSet, and keeps that entry alive.
func (t *policyTable) isToGuestPort(f inetFamily) []expr.Any {
	set := guestPortsSet + f.suffix
	return slices.Concat(t.isFamily(f), f.guestPortKey(receiver), []expr.Any{inSet(set), updateSet(set)})
}

func (f inetFamily) guestPortKey(guest end) []expr.Any {
	return []expr.Any{loadPort(guest, firstRegister), f.loadAddr(guest, firstRegister+1)}
}
