package nft

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// ForwardingGuards record the forwarding that heddle enabled on the host.
type ForwardingGuards struct {
	Links []string // links on which heddle enabled IPv4 forwarding
	All6  bool     // heddle enabled IPv6 forwarding, which is one setting for the whole host
	RA    []string // links that had accept_ra=2 before that

	// Sentinel6 is set once heddle has reset net.ipv6.conf.default.forwarding to 0. From then on,
	// a value of 1 means that the administrator enabled IPv6 forwarding too.
	Sentinel6 bool
}

// NFT_META_IIFKIND and NFT_META_OIFKIND, which the nftables library lacks.
const metaInKind, metaOutKind expr.MetaKey = 26, 27

// chains returns the chains that drop unrelated traffic which the host routes only because heddle
// enabled forwarding:
//
//	chain guard {
//		iifname "hd-*" accept;  oifname "hd-*" accept
//		ip daddr 224.0.0.0/4 accept;  ip6 daddr ff00::/8 accept  # has its own setting
//		ct state established,related accept
//		meta nfproto ipv4 iifname LINK drop
//		meta nfproto ipv6 meta iifkind "bridge" ct status snat accept
//		meta nfproto ipv6 ct status != dnat drop
//	}
//	chain guard-forward { type filter hook forward priority -10
//		meta iifkind "bridge" meta oifkind "bridge" accept
//		meta nfproto ipv6 meta iifkind "bridge" ct state != untracked accept
//		goto guard
//	}
//	chain guard-bridges { type filter hook postrouting priority srcnat + 10
//		# the host's own neighbor discovery is untracked
//		meta iifkind "bridge" meta oifkind "bridge" ct state != untracked goto guard
//		meta nfproto ipv6 meta iifkind "bridge" ct state != untracked goto guard
//	}
//
// With br_netfilter, the forward hook cannot distinguish a bridged frame from a routed packet.
// The postrouting hook can: only the routed packet has an input interface there. IPv6 from a
// bridge is also judged there, once it is known whether a container engine masquerades it.
func (g ForwardingGuards) chains(uplinks string) []chain {
	if len(g.Links) == 0 && !g.All6 {
		return nil
	}

	// When a copy is loaded, Docker or the administrator may be the one who enables forwarding.
	accept, drop := verdict(expr.VerdictAccept), dropIf(unlessCopied())
	guard := chain{name: "guard"}
	add := func(parts ...[]expr.Any) { guard.rules = append(guard.rules, slices.Concat(parts...)) }

	add(linkIs(expr.MetaKeyIIFNAME, uplinks), accept)
	add(linkIs(expr.MetaKeyOIFNAME, uplinks), accept)
	for _, multicast := range []string{"224.0.0.0/4", "ff00::/8"} {
		add(destinationIn(netip.MustParsePrefix(multicast)), accept)
	}
	add(ctBits(expr.CtKeySTATE, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED, expr.CmpOpNeq), accept)
	for _, name := range g.Links {
		add(familyIs(unix.NFPROTO_IPV4), linkIs(expr.MetaKeyIIFNAME, ExactName(name)), drop)
	}

	bridge := ExactName("bridge")
	fromBridge6 := slices.Concat(familyIs(unix.NFPROTO_IPV6), linkIs(metaInKind, bridge))
	if g.All6 {
		// A container engine that finds forwarding enabled may never write the setting itself.
		add(fromBridge6, ctBits(expr.CtKeySTATUS, ctStatusSNAT, expr.CmpOpNeq), accept)
		add(familyIs(unix.NFPROTO_IPV6), isNotDNAT, drop)
	}

	bridges := slices.Concat(linkIs(metaInKind, bridge), linkIs(metaOutKind, bridge))
	tracked := ctBits(expr.CtKeySTATE, expr.CtStateBitUNTRACKED, expr.CmpOpEq)
	toGuard := goTo(guard.name)
	return []chain{
		guard,
		filterChain("guard-forward", nftables.ChainHookForward, forwardPriority,
			slices.Concat(bridges, accept), slices.Concat(fromBridge6, tracked, accept), toGuard),
		filterChain("guard-bridges", nftables.ChainHookPostrouting, checkPriority,
			slices.Concat(bridges, tracked, toGuard), slices.Concat(fromBridge6, tracked, toGuard)),
	}
}
