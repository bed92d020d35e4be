package nft

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// ingressNodesTable makes a network's namespace send replies back through the ingress node that the
// client connected to (docs/dev/decisions/0033). As nft would print it, for one family:
//
//	table inet heddle-callers {
//		set transit4 { type ipv4_addr }
//		map zones { elements = { MAC : 2, … } }
//		chain zone { type filter hook prerouting priority raw
//			ether daddr GATEWAY accept  # from a local workload
//			iifname != "br0" accept
//			ip saddr @transit4 accept
//			ip daddr SUBNET ip saddr { SUBNETS } accept
//			ct original zone set ether saddr map @zones
//		}
//		chain answers { type filter hook prerouting priority mangle
//			ct zone != 0 ct direction reply meta mark set ct zone
//		}
//		chain errors { type route hook output priority mangle
//			# the ingress node shares this namespace's other addresses, and would drop them
//			ct zone != 0 ct direction reply meta mark set ct zone ip saddr set OWN_TRANSIT
//		}
//		chain routed { type filter hook postrouting priority mangle
//			ct zone == 0 accept
//			oifname "uplink" ct direction original accept  # only on the gateway of an egress IP
//			oifname "uplink" drop  # the ingress node is gone
//			meta mark set 0        # or the host's own rules would route the VXLAN packet by it
//		}
//	}
var ingressNodesTable = inet(tableName + "-callers")

func ingressNodeRules(t *table, published datapath.PublishedPorts) {
	w := portForwardWriter{t: t}
	zone := &expr.Ct{Key: expr.CtKeyZONE, Register: 1}
	zoned := func(op expr.CmpOp) []expr.Any {
		return []expr.Any{zone, &expr.Cmp{Op: op, Register: 1, Data: make([]byte, 2)}}
	}
	mark := &expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: 1}
	reply := slices.Concat(zoned(expr.CmpOpNeq), directionIs(expr.CtDirReply),
		[]expr.Any{zone, mark})

	mangle := *nftables.ChainPriorityMangle
	icmpErrors := baseChain(nftables.ChainTypeRoute, "errors", nftables.ChainHookOutput, mangle)
	for _, a := range published.Ingress.Self {
		rule := slices.Concat(familyIs(familyOf(a).proto), reply)
		if HasPayloadWrites() { // otherwise the client gets no ICMP errors from this namespace
			rule = append(rule, rewriteSource(a)...)
		}
		icmpErrors.rules = append(icmpErrors.rules, rule)
	}

	zones := w.zoneRules(published)
	toUplink := linkIs(expr.MetaKeyOIFNAME, ExactName(published.From))
	routed := [][]expr.Any{append(zoned(expr.CmpOpEq), verdict(expr.VerdictAccept)...)}
	if published.Ingress.Gateway {
		routed = append(routed, slices.Concat(toUplink, directionIs(expr.CtDirOriginal), verdict(expr.VerdictAccept)))
	}
	routed = append(routed, slices.Concat(toUplink, verdict(expr.VerdictDrop)),
		[]expr.Any{&expr.Immediate{Register: 1, Data: make([]byte, 4)}, mark})

	w.t.chains = []chain{
		filterChain("zone", nftables.ChainHookPrerouting, *nftables.ChainPriorityRaw, zones...),
		filterChain("answers", nftables.ChainHookPrerouting, mangle, reply),
		icmpErrors,
		filterChain("routed", nftables.ChainHookPostrouting, mangle, routed...),
	}
}

// zoneRules returns the rules that put the connections from each ingress node in their own conntrack
// zone.
func (w *portForwardWriter) zoneRules(published datapath.PublishedPorts) (rules [][]expr.Any) {
	accept := verdict(expr.VerdictAccept)
	rules = append(rules,
		acceptIf(fromEthernet(), payloadIs(atLink, 0, published.Ingress.GatewayMAC[:])),
		append(compareLink(expr.MetaKeyIIFNAME, ExactName(published.Bridge), expr.CmpOpNeq), accept...))

	const zones, transit = "zones", "transit"
	zoneType := nftables.TypeInteger
	zoneType.Bytes = 2
	zonesType := namedSet{key: nftables.TypeEtherAddr, data: zoneType, typeofKey: typeofSourceMAC, typeofData: typeofZone}
	for _, n := range published.Ingress.Nodes {
		w.t.put(zones, zonesType, n.MAC[:], binary.NativeEndian.AppendUint16(nil, n.Mark))
		for _, a := range n.Transit {
			f := familyOf(a)
			w.t.put(transit+f.suffix, namedSet{key: f.addrType()}, a.AsSlice(), nil)
		}
	}

	for _, f := range families {
		if set := transit + f.suffix; w.t.hasSet(set) {
			rules = append(rules, slices.Concat(familyIs(f.proto),
				[]expr.Any{f.loadSourceAddr(), inSet(set)}, accept))
		}
	}

	// Connections between subnets arrive from a router too, and outlive this table. With a zone, they
	// would get a second conntrack entry when it is removed, and the kernel would change their port.
	for _, subnet := range published.BackendPrefixes {
		fromMember := w.t.sourceInSet(familyOf(subnet.Addr()), published.BackendPrefixes)
		rules = append(rules, acceptIf(destinationIn(subnet), fromMember))
	}

	return append(rules, append(fromEthernet(), loadMAC(sender, 1), fromMap(zones), setOriginalZone{}))
}

// rewriteSource sets a packet's source address.
func rewriteSource(a netip.Addr) []expr.Any {
	load := &expr.Immediate{Register: 1, Data: a.AsSlice()}
	if a.Is6() {
		return []expr.Any{load, setSourceIPv6{}}
	}
	write := familyOf(a).setSource()
	write.CsumFlags = unix.NFT_PAYLOAD_L4CSUM_PSEUDOHDR
	return []expr.Any{load, write}
}
