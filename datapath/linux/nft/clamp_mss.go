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
	const mssOption, tcpHeader = 2, 20
	rule := func(etherType uint16, ipHeader int) []expr.Any {
		isOfType := []expr.Any{
			&expr.Meta{Key: expr.MetaKeyPROTOCOL, Register: 1},
			&expr.Cmp{Register: 1, Data: bigEndian(etherType)},
		}
		setMSS := []expr.Any{
			&expr.Immediate{Register: 1, Data: bigEndian(uint16(c.MTU - ipHeader - tcpHeader))},
			&expr.Exthdr{SourceRegister: 1, Op: expr.ExthdrOpTcpopt, Type: mssOption, Offset: 2, Len: 2},
		}
		return slices.Concat(isOfType, hasTCPFlags(flagSYN), setMSS)
	}

	t.chains = []chain{
		filterChain("clamp", nftables.ChainHookPostrouting, 0, rule(unix.ETH_P_IP, 20), rule(unix.ETH_P_IPV6, 40)),
	}
}
