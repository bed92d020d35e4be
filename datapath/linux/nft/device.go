package nft

import (
	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

var deviceTable = inet(tableName)

// deviceProxyRules fills in the table of a device's namespace. As nft would print it:
//
//	table inet heddle {
//		chain received { type filter hook prerouting priority mangle
//			icmpv6 type 133-137 accept  # neighbor discovery is for the namespace itself
//			meta mark set DEVICE_MARK
//		}
//		chain sent { type route hook output priority mangle; … }  # the same, for a balancer's rejects
//		chain forward { type filter hook forward priority -10; iifname != TUNNEL oifname != TUNNEL drop }
//	}
func deviceProxyRules(t *table, _ datapath.DeviceRouting) {
	rules := [][]expr.Any{
		acceptIf(protocolIs(unix.IPPROTO_ICMPV6), icmpTypes(ndRouterSolicitation, ndRedirect)),
		setPacketMark(datapath.DeviceMark),
	}

	mangle := *nftables.ChainPriorityMangle
	t.chains = []chain{
		filterChain("received", nftables.ChainHookPrerouting, mangle, rules...),
		baseChain(nftables.ChainTypeRoute, "sent", nftables.ChainHookOutput, mangle, rules...),
		// Workloads must not use the namespace as a router to each other.
		filterChain("forward", nftables.ChainHookForward, forwardPriority, dropIf(
			compareLink(expr.MetaKeyIIFNAME, ExactName(datapath.DeviceTunnel), expr.CmpOpNeq),
			compareLink(expr.MetaKeyOIFNAME, ExactName(datapath.DeviceTunnel), expr.CmpOpNeq))),
	}
}
