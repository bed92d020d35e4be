package nft

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

func verdict(k expr.VerdictKind) []expr.Any { return []expr.Any{&expr.Verdict{Kind: k}} }

func acceptIf(match ...[]expr.Any) []expr.Any {
	return append(slices.Concat(match...), verdict(expr.VerdictAccept)...)
}

func dropIf(match ...[]expr.Any) []expr.Any {
	return append(slices.Concat(match...), verdict(expr.VerdictDrop)...)
}

func goTo(chain string) []expr.Any {
	return []expr.Any{&expr.Verdict{Kind: expr.VerdictGoto, Chain: chain}}
}

func jumpTo(chain string) []expr.Any {
	return []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: chain}}
}

func countAs(counter string) []expr.Any {
	return []expr.Any{&expr.Objref{Type: int(nftables.ObjTypeCounter), Name: counter}}
}

// dropAs counts a packet in a named counter and drops it.
func dropAs(counter string) []expr.Any { return dropIf(countAs(counter)) }

// updateSet adds the key in register 1 to a dynamic set, or renews it. If the set is full, the rest
// of the rule is skipped.
func updateSet(name string) expr.Any {
	return &expr.Dynset{SrcRegKey: 1, SetName: name, Operation: uint32(unix.NFT_DYNSET_OP_UPDATE)}
}

// deleteFromSet removes the key in the first registers from a set that packets fill.
func deleteFromSet(name string) expr.Any {
	const opDelete = 2 // NFT_DYNSET_OP_DELETE
	return &expr.Dynset{SrcRegKey: 1, SetName: name, Operation: opDelete}
}

// snatTo translates a packet's source to an address.
func snatTo(a netip.Addr) []expr.Any {
	return []expr.Any{
		&expr.Immediate{Register: 1, Data: a.AsSlice()},
		&expr.NAT{Type: expr.NATTypeSourceNAT, Family: uint32(familyOf(a).proto), RegAddrMin: 1, RegAddrMax: 1},
	}
}

func setPacketMark(mark uint32) []expr.Any {
	return []expr.Any{
		&expr.Immediate{Register: 1, Data: nativeEndian(mark)},
		&expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: 1},
	}
}
