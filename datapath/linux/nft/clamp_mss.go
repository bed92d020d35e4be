package nft

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

var clampTable = bridge(tableName + "-mss")

// clampRules fills in the table that lowers the maximum segment size in each SYN that leaves a port
// of the namespace's bridge, so that TCP packets do not exceed an MTU. The kernel never raises the
// value. As nft would print it:
//
//	table bridge heddle-mss {
//		chain clamp { type filter hook postrouting priority 0
//			ether type ip tcp flags syn tcp option maxseg size set MTU-40
//			ether type ip6 tcp flags syn tcp option maxseg size set MTU-60
//		}
//	}
func clampRules(t *table, c datapath.ClampMSS) {
	const tcpHeader = 20
	rule := func(etherType uint16, ipHeader int) []expr.Any {
		loadMSS := &expr.Immediate{Register: 1, Data: bigEndian(uint16(c.MTU - ipHeader - tcpHeader))}
		return slices.Concat(carries(etherType), hasTCPFlags(flagSYN), []expr.Any{loadMSS, lowerMSS()})
	}

	t.chains = []chain{
		filterChain("clamp", nftables.ChainHookPostrouting, 0, rule(unix.ETH_P_IP, 20), rule(unix.ETH_P_IPV6, 40)),
	}
}

// clampToRoute returns the rule that lowers the maximum segment size of a routed SYN to what fits the
// routes to both ends. A workload may forward for containers of its own that have a larger MTU, and
// many servers never see the ICMP error that would tell them.
func clampToRoute() []expr.Any {
	return append(hasTCPFlags(flagSYN),
		&expr.Rt{Register: 1, Key: expr.RtTCPMSS},
		&expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: 2, Size: 2},
		lowerMSS())
}

// lowerMSS writes register 1 to the MSS option, unless that is smaller.
func lowerMSS() expr.Any {
	const mssOption = 2
	return &expr.Exthdr{SourceRegister: 1, Op: expr.ExthdrOpTcpopt, Type: mssOption, Offset: 2, Len: 2}
}
