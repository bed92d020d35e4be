package nft

import (
	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

const (
	flagsOfTCP = 13 // bytes into a segment (RFC 9293)
	flagRST    = 1 << 2
)

// untracked matches what connection tracking has no connection for, so that nobody translates it.
func untracked() []expr.Any {
	return ctBits(expr.CtKeySTATE, expr.CtStateBitINVALID|expr.CtStateBitUNTRACKED, expr.CmpOpNeq)
}

// keepConnections are chains of a place that translates others' connections. A segment that does
// not fit one, as it comes late or by chance, is not translated, and so meets the place itself,
// which has no socket for it: the reset that it answers would end the connection. What programs
// send passes. As nft would print them:
//
//	chain output { type filter hook output priority -10
//		ct state invalid tcp flags rst / rst goto resets
//	}
//	chain resets { meta skuid >= 0 accept;  drop }
func keepConnections() []chain {
	const resets = "resets"
	reset := append(carries(unix.IPPROTO_TCP),
		&expr.Payload{DestRegister: 1, Base: atTransport, Offset: flagsOfTCP, Len: 1},
		&expr.Bitwise{
			SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{flagRST}, Xor: []byte{0},
		},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: []byte{0}},
		&expr.Verdict{Kind: expr.VerdictGoto, Chain: resets})
	sent := []expr.Any{
		&expr.Meta{Key: expr.MetaKeySKUID, Register: 1},
		&expr.Cmp{Op: expr.CmpOpGte, Register: 1, Data: make([]byte, 4)},
	}
	invalid := ctBits(expr.CtKeySTATE, expr.CtStateBitINVALID, expr.CmpOpNeq)
	return []chain{
		{name: resets, rules: [][]expr.Any{
			append(sent, verdict(expr.VerdictAccept)...), verdict(expr.VerdictDrop),
		}},
		filterChain("output", nftables.ChainHookOutput, forwardPriority, append(invalid, reset...)),
	}
}
