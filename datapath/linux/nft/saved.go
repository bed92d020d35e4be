package nft

import (
	"encoding/binary"
	"slices"

	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// People save their firewall with `nft list ruleset`, which includes heddle's tables. This file has
// what lets nft load such a copy, and what tells it from the original (docs/dev/decisions/0120).

// originalMark is a type of user data in each of heddle's rules. nft does not know it, so a copy has the
// rule's comment but not this mark.
const originalMark userdata.Type = 'h'

// isOriginal reports whether a rule's attributes have originalMark. Those of earlier releases do not.
func isOriginal(rule []byte) bool {
	return userdata.Get(netlink.Attribute(rule, unix.NFTA_RULE_USERDATA), originalMark) != nil
}

// removeIdleCopies deletes the restored copies of those host tables that nothing watches while their feature
// is unused. The egress table shows that they are copies, and not the tables of an earlier release.
func (c *Conn) removeIdleCopies() error {
	egress, err := c.readTable(egressTable)
	if err != nil || !egress.copied || !hasBootSet(egress) {
		return err
	}

	for _, id := range []tableID{
		balancerTable, balancerTimeoutsTable, movesTable,
		{unix.NFPROTO_ARP, floatingTable},
		{unix.NFPROTO_IPV4, floatingTable},
		{unix.NFPROTO_IPV6, floatingTable},
	} {
		t, err := c.readOwnTable(id, datapath.NS{})
		if err == nil && t.copied && !t.hasOriginal {
			err = c.write(newTable(id), t)
		}
		if ignoreNotFound(err) != nil {
			return err
		}
	}
	return nil
}

// unlistedZero clears a 4-byte register and the one before it. nft notices only the latter, and goes on
// listing what the former held.
func unlistedZero(register uint32) expr.Any {
	return &expr.Immediate{Register: register - 1, Data: make([]byte, 8)}
}

// unlessCopied matches every packet, but is listed as `meta length 0`, which matches none. It is for
// the rules whose stale copy would take traffic from the host.
func unlessCopied() []expr.Any {
	const register = firstRegister + 1
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyLEN, Register: register},
		unlistedZero(register),
		&expr.Cmp{Register: register, Data: make([]byte, 4)},
	}
}

// fromEthernet must precede the use of a MAC in the inet family, or nft lists it as a plain number.
func fromEthernet() []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyIIFTYPE, Register: 1},
		&expr.Cmp{Register: 1, Data: binary.NativeEndian.AppendUint16(nil, unix.ARPHRD_ETHER)},
	}
}

// protocolNumberIs is like protocolIs, but nft lists it as a range of numbers. If nft knows the protocol, it
// gives ICMP's fields types that fit no set, and after "igmp" it takes the name "group" for a keyword.
func protocolNumberIs(proto byte) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Range{Op: expr.CmpOpEq, Register: 1, FromData: []byte{proto}, ToData: []byte{proto}},
	}
}

// typeofExpr is an expression in a set's `typeof` declaration, as nft stores it in the user data. A
// set needs one if it holds plain numbers. The constants are from nft's expression.h and proto.h.
type typeofExpr []byte

const (
	exprPayload, exprCt, exprConcat = 7, 12, 13

	headerRaw, headerIP, headerIP6, headerEther = 0, 12, 13, 17
	ipSaddr, ip6Saddr, etherSaddr               = 11, 8, 2
	baseTransport                               = 3
	noDirection                                 = 1<<32 - 1
)

var (
	typeofSourceMAC = typeofFields(exprPayload, headerEther, etherSaddr)
	typeofZone      = typeofFields(exprCt, unix.NFT_CT_ZONE, noDirection)
	typeofVNI       = typeofFields(exprPayload, headerRaw, 0, baseTransport, 8*vniOffset, 8*vniBytes)
)

func (f inetFamily) typeofSource() typeofExpr {
	if f.is4() {
		return typeofFields(exprPayload, headerIP, ipSaddr)
	}
	return typeofFields(exprPayload, headerIP6, ip6Saddr)
}

func typeofFields(kind uint32, fields ...uint32) typeofExpr {
	var data []byte
	for i, field := range fields {
		data = userdata.Append(data, userdata.Type(i), nativeEndian(field))
	}
	return newTypeof(kind, data)
}

func typeofConcat(parts ...typeofExpr) typeofExpr {
	var data []byte
	for i, part := range parts {
		data = userdata.Append(data, userdata.Type(i), part)
	}
	return newTypeof(exprConcat, data)
}

func newTypeof(kind uint32, data []byte) typeofExpr {
	return slices.Concat(userdata.Append(nil, 0, nativeEndian(kind)), userdata.Append(nil, 1, data))
}
