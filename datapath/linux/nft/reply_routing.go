package nft

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/heddle-net/heddle/datapath"
)

// replyRoutingChains returns the chains that route replies from published ports like replies from
// the host's own processes. The kernel reverses DNAT only after routing, so a policy rule for the
// published address (ip rule add from ADDRESS) would not match. These chains set that source address
// for the route lookup and then restore the original, which leaves the checksums valid. As nft would
// print them, for one family:
//
//	chain route { type filter hook prerouting priority 300
//		iifname != "hd-*" accept
//		ct direction reply ct reply ip saddr POOL4 ip daddr != POOL4
//			fib daddr type != local ip saddr set ct original ip daddr
//	}
//	chain routed { type filter hook forward priority raw
//		iifname != "hd-*" accept
//		ct direction reply ct reply ip saddr POOL4 ip saddr set ct reply ip saddr
//	}
//
// They cost every packet two hooks, and a reply a second route lookup, so only a host that routes by source
// has them. Without HasPayloadWrites there are none, and only those policy rules are affected.
func replyRoutingChains(e datapath.Egress) []chain {
	if !HasPayloadWrites() {
		return nil
	}

	skipOthers := acceptIf(compareLink(expr.MetaKeyIIFNAME, e.Uplinks, expr.CmpOpNeq))
	const last = 300 // after firewalld, which drops packets that appear to come from the host
	route := filterChain("route", nftables.ChainHookPrerouting, last, skipOthers)
	// Restore the source before any firewall sees it: Tailscale, for one, drops forwarded packets
	// that come from the host's own VPN address.
	routed := filterChain("routed", nftables.ChainHookForward, *nftables.ChainPriorityRaw, skipOthers)

	for _, pool := range []netip.Prefix{e.Pool4, e.Pool6} {
		f := familyOf(pool.Addr())
		srcKey, dstKey := expr.CtKeySRCIP6, expr.CtKeyDSTIP6
		if f.is4() {
			srcKey, dstKey = expr.CtKeySRCIP, expr.CtKeyDSTIP
		}
		backend := &expr.Ct{Key: srcKey, Register: 1, Direction: expr.CtDirReply}
		publishedAddr := &expr.Ct{Key: dstKey, Register: 1, Direction: expr.CtDirOriginal}

		reply := slices.Concat(familyIs(f.proto), directionIs(expr.CtDirReply), []expr.Any{backend}, inPrefix(pool, expr.CmpOpEq))
		outside := append([]expr.Any{
			&expr.Payload{DestRegister: 1, Base: atNetwork, Offset: f.dstOffset, Len: f.addrLen},
		}, inPrefix(pool, expr.CmpOpNeq)...)
		route.rules = append(route.rules, slices.Concat(reply, outside, notLocal(),
			[]expr.Any{publishedAddr, f.setSource()}))
		routed.rules = append(routed.rules,
			slices.Concat(reply, []expr.Any{backend, f.setSource()}))
	}
	return []chain{route, routed}
}
