package nft

import (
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
//			ip daddr ADDR iifname LINK ip ttl > 1 tcp flags ! syn ct state new,invalid
//				dup to PREVIOUS device iif drop
//		}
//	}
const floatingTable = tableName + "-floating"

// SuppressARP stops the kernel from claiming floating IPs in ARP, which it does for all of the
// host's addresses on every link. IPv6 needs no rules, because the kernel answers only for the
// addresses of the receiving link.
func (t *Tables) SuppressARP(all []datapath.Floating) error {
	const (
		operationOffset = 6 // in an ARP packet (RFC 826)
		senderOffset    = 14
		opReply         = uint16(2)
		outputHook      = 1 // NF_ARP_OUT
	)

	var rules [][]expr.Any
	for _, f := range all {
		if !f.Address.Is4() {
			continue
		}

		fromFloatingIP := append(payloadIs(atNetwork, senderOffset, f.Address.AsSlice()), unlessCopied()...)
		isReply := payloadIs(atNetwork, operationOffset, bigEndian(opReply))
		setSender := []expr.Any{
			&expr.Immediate{Register: 1, Data: f.LinkAddr.AsSlice()},
			&expr.Payload{
				OperationType: expr.PayloadWrite, SourceRegister: 1, Base: atNetwork, Offset: senderOffset, Len: 4,
			},
		}
		rules = append(rules, dropIf(fromFloatingIP, isReply), slices.Concat(fromFloatingIP, setSender))
	}
	return t.setFloating(unix.NFPROTO_ARP, filterChain("rules", nftables.ChainHookRef(outputHook), 0, rules...))
}

// ForwardToPrevious forwards the packets of TCP connections that began on a floating IP's previous active node
// to that node, which replies to the client directly.
func (t *Tables) ForwardToPrevious(all []datapath.Floating) (err error) {
	for _, family := range families {
		var rules [][]expr.Any
		for _, f := range all {
			if f.Address.Is4() == family.is4() && f.Previous.BitLen() == f.Address.BitLen() {
				rules = append(rules, forwardToPreviousRule(f.Address, f.Previous, f.Link))
			}
		}

		ch := filterChain("rules", nftables.ChainHookPrerouting, *nftables.ChainPriorityMangle, rules...)
		err = errors.Join(err, t.setFloating(family.proto, ch))
	}
	return err
}

// forwardToPreviousRule avoids the link's index, which nft cannot load before the link exists.
func forwardToPreviousRule(a, previous netip.Addr, link string) []expr.Any {
	hopsOffset := uint32(7) // of the hop limit; dup decrements it but does not stop at zero
	if a.Is4() {
		hopsOffset = 8
	}

	return dropIf(
		payloadIs(atNetwork, familyOf(a).dstOffset, a.AsSlice()),
		protocolIs(unix.IPPROTO_TCP),
		ctBits(expr.CtKeySTATE, expr.CtStateBitNEW|expr.CtStateBitINVALID, expr.CmpOpNeq),
		compareBits(atTransport, tcpFlagsOffset, flagSYN, expr.CmpOpEq, 0),
		comparePayload(atNetwork, hopsOffset, expr.CmpOpGt, []byte{1}),
		linkIs(expr.MetaKeyIIFNAME, ExactName(link)),
		unlessCopied(),
		[]expr.Any{
			&expr.Immediate{Register: 1, Data: previous.AsSlice()},
			&expr.Meta{Key: expr.MetaKeyIIF, Register: 2},
			&expr.Dup{RegAddr: 1, RegDev: 2, IsRegDevSet: true},
		})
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
