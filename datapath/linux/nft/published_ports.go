package nft

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
)

// Published ports use two tables, one for the ports of workloads and one for those of services. As
// nft would print one on the host:
//
//	table inet heddle-publish {
//		map addressed4 { elements = { ADDR . tcp . 8080 : 169.254.128.1 . 8080 } }
//		map wildcard4 { elements = { tcp . 8081 : 169.254.128.1 . 8081 } }
//		chain ports {
//			dnat ip to ip daddr . meta l4proto . th dport map @addressed4
//			fib daddr type local meta l4proto udp th dport 30000-39999 dnat ip to 169.254.128.1
//			fib daddr type local dnat ip to meta l4proto . th dport map @wildcard4
//			# … and the same for ip6
//		}
//		chain prerouting { type nat hook prerouting priority dstnat - 1;  jump ports }
//		chain output { type nat hook output priority dstnat - 1;  jump ports }
//	}
//
// and in an overlay's namespace:
//
//	table inet heddle-publish {
//		map addressed4 { elements = { 169.254.128.1 . tcp . 8080 : 10.20.0.7 . 80 } }
//		map ports4 { elements = { 169.254.128.1 . tcp . 8081 : goto random4-2 } }
//		map backends4 { elements = { 169.254.128.1 . tcp . 8081 . 0 : 10.20.0.7 . 80, … } }
//		map sources4 { elements = { 10.20.0.7 : 10.20.0.1 } }
//		set masqueraded4-tcp { elements = { 8081 } }
//		chain ports {
//			dnat ip to ip daddr . meta l4proto . th dport map @addressed4
//			ip daddr . meta l4proto . th dport vmap @ports4
//			…
//		}
//		chain random4-2 {
//			dnat ip to ip daddr . meta l4proto . th dport . numgen random mod 2 map @backends4
//		}
//		chain prerouting { type nat hook prerouting priority dstnat - 1
//			iifname "uplink" jump ports
//		}
//		chain sources { oifname != "uplink" snat ip to ip daddr map @sources4 }
//		chain postrouting { type nat hook postrouting priority srcnat - 1
//			iifname "br0" oifname "vxlan0" accept  # between subnets
//			ip saddr LOCAL goto sources
//			meta l4proto tcp ct original proto-dst @masqueraded4-tcp goto sources
//			oifname "vxlan0" ct status dnat accept  # source IP preserved
//			goto sources
//		}
//	}
//
// Service ports on which a host process listens return from the chain before these rules. Only the
// first packet of a flow traverses the rules.
var (
	workloadsTable = inet(tableName + "-publish")
	servicesTable  = inet(tableName + "-ingress")
)

const (
	portsChain   = "ports"
	sourcesChain = "sources"
	localAddress = unix.RTN_LOCAL
)

func renderPublishedPorts(e datapath.PublishedPorts, tables []*table, previous map[tableID]*table) error {
	ingressNodes, workloads, services := tables[0], tables[1], tables[2]
	for _, t := range tables {
		t.commentText = countedComment
	}
	services.partial.keepsTable = e.Partial

	if len(e.Ingress.Nodes) > 0 {
		ingressNodeRules(ingressNodes, e)
	}
	portForwardRules(workloads, e, e.Workloads, -1, previous[workloadsTable])
	portForwardRules(services, e, e.Services, 0, previous[servicesTable])
	return nil
}

// portForwardRules fills in one table. order is added to its chain priorities, so the table with the
// lower order takes precedence. prev is the previous version of the table, or nil.
func portForwardRules(
	t *table, e datapath.PublishedPorts, p datapath.PortForwards, order nftables.ChainPriority, prev *table,
) {
	if p.IsEmpty() {
		return
	}

	w := portForwardWriter{t: t}
	if prev != nil {
		w.reusable = prev.groups
	}
	addNATChain := func(name string, at *nftables.ChainHook, priority *nftables.ChainPriority, rules ...[]expr.Any) {
		t.chains = append(t.chains, natChain(name, at, *priority+order, rules...))
	}

	rules := append(w.reservedPortRules(p.Reserved), w.dnatRules(p.Ports)...)
	w.t.chains = append(w.t.chains, chain{name: portsChain, rules: rules})
	jump := []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: portsChain}}
	if e.From == "" {
		addNATChain("prerouting", nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest, jump)
		addNATChain("output", nftables.ChainHookOutput, nftables.ChainPriorityNATDest, jump)
	} else {
		addNATChain("prerouting", nftables.ChainHookPrerouting, nftables.ChainPriorityNATDest,
			append(linkIs(expr.MetaKeyIIFNAME, ExactName(e.From)), jump...))
	}
	if len(p.Sources) > 0 {
		w.t.chains = append(w.t.chains,
			chain{name: sourcesChain, rules: w.snatRules(e.From, p.Sources)})
		addNATChain("postrouting", nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource,
			w.snatSelectors(e.Ingress, e.Bridge, p.Ports)...)
	}
	w.addAllowlists(p.Ports)
}

