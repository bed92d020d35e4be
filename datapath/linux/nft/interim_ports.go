package nft

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/heddle-net/heddle/datapath"
)

// interimTable implements datapath.InterimPorts. As nft would print it:
//
//	table inet heddle-interim {
//		chain forward { type filter hook forward priority -10
//			ct direction reply accept
//			ct status != dnat accept
//			ip daddr 169.254.128.1 meta l4proto tcp th dport 80 accept
//			ip daddr 169.254.128.1 meta l4proto tcp th dport 8080 ip saddr { 192.0.2.0/24, … } accept
//			ip daddr UPLINKS drop
//		}
//	}
var interimTable = inet(tableName + "-interim")

func interimPortRules(t *table, interim datapath.InterimPorts) {
	rules := [][]expr.Any{acceptIf(directionIs(expr.CtDirReply)), acceptIf(isNotDNAT)}
	for _, p := range interim.Next {
		isAllowed := t.sourceInSet(familyOf(p.To[0].At.Addr()), p.Allow.From)
		if admitsNobody := len(p.Allow.From) > 0 && isAllowed == nil; !admitsNobody {
			rules = append(rules, acceptIf(matchForwarded(p), matchOriginalAddr(p), isAllowed))
		}
	}
	for _, uplinks := range interim.Uplinks {
		rules = append(rules, dropIf(destinationIn(uplinks)))
	}
	t.chains = []chain{filterChain("forward", nftables.ChainHookForward, forwardPriority, rules...)}
}

// matchForwarded matches the packets of one of the host's ports after their translation.
func matchForwarded(p datapath.PortForward) []expr.Any {
	to := p.To[0].At
	f := familyOf(to.Addr())
	return slices.Concat(
		familyIs(f.proto),
		payloadIs(atNetwork, f.dstOffset, to.Addr().AsSlice()),
		protocolIs(protoNumber(p.Proto)),
		[]expr.Any{loadDestPort(1), portInRange(to.Port(), p.Count)})
}

// matchOriginalAddr matches the packets that were sent to the address of a port, if it is bound to one.
func matchOriginalAddr(p datapath.PortForward) []expr.Any {
	if !p.At.IsValid() || p.At.IsUnspecified() {
		return nil
	}
	return []expr.Any{
		&expr.Ct{Key: expr.CtKeyDST, Register: 1, Direction: expr.CtDirOriginal},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: p.At.AsSlice()},
	}
}
