package nft

import (
	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

const (
	tcpFlagsOffset = 13 // offset in the TCP header (RFC 9293)
	flagRST        = 1 << 2
)

// untracked matches packets that belong to no tracked connection, and so are not translated.
func untracked() []expr.Any {
	return ctBits(expr.CtKeySTATE, expr.CtStateBitINVALID|expr.CtStateBitUNTRACKED, expr.CmpOpNeq)
}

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
	reset := append(protocolIs(unix.IPPROTO_TCP),
		&expr.Payload{DestRegister: 1, Base: atTransport, Offset: tcpFlagsOffset, Len: 1},
		&expr.Bitwise{
			SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{flagRST}, Xor: []byte{0},
		},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: []byte{0}},
		&expr.Verdict{Kind: expr.VerdictGoto, Chain: resets})
	hasSocket := []expr.Any{
		&expr.Meta{Key: expr.MetaKeySKUID, Register: 1},
		&expr.Cmp{Op: expr.CmpOpGte, Register: 1, Data: make([]byte, 4)},
	}
	invalid := ctBits(expr.CtKeySTATE, expr.CtStateBitINVALID, expr.CmpOpNeq)
	return []chain{
		{name: resets, rules: [][]expr.Any{
			append(hasSocket, verdict(expr.VerdictAccept)...), verdict(expr.VerdictDrop),
		}},
		filterChain("output", nftables.ChainHookOutput, forwardPriority, append(invalid, reset...)),
	}
}
