package nft

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/heddle-net/heddle/datapath"
)

// dnatRules returns the DNAT rules. Single ports on a specific address come first.
func (w *portForwardWriter) dnatRules(ports []datapath.PortForward) (rules [][]expr.Any) {
	for _, f := range families {
		rules = append(rules, w.familyDNATRules(f, ports)...)
	}
	return rules
}

// familyDNATRules returns the DNAT rules of one family, and adds the elements that they look up.
func (w *portForwardWriter) familyDNATRules(f inetFamily, ports []datapath.PortForward) (rules [][]expr.Any) {
	addressed, wildcard := "addressed"+f.suffix, "wildcard"+f.suffix
	keyType := f.addrPortKey()
	backendType := nftables.MustConcatSetType(f.addrType(), nftables.TypeInetService)

	var ranges [][]expr.Any
	pickers := map[picker]bool{}
	for _, p := range ports {
		if p.At.IsValid() && p.At.Is4() != f.is4() {
			continue
		}
		only, active := countActive(p, f.is4())
		if active == 0 {
			continue
		}

		specific := p.At.IsValid() && !p.At.IsUnspecified()
		switch {
		case p.Count > 1 || active > 1 && !specific:
			to := activeBackends(p, f.is4())
			ranges = append(ranges, w.rangeRule(f, p, to))
			if specific && w.hasRemoteBackends {
				w.listRangeBackends(f, p, to)
			}
		case active > 1:
			pickers[w.balance(f, p)] = true
		case specific:
			w.t.put(addressed, namedSet{key: keyType, data: backendType}, portKey(p.At, p), encodeBackend(only))
		default:
			w.t.put(wildcard, namedSet{key: protoPortKey, data: backendType}, portKey(netip.Addr{}, p),
				encodeBackend(only))
		}
	}

	if w.t.hasSet(addressed) {
		rules = append(rules, slices.Concat(familyIs(f.proto), f.loadAddrPort(), f.dnat(addressed)))
	}
	if len(pickers) > 0 {
		w.t.named[f.ports] = namedSet{key: keyType, data: nftables.TypeVerdict}
		w.t.named[f.backends] = namedSet{key: f.slotKey(), data: backendType}
		w.addPickers(f, pickers)
		rules = append(rules, slices.Concat(familyIs(f.proto), f.loadAddrPort(),
			[]expr.Any{&expr.Lookup{SourceRegister: 1, IsDestRegSet: true, SetName: f.ports}}))
	}
	rules = append(rules, ranges...)
	if w.t.hasSet(wildcard) {
		rules = append(rules, slices.Concat(familyIs(f.proto), toLocalAddress(),
			loadProtoPort(firstRegister), f.dnat(wildcard)))
	}
	return rules
}

// portKey encodes an address, which may be zero, and the protocol and port of p as a map key.
func portKey(at netip.Addr, p datapath.PortForward) []byte {
	return append(at.AsSlice(), protoNumber(p.Proto), 0, 0, 0, byte(p.Port>>8), byte(p.Port), 0, 0)
}

// dnat translates a packet to the address and port that a map has for the key in register 1.
func (f inetFamily) dnat(set string) []expr.Any {
	return []expr.Any{fromMap(set), &expr.NAT{
		Type: expr.NATTypeDestNAT, Family: uint32(f.proto), RegAddrMin: 1, RegProtoMin: f.nextReg,
		Specified: true,
	}}
}

// reservedPortRules returns the rules that exempt the ports on which local processes listen.
func (w *portForwardWriter) reservedPortRules(ports []datapath.Port) (rules [][]expr.Any) {
	var wildcard []setElement
	byFamily := map[inetFamily][]setElement{}
	for _, p := range ports {
		key := bigEndian([]byte{protoNumber(p.Proto), 0, 0, 0}, p.Port, uint16(0))
		if !p.At.IsValid() {
			wildcard = append(wildcard, setElement{key: key})
			continue
		}
		f := familyOf(p.At)
		byFamily[f] = append(byFamily[f], setElement{key: append(p.At.AsSlice(), key...)})
	}

	skip := &expr.Verdict{Kind: expr.VerdictReturn}
	if len(wildcard) > 0 {
		isReserved := w.t.addAnonymous(namedSet{key: protoPortKey}, wildcard)
		rules = append(rules, append(loadProtoPort(firstRegister), isReserved, skip))
	}
	for _, f := range families {
		if len(byFamily[f]) > 0 {
			rules = append(rules, slices.Concat(familyIs(f.proto), f.loadAddrPort(),
				[]expr.Any{w.t.addAnonymous(namedSet{key: f.addrPortKey()}, byFamily[f]), skip}))
		}
	}
	return rules
}

// matchListenAddr matches packets to the address of a port forward.
func (f inetFamily) matchListenAddr(p datapath.PortForward) []expr.Any {
	if p.At.IsValid() && !p.At.IsUnspecified() {
		return payloadIs(atNetwork, f.dstOffset, p.At.AsSlice())
	}
	return toLocalAddress()
}

// rangeRule returns the DNAT rule for a port range. nftables cannot add an offset to a port, so a map
// is used if the backends' ports differ from the published ones. All backends have the same port.
func (w *portForwardWriter) rangeRule(
	f inetFamily, p datapath.PortForward, to []netip.AddrPort,
) []expr.Any {
	rule := slices.Concat(familyIs(f.proto), f.matchListenAddr(p), protocolIs(protoNumber(p.Proto)),
		[]expr.Any{loadDestPort(1), portInRange(p.Port, p.Count)})

	if len(to) == 1 {
		rule = append(rule, &expr.Immediate{Register: 1, Data: to[0].Addr().AsSlice()})
	} else {
		elements := make([]setElement, len(to))
		for i, b := range to {
			elements[i] = setElement{key: nativeEndian(uint32(i)), data: b.Addr().AsSlice()}
		}
		rule = append(rule, f.pickBackend(picker{byClient: p.ByClient, backends: len(to)}, 1)...)
		rule = append(rule, w.t.addAnonymous(namedSet{key: nftables.TypeInteger, data: f.addrType()}, elements))
	}

	nat := &expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(f.proto), RegAddrMin: 1}
	if to[0].Port() != p.Port {
		elements := make([]setElement, max(1, p.Count))
		for i := range elements {
			elements[i] = setElement{
				key: bigEndian(p.Port + uint16(i)), data: bigEndian(to[0].Port() + uint16(i)),
			}
		}
		ports := w.t.addAnonymous(namedSet{key: nftables.TypeInetService, data: nftables.TypeInetService}, elements)
		ports.SourceRegister, ports.DestRegister = f.nextReg, f.nextReg
		rule = append(rule, loadDestPort(f.nextReg), ports)
		nat.RegProtoMin, nat.Specified = f.nextReg, true
	}
	return append(rule, nat)
}
