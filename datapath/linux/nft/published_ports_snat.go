package nft

import (
	"maps"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/heddle-net/heddle/datapath"
)

// snatSelectors returns the rules that send a flow to the SNAT chain unless its source IP is
// preserved.
func (w *portForwardWriter) snatSelectors(
	published datapath.PublishedPorts, ports []datapath.PortForward,
) (rules [][]expr.Any) {
	// A workload in another subnet is not a client of a published port, although it may take the same
	// route. If it were translated, its connections would break when that route changes.
	fromBridge := linkIs(expr.MetaKeyIIFNAME, ExactName(published.Bridge))
	for _, subnet := range published.BackendPrefixes {
		rules = append(rules, acceptIf(fromBridge, sourceIn(subnet)))
	}

	ingress := published.Ingress
	toSNAT := &expr.Verdict{Kind: expr.VerdictGoto, Chain: sourcesChain}
	if ingress.Device == "" {
		return append(rules, []expr.Any{toSNAT})
	}

	// Neither is a workload that uses an address outside the subnets. Behind the transit address, the
	// backend's node would take it for a client that is already filtered.
	toDevice := linkIs(expr.MetaKeyOIFNAME, ExactName(ingress.Device))
	rules = append(rules, acceptIf(fromBridge, toDevice))
	for _, p := range ingress.Local {
		rules = append(rules, append(sourceIn(p), toSNAT))
	}

	bySet := map[string][]expr.Any{}
	for _, p := range ports {
		if !p.ForceSNAT {
			continue
		}

		f := familyOf(p.At)
		rule := func(match expr.Any) []expr.Any {
			originalPort := &expr.Ct{Key: expr.CtKeyPROTODST, Register: 1, Direction: expr.CtDirOriginal}
			return slices.Concat(familyIs(f.proto), protocolIs(protoNumber(p.Proto)),
				[]expr.Any{originalPort, match, toSNAT})
		}
		if p.Count > 1 {
			rules = append(rules, rule(portInRange(p.Port, p.Count)))
			continue
		}
		set := "masqueraded" + f.suffix + "-" + p.Proto
		w.t.put(set, namedSet{key: nftables.TypeInetService}, bigEndian(p.Port), nil)
		if bySet[set] == nil {
			bySet[set] = rule(inSet(set))
		}
	}

	for _, set := range slices.Sorted(maps.Keys(bySet)) {
		rules = append(rules, bySet[set])
	}
	return append(rules, acceptIf(toDevice, isDNAT), []expr.Any{toSNAT})
}

// snatRules returns the SNAT rules.
func (w *portForwardWriter) snatRules(uplink string, sources []datapath.SNAT) (rules [][]expr.Any) {
	inward := compareLink(expr.MetaKeyOIFNAME, ExactName(uplink), expr.CmpOpNeq)
	for _, f := range families {
		set := sourcesChain + f.suffix
		for _, s := range sources {
			if s.Backend.Is4() == f.is4() {
				w.t.put(set, namedSet{key: f.addrType(), data: f.addrType()}, s.Backend.AsSlice(), s.Source.AsSlice())
			}
		}
		if w.t.hasSet(set) {
			rules = append(rules, slices.Concat(inward, familyIs(f.proto), []expr.Any{
				&expr.Payload{DestRegister: 1, Base: atNetwork, Offset: f.dstOffset, Len: f.addrLen},
				fromMap(set),
				&expr.NAT{Type: expr.NATTypeSourceNAT, Family: uint32(f.proto), RegAddrMin: 1},
			}))
		}
	}
	return rules
}