// portForwardWriter builds a table and its sets.
type portForwardWriter struct {
	t        *table
	reusable map[string]*elementGroup // the groups of the table's previous version
}

func (f inetFamily) is4() bool { return f.proto == unix.NFPROTO_IPV4 }

// addrType returns the data type of the family's addresses.
func (f inetFamily) addrType() nftables.SetDatatype {
	if f.is4() {
		return nftables.TypeIPAddr
	}
	return nftables.TypeIP6Addr
}

// dnatRules returns the DNAT rules. Single ports on a specific address come first.
func (w *portForwardWriter) dnatRules(ports []datapath.PortForward) (rules [][]expr.Any) {
	for _, f := range families {
		addressed, wildcard := "addressed"+f.suffix, "wildcard"+f.suffix
		keyType := f.addrPortKey()
		backend := nftables.MustConcatSetType(f.addrType(), nftables.TypeInetService)
		var ranges [][]expr.Any
		pickers := map[picker]bool{}
		for _, p := range ports {
			if p.At.IsValid() && p.At.Is4() != f.is4() {
				continue
			}
			specific := p.At.IsValid() && !p.At.IsUnspecified()
			only, active := countActive(p, f.is4())
			switch {
			case active == 0:
			case p.Count > 1 || active > 1 && !specific:
				ranges = append(ranges, w.rangeRule(f, p, activeBackends(p, f.is4())))
			case active > 1:
				pickers[w.balance(f, p)] = true
			case specific:
				w.t.put(addressed, namedSet{key: keyType, data: backend}, portKey(p.At, p), encodeBackend(only))
			default:
				w.t.put(wildcard, namedSet{key: protoPortKey, data: backend}, portKey(netip.Addr{}, p),
					encodeBackend(only))
			}
		}
		if w.t.hasSet(addressed) {
			rules = append(rules, slices.Concat(familyIs(f.proto), f.loadAddrPort(), f.dnat(addressed)))
		}
		if len(pickers) > 0 {
			w.t.named[f.ports] = namedSet{key: keyType, data: nftables.TypeVerdict}
			w.t.named[f.backends] = namedSet{key: nftables.MustConcatSetType(f.addrType(),
				nftables.TypeInetProto, nftables.TypeInetService, nftables.TypeMark), data: backend}
			w.addPickers(f, pickers)
			rules = append(rules, slices.Concat(familyIs(f.proto), f.loadAddrPort(),
				[]expr.Any{&expr.Lookup{SourceRegister: 1, IsDestRegSet: true, SetName: f.ports}}))
		}
		rules = append(rules, ranges...)
		if w.t.hasSet(wildcard) {
			rules = append(rules, slices.Concat(familyIs(f.proto), toLocalAddress(),
				loadProtoPort(firstRegister), f.dnat(wildcard)))
		}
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

// inSet matches if register 1 is in a named set.
func inSet(name string) expr.Any { return &expr.Lookup{SourceRegister: 1, SetName: name} }

// fromMap replaces the key in register 1 with its value in a named map.
func fromMap(name string) expr.Any {
	return &expr.Lookup{SourceRegister: 1, DestRegister: 1, IsDestRegSet: true, SetName: name}
}

const firstRegister = 8 // the first 4-byte register; register 1 overlaps it and the next three

var protoPortKey = nftables.MustConcatSetType(nftables.TypeInetProto, nftables.TypeInetService)

// loadProtoPort loads a packet's protocol and destination port in the layout of protoPortKey.
func loadProtoPort(register uint32) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: register}, loadDestPort(register + 1),
	}
}

func loadDestPort(register uint32) expr.Any {
	return &expr.Payload{
		DestRegister: register, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2,
	}
}

// loadAddrPort loads the destination address into register 1, followed by loadProtoPort.
func (f inetFamily) loadAddrPort() []expr.Any {
	address := &expr.Payload{
		DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: f.dstOffset, Len: f.addrLen,
	}
	return append([]expr.Any{address}, loadProtoPort(f.nextReg)...)
}

