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

// callersTable makes a network's namespace send replies back through the ingress node that the
// client connected to (docs/decisions/0033). As nft would print it, for one family:
//
//	table inet heddle-callers {
//		set transit4 { type ipv4_addr }
//		map zones { elements = { MAC : 2, … } }
//		chain zone { type filter hook prerouting priority raw
//			iifname != "br0" accept
//			ip saddr @transit4 accept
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
//			oifname "uplink" drop  # the ingress node is gone
//			meta mark set 0        # or the host's own rules would route the VXLAN packet by it
//		}
//	}
const callersTable = tableName + "-callers"

func callersRules(e datapath.PublishedPorts, digest string) *elementTable {
	w := portForwardWriter{t: newElementTable(callersTable, digest)}
	if digest == "" {
		return w.t
	}
	zone := &expr.Ct{Key: expr.CtKeyZONE, Register: 1}
	zoned := func(op expr.CmpOp) []expr.Any {
		return []expr.Any{zone, &expr.Cmp{Op: op, Register: 1, Data: make([]byte, 2)}}
	}
	mark := &expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: 1}
	answer := slices.Concat(zoned(expr.CmpOpNeq), direction(expr.CtDirReply),
		[]expr.Any{zone, mark})
	mangle := *nftables.ChainPriorityMangle
	own := chain{"errors", nftables.ChainTypeRoute, nftables.ChainHookOutput, mangle, nil}
	for _, a := range e.Callers.Self {
		own.rules = append(own.rules, slices.Concat(proto(familyOf(a).proto), answer, rewriteSource(a)))
	}
	zones := w.zones(e)
	w.t.chains = []chain{
		filterChain("zone", nftables.ChainHookPrerouting, *nftables.ChainPriorityRaw, zones...),
		filterChain("answers", nftables.ChainHookPrerouting, mangle, answer),
		own,
		filterChain("routed", nftables.ChainHookPostrouting, mangle,
			append(zoned(expr.CmpOpEq), verdict(expr.VerdictAccept)...),
			append(linkIs(expr.MetaKeyOIFNAME, WholeName(e.From)), verdict(expr.VerdictDrop)...),
			[]expr.Any{&expr.Immediate{Register: 1, Data: make([]byte, 4)}, mark}),
	}
	return w.t.finish()
}

// zones returns the rules that put the connections from each ingress node in their own conntrack
// zone.
func (w *portForwardWriter) zones(e datapath.PublishedPorts) (rules [][]expr.Any) {
	accept := verdict(expr.VerdictAccept)
	rules = append(rules,
		append(linkBegins(expr.MetaKeyIIFNAME, WholeName(e.Bridge), expr.CmpOpNeq), accept...))
	const zones, transit = "zones", "transit"
	short := nftables.TypeInteger
	short.Bytes = 2
	for _, n := range e.Callers.Nodes {
		w.t.put(zones, namedSet{nftables.TypeEtherAddr, short}, n.MAC[:],
			binary.NativeEndian.AppendUint16(nil, n.Mark))
		for _, a := range n.Transit {
			f := familyOf(a)
			w.t.put(transit+f.number, namedSet{key: f.address()}, a.AsSlice(), nil)
		}
	}
	for _, f := range families {
		if set := transit + f.number; w.t.hasSet(set) {
			rules = append(rules, slices.Concat(proto(f.proto),
				[]expr.Any{f.source(), inSet(set)}, accept))
		}
	}
	return append(rules, []expr.Any{
		&expr.Payload{DestRegister: 1, Base: atLink, Offset: 6, Len: 6}, fromMap(zones),
		setOriginalZone{},
	})
}

// source loads a packet's source address into register 1.
func (f inetFamily) source() expr.Any {
	return &expr.Payload{DestRegister: 1, Base: atNetwork, Offset: f.at - f.bytes, Len: f.bytes}
}

// rewriteSource sets a packet's source address.
func rewriteSource(a netip.Addr) []expr.Any {
	write := familyOf(a).setSource()
	write.CsumFlags = unix.NFT_PAYLOAD_L4CSUM_PSEUDOHDR
	return []expr.Any{&expr.Immediate{Register: 1, Data: a.AsSlice()}, write}
}

// direction matches packets of one direction of their connection.
func direction(d byte) []expr.Any {
	return []expr.Any{
		&expr.Ct{Key: expr.CtKeyDIRECTION, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{d}},
	}
}
