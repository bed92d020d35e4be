package nft

import (
	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/heddle-net/heddle/datapath"
)

// A guard that has a shaper, or that proves itself, has a second chain with one of these rules:
//
//	chain accepted { type filter hook ingress device PORT priority 1000
//		meta mark set ACCEPTED fwd to IFB
//		meta mark 0 meta mark set ACCEPTED  # keeps the fast path's request for a verdict
//	}
//
// A frame that an ifb device hands back skips tc and all netdev chains, so this chain must come
// after every other one. For the same reason, tc's mirred action would bypass the source guard.
const (
	acceptedChain    = "accepted"
	acceptedPriority = 1000
	acceptedMark     = 0x68640004
)

// acceptedRule returns the rule of that chain.
func acceptedRule(g datapath.SourceGuard) []expr.Any {
	if g.Shaper == "" {
		return append(hasPacketMark(0), setPacketMark(acceptedMark)...)
	}
	loadShaper := &expr.Immediate{Register: 1, Data: nativeEndian(uint32(g.ShaperIndex))}
	return append(setPacketMark(acceptedMark), loadShaper, forwardToDevice{})
}

var proofTable = bridge(tableName + "-proof")

// proofRules fills in the table that drops the frames that have skipped their source guard and shaper.
// The flag by which a frame skips tc and the netdev chains survives a veth, so a workload with
// CAP_NET_ADMIN can set it with an ifb device of its own. A mark does not survive a veth, so the fast
// path's mark is proof too. As nft would print it:
//
//	table bridge heddle-proof {
//		chain prerouting { type filter hook prerouting priority -400
//			meta mark ACCEPTED meta mark set 0 accept
//			iifname "PREFIX*" meta mark != VERDICT_WANTED drop  # or, without a prefix:
//			iifname { PORT, … } drop
//		}
//	}
func proofRules(t *table, p datapath.GuardProof) {
	unproven := append(linkIs(expr.MetaKeyIIFNAME, p.Prefix),
		&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: nativeEndian(datapath.VerdictWanted)})
	if p.Prefix == "" {
		var ports []setElement
		for _, port := range p.ShapedPorts.All() {
			ports = append(ports, setElement{key: []byte(ExactName(port))})
		}
		unproven = []expr.Any{
			&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1},
			t.addAnonymous(namedSet{key: nftables.TypeIFName}, ports),
		}
	}

	const first = -400
	t.chains = []chain{filterChain("prerouting", nftables.ChainHookPrerouting, first,
		acceptIf(hasPacketMark(acceptedMark), setPacketMark(0)),
		append(unproven, verdict(expr.VerdictDrop)...))}
}