func (f inetFamily) addrPortKey() nftables.SetDatatype {
	return nftables.MustConcatSetType(f.addrType(), nftables.TypeInetProto, nftables.TypeInetService)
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
		rules = append(rules, append(loadProtoPort(firstRegister), w.t.addAnonymous(namedSet{key: protoPortKey}, wildcard),
			skip))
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
			elements[i] = setElement{
				key: binary.NativeEndian.AppendUint32(nil, uint32(i)), data: b.Addr().AsSlice(),
			}
		}
		rule = append(rule, f.pickBackend(picker{p.ByClient, len(to)}, 1)...)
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

// picker describes a chain that picks a backend. Ports with as many backends share it.
type picker struct {
	byClient bool
	backends int
}

func (p picker) chain(f inetFamily) string {
	if p.byClient {
		return fmt.Sprintf("hash%s-%d", f.suffix, p.backends)
	}
	return fmt.Sprintf("random%s-%d", f.suffix, p.backends)
}

// balance adds the elements of a port with several backends, and returns the chain that they need.
func (w *portForwardWriter) balance(f inetFamily, p datapath.PortForward) picker {
	key := string(portKey(p.At, p))
	id := f.ports + key
	g := w.t.groups[id] // the first of two equal ports takes precedence
	if prev := w.reusable[id]; g == nil && prev != nil && prev.port.Equal(p) {
		g = prev
	}
	if g == nil {
		to := activeBackends(p, f.is4())
		all := []namedElement{{set: f.ports, key: key, chain: picker{p.ByClient, len(to)}.chain(f)}}
		for i, b := range to {
			all = append(all, namedElement{
				set: f.backends, key: string(binary.NativeEndian.AppendUint32([]byte(key), uint32(i))),
				data: string(encodeBackend(b)),
			})
		}
		g = newGroup(all...)
		g.port, g.port.To = p, slices.Clone(p.To)
	}
	w.t.groups[id] = g
	return picker{g.port.ByClient, len(g.elements) - 1}
}

// addPickers adds the chains that pick a backend.
func (w *portForwardWriter) addPickers(f inetFamily, pickers map[picker]bool) {
	for _, p := range slices.SortedFunc(maps.Keys(pickers), func(a, b picker) int {
		return strings.Compare(a.chain(f), b.chain(f))
	}) {
		w.t.chains = append(w.t.chains, chain{name: p.chain(f), rules: [][]expr.Any{
			slices.Concat(familyIs(f.proto), f.loadAddrPort(), f.pickBackend(p, f.nextReg+2),
				f.dnat(f.backends)),
		}})
	}
}

// snatSelectors returns the rules that send a flow to the SNAT chain unless its source IP is
// preserved.
func (w *portForwardWriter) snatSelectors(
	c datapath.IngressNodes, bridge string, ports []datapath.PortForward,
) (rules [][]expr.Any) {
	toSNAT := &expr.Verdict{Kind: expr.VerdictGoto, Chain: sourcesChain}
	if c.Device == "" {
		return [][]expr.Any{{toSNAT}}
	}

	// A workload in another subnet takes the same route to a backend as an ingress port does. Behind
	// the transit address, the backend's node would take it for a client that is already filtered.
	rules = append(rules, acceptIf(linkIs(expr.MetaKeyIIFNAME, ExactName(bridge)), linkIs(expr.MetaKeyOIFNAME, ExactName(c.Device))))
	for _, p := range c.Local {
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
	return append(rules, slices.Concat(linkIs(expr.MetaKeyOIFNAME, ExactName(c.Device)), isDNAT,
		verdict(expr.VerdictAccept)), []expr.Any{toSNAT})
}

// portInRange matches if the port in register 1 is in a range. A count of 0 means one port.
func portInRange(first, count uint16) expr.Any {
	return &expr.Range{
		Op: expr.CmpOpEq, Register: 1, FromData: bigEndian(first), ToData: bigEndian(first + max(1, count) - 1),
	}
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
				&expr.Payload{
					DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: f.dstOffset,
					Len: f.addrLen,
				},
				fromMap(set),
				&expr.NAT{Type: expr.NATTypeSourceNAT, Family: uint32(f.proto), RegAddrMin: 1},
			}))
		}
	}
	return rules
}

