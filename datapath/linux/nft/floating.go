package nft

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// The host's tables for a floating IP ADDR:
//
//	table arp heddle-floating {
//		chain rules { type filter hook output priority filter
//			arp saddr ip ADDR arp operation reply drop
//			arp saddr ip ADDR arp saddr ip set OWN
//		}
//	}
//	table ip heddle-floating { # and ip6: the family inet has no dup
//		chain rules { type filter hook prerouting priority mangle
//			ip daddr ADDR iif LINK ip ttl > 1 tcp flags ! syn ct state new,invalid
//				dup to PREVIOUS device LINK drop
//		}
//	}
const floatingTable = tableName + "-floating"

// SuppressARP stops the kernel from claiming floating IPs in ARP, which it does for all of the
// host's addresses on every link. IPv6 needs no rules, because the kernel answers only for the
// addresses of the receiving link.
func (t *Tables) SuppressARP(all []datapath.Floating) error {
	const operation, sender, reply, output = 6, 14, uint16(2), 1 // RFC 826; NF_ARP_OUT
	var rules [][]expr.Any
	for _, f := range all {
		if !f.Address.Is4() {
			continue
		}
		fromFloatingIP := payloadIs(atNetwork, sender, f.Address.AsSlice())
		rules = append(rules,
			slices.Concat(fromFloatingIP, payloadIs(atNetwork, operation, bigEndian(reply)), verdict(expr.VerdictDrop)),
			append(fromFloatingIP, &expr.Immediate{Register: 1, Data: f.LinkAddr.AsSlice()}, &expr.Payload{
				OperationType: expr.PayloadWrite, SourceRegister: 1, Base: atNetwork,
				Offset: sender, Len: 4,
			}))
	}
	return t.setFloating(unix.NFPROTO_ARP,
		filterChain("rules", nftables.ChainHookRef(output), 0, rules...))
}

// ForwardToPrevious forwards the packets of TCP connections that began on a floating IP's previous active node
// to that node, which replies to the client directly.
func (t *Tables) ForwardToPrevious(all []datapath.Floating) (err error) {
	for _, family := range families {
		var rules [][]expr.Any
		for _, f := range all {
			if f.Address.Is4() == family.is4() && f.Previous.BitLen() == f.Address.BitLen() {
				rules = append(rules, forwardToPreviousRule(f.Address, f.Previous, f.Index))
			}
		}
		err = errors.Join(err, t.setFloating(family.proto, filterChain(
			"rules", nftables.ChainHookPrerouting, *nftables.ChainPriorityMangle, rules...)))
	}
	return err
}

func forwardToPreviousRule(a, previous netip.Addr, index int32) []expr.Any {
	const flags, syn = 13, 2
	hops := uint32(7) // offset of the hop limit; dup decrements it but does not stop at zero
	if a.Is4() {
		hops = 8
	}
	link := binary.NativeEndian.AppendUint32(nil, uint32(index))
	return slices.Concat(payloadIs(atNetwork, familyOf(a).dstOffset, a.AsSlice()), protocolIs(unix.IPPROTO_TCP),
		ctBits(expr.CtKeySTATE, expr.CtStateBitNEW|expr.CtStateBitINVALID, expr.CmpOpNeq),
		[]expr.Any{
			&expr.Payload{DestRegister: 1, Base: atTransport, Offset: flags, Len: 1},
			&expr.Bitwise{
				SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{syn}, Xor: []byte{0},
			},
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{0}},
			&expr.Payload{DestRegister: 1, Base: atNetwork, Offset: hops, Len: 1},
			&expr.Cmp{Op: expr.CmpOpGt, Register: 1, Data: []byte{1}},
			&expr.Meta{Key: expr.MetaKeyIIF, Register: 1},
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: link},
			&expr.Immediate{Register: 1, Data: previous.AsSlice()},
			&expr.Immediate{Register: 2, Data: link},
			&expr.Dup{RegAddr: 1, RegDev: 2, IsRegDevSet: true},
		}, verdict(expr.VerdictDrop))
}

// setFloating makes ch the only chain of a family's table, unless it already is. If ch has no
// rules, the table is deleted.
func (t *Tables) setFloating(family byte, ch chain) error {
	floating := newTable(tableID{family, floatingTable})
	if len(ch.rules) > 0 {
		floating.chains = []chain{ch}
	}

	return t.onHost(func(c *Conn) error {
		_, err := c.install(floating)
		if len(ch.rules) == 0 && isUnsupported(err) {
			return nil
		}
		return err
	})
}
