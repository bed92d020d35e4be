package nft

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// resetFilterChains returns chains for a namespace that translates other hosts' connections. An
// out-of-window TCP segment is not translated, so it is delivered locally, where no socket matches.
// The kernel's reset in reply would end the real connection, so it is dropped. Resets from local
// sockets pass. As nft would print them:
//
//	chain output { type filter hook output priority -10
//		ct state invalid tcp flags rst / rst goto resets
//	}
//	chain resets { meta skuid >= 0 accept;  drop }
func resetFilterChains() []chain {
	const resets = "resets"
	isInvalidReset := slices.Concat(
		ctBits(expr.CtKeySTATE, expr.CtStateBitINVALID, expr.CmpOpNeq),
		protocolIs(unix.IPPROTO_TCP),
		compareBits(atTransport, tcpFlagsOffset, flagRST, expr.CmpOpNeq, 0))

	return []chain{
		{name: resets, rules: [][]expr.Any{acceptIf(hasSocketOwner()), verdict(expr.VerdictDrop)}},
		filterChain("output", nftables.ChainHookOutput, forwardPriority, slices.Concat(isInvalidReset, goTo(resets))),
	}
}