// toLocalAddress matches packets to a local address.
func toLocalAddress() []expr.Any {
	return []expr.Any{
		&expr.Fib{Register: 1, ResultADDRTYPE: true, FlagDADDR: true},
		&expr.Cmp{
			Op: expr.CmpOpEq, Register: 1, Data: binary.NativeEndian.AppendUint32(
				nil, localAddress),
		},
	}
}

// countActive returns the number of backends of one family that get new flows, and one of them.
func countActive(p datapath.PortForward, v4 bool) (one netip.AddrPort, n int) {
	for _, b := range p.To {
		if !b.Draining && b.At.Addr().Is4() == v4 {
			one, n = b.At, n+1
		}
	}
	return one, n
}

// activeBackends returns the backends of one family from which pickBackend chooses for a new flow.
func activeBackends(p datapath.PortForward, v4 bool) []netip.AddrPort {
	to := slices.DeleteFunc(slices.Clone(p.To), func(b datapath.Backend) bool {
		return b.Draining || b.At.Addr().Is4() != v4
	})
	if p.ByClient && len(to) > 1 {
		return datapath.AffinityList(to)
	}
	return datapath.Weighted(to)
}

// pickBackend loads the index of a backend into a register, either at random or by hashing the
// client's address.
func (f inetFamily) pickBackend(p picker, register uint32) []expr.Any {
	n := uint32(p.backends)
	if !p.byClient {
		return []expr.Any{&expr.Numgen{Register: register, Modulus: n, Type: unix.NFT_NG_RANDOM}}
	}
	const seed = 0x68656464      // the same on all nodes
	const spare = unix.NFT_REG_4 // no key reaches it
	return []expr.Any{
		&expr.Payload{DestRegister: spare, Base: atNetwork, Offset: f.dstOffset - f.addrLen, Len: f.addrLen},
		&expr.Hash{
			SourceRegister: spare, DestRegister: register, Length: f.addrLen, Modulus: n, Seed: seed,
			Type: expr.HashTypeJenkins,
		},
	}
}

// SetPublishedPorts is like SetTable, and then deletes the conntrack entries that no longer match the
// published ports. Listing flows takes milliseconds, so that is skipped if ports were only added.
func (c *Conn) SetPublishedPorts(e datapath.PublishedPorts) error {
	prev := c.flowsMatch
	c.flowsMatch = nil
	changed, err := c.SetTable(e)
	if err != nil {
		return err
	}

	needsCheck := changed || prev != nil && prev.Partial && !e.Partial
	if !needsCheck {
		c.flowsMatch = prev
		return nil
	}
	if prev == nil || !e.OnlyAdds(*prev) {
		if err := conntrack.Delete(c.Conn, e.NS, func(f conntrack.Flow) bool { return isStale(f, e) }); err != nil {
			return err
		}
	}
	c.flowsMatch = &e
	return nil
}

// isStale reports whether a flow's conntrack entry must be deleted: either its backend is no longer
// the target of a port forward, or it is a UDP flow from before the port was published. The next
// packet starts a new flow. For TCP, that gets the client a reset instead of a timeout.
func isStale(f conntrack.Flow, e datapath.PublishedPorts) bool {
	isBackendAddr := func(a netip.Addr) bool {
		return slices.ContainsFunc(e.BackendPrefixes, func(p netip.Prefix) bool { return p.Contains(a) })
	}
	to := netip.AddrPortFrom(f.Frontend.Addr, f.Frontend.Port)
	backends := e.BackendsFor(f.Frontend.Proto, to)
	switch {
	case f.HasZone && len(e.Ingress.Nodes) == 0 && !e.Partial:
		// Without ingressNodesTable its requests no longer match it. They would start a second flow,
		// whose source port the kernel would change to tell the two apart.
		return true
	case isBackendAddr(f.Backend.Addr()) && !isBackendAddr(to.Addr()): // translated
		if e.Partial { // a service may have more backends than are known
			backends = datapath.PublishedPorts{Workloads: e.Workloads}.BackendsFor(f.Frontend.Proto, to)
			if len(backends) == 0 {
				return false
			}
		}
		return !slices.ContainsFunc(backends, func(b datapath.Backend) bool {
			return b.At == f.Backend
		})
	case f.Backend == to && f.ReplyDest == f.Source: // not translated
		return f.Frontend.Proto == "udp" && !e.IsReserved(f.Frontend.Proto, to) &&
			slices.ContainsFunc(backends, func(b datapath.Backend) bool {
				return !b.Draining && b.At.Addr().Is4() == to.Addr().Is4()
			})
	}
	return false
}
