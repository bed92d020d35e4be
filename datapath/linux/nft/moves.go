package nft

import (
	"errors"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
)

var movesTable = inet(tableName + "-moves")

// movedMark tells the conntrack entries of moved connections from those of a workload's own NAT rules.
const movedMark = 0x68646d76

// moveRules returns the table that sends the next SYN of each socket to another backend. As nft would
// print it, for IPv4 and without the chain of timeoutRules:
//
//	table inet heddle-moves {
//		set waiting4 { elements = { CLIENT . 40000 . SILENT . 8080 } }
//		map moves4 { elements = { CLIENT . 40000 . SILENT . 8080 : BACKEND . 8080 } }
//		chain output { type nat hook output priority dstnat + 10
//			tcp flags syn / syn ip saddr . tcp sport . ip daddr . tcp dport @waiting4
//				ct mark set 0x68646d76 dnat ip to ip saddr . tcp sport . ip daddr . tcp dport map @moves4
//		}
//		chain prerouting { type filter hook prerouting priority mangle
//			ct state invalid tcp flags syn / syn ip daddr . tcp dport . ip saddr . tcp sport @waiting4 drop
//		}
//	}
//
// Only a SYN is translated, so a socket that has connected since it was listed keeps its peer. A later answer
// of the silent backend is dropped, because the socket would accept it although its packets go elsewhere.
// The set repeats the map's keys, because older kernels cannot match against a map.
//
// Without moves, the rules keep conntrack and NAT working for the connections that have moved.
func moveRules(moves datapath.Moves, mayRewrite bool) *table {
	mark := nativeEndian(uint32(movedMark))
	isMoved := []expr.Any{&expr.Ct{Key: expr.CtKeyMARK, Register: 1}, &expr.Cmp{Register: 1, Data: mark}}
	t := newTable(movesTable)
	if HasTimeoutPolicies() {
		t = timeoutRules(movesTable, isMoved)
	}

	output := natChain("output", nftables.ChainHookOutput, balancerPriority)
	prerouting := filterChain("prerouting", nftables.ChainHookPrerouting, *nftables.ChainPriorityMangle)
	for _, f := range families {
		waiting, backends := "waiting"+f.suffix, "moves"+f.suffix
		key := nftables.MustConcatSetType(f.addrType(), nftables.TypeInetService, f.addrType(), nftables.TypeInetService)
		t.named[waiting] = namedSet{key: key}
		t.named[backends] = namedSet{key: key, data: nftables.MustConcatSetType(f.addrType(), nftables.TypeInetService)}
		for ends, backend := range moves {
			if backend.Addr().Is4() == f.is4() {
				key := slices.Concat(encodeBackend(ends.From), encodeBackend(ends.To))
				t.put(waiting, t.named[waiting], key, nil)
				t.put(backends, t.named[backends], key, encodeBackend(backend))
			}
		}

		isSYN := slices.Concat(familyIs(f.proto), hasTCPFlags(flagSYN))
		output.rules = append(output.rules, slices.Concat(isSYN, f.loadSocketEnds(sender, receiver), []expr.Any{
			inSet(waiting),
			&expr.Immediate{Register: 1, Data: mark},
			&expr.Ct{Key: expr.CtKeyMARK, SourceRegister: true, Register: 1},
		}, f.loadSocketEnds(sender, receiver), []expr.Any{
			fromMap(backends),
			&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(f.proto), RegAddrMin: 1, RegProtoMin: f.nextReg, Specified: true},
		}))
		prerouting.rules = append(prerouting.rules, slices.Concat(
			ctBits(expr.CtKeySTATE, expr.CtStateBitINVALID, expr.CmpOpNeq), isSYN,
			f.loadSocketEnds(receiver, sender), []expr.Any{inSet(waiting)}, verdict(expr.VerdictDrop)))
	}
	if mayRewrite {
		prerouting.rules = append(prerouting.rules, slices.Concat(isMoved, restoreIPv6Peer()))
	}
	t.chains = append(t.chains, output, prerouting)
	return t
}

// restoreIPv6Peer gives a reply the source that its socket expects, ahead of NAT:
//
//	ct direction reply meta l4proto tcp ip6 saddr set ct original ip6 daddr
//
// The kernel picks a segment's socket (early demux) before NAT restores the source. Linux before 6.7 keeps that
// choice for IPv6, so a later connection from the same port to the new backend would receive the replies.
func restoreIPv6Peer() []expr.Any {
	return slices.Concat(familyIs(unix.NFPROTO_IPV6), directionIs(expr.CtDirReply), protocolIs(unix.IPPROTO_TCP),
		[]expr.Any{&expr.Ct{Key: expr.CtKeyDSTIP6, Register: 1, Direction: expr.CtDirOriginal}, setSourceIPv6{}})
}

// loadSocketEnds loads the address and port of a socket, and then those of its peer, from register 1 on.
func (f inetFamily) loadSocketEnds(socket, peer end) []expr.Any {
	return []expr.Any{
		f.loadAddr(socket, 1), loadPort(socket, f.nextReg),
		f.loadAddr(peer, f.nextReg+1), loadPort(peer, f.nextReg+1+f.addrLen/4),
	}
}

// HasMoves reports whether a namespace has the rules of SetMoves.
func (t *Tables) HasMoves(ns datapath.NS) bool {
	c, err := t.openAt(ns)
	if err != nil {
		return false
	}
	defer c.Close()
	attrs, _ := c.lookUp(movesTable.message(unix.NFT_MSG_GETTABLE, 0)) // fails if the kernel lacks nftables
	return attrs != nil
}

// Moved returns the connections in a namespace that have been sent to another backend.
func (t *Tables) Moved(ns datapath.NS) (datapath.Moves, error) {
	c, err := t.openAt(ns)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	flows, err := conntrack.ListMarked(c.Conn, ns, movedMark)
	moved := datapath.Moves{}
	for _, f := range flows {
		moved[datapath.Ends{From: f.Source, To: f.Dest()}] = f.Backend
	}
	return moved, err
}

// SetMoves sends the next SYNs of the waiting sockets to their backends. moved is the result of Moved. It
// removes the rules once no connection depends on them, and reports whether they remain.
func (t *Tables) SetMoves(ns datapath.NS, waiting, moved datapath.Moves) (remain bool, err error) {
	c, err := t.openAt(ns)
	if err != nil {
		return true, err
	}
	defer c.Close()

	if len(waiting) == 0 && len(moved) == 0 {
		// A connection that had the same ends as a moved one after its DNAT was given another source port.
		displaced, err := conntrack.List(c.Conn, ns, func(f conntrack.Flow) bool {
			return f.Frontend.Proto == "tcp" && f.Source != f.ReplyDest && f.Source.Addr() == f.ReplyDest.Addr()
		}, conntrack.WithSNAT())
		if err != nil {
			return true, err
		}
		if len(displaced) == 0 {
			return false, c.remove(movesTable)
		}
	}

	_, err = c.install(moveRules(waiting, true))
	if errors.Is(err, unix.EPERM) { // HasPayloadWrites does not cover a workload's own user namespace
		_, err = c.install(moveRules(waiting, false))
	}
	if err != nil {
		return true, fmt.Errorf("failed to move connection attempts in %s: %w", ns, err)
	}
	if len(waiting) == 0 {
		return true, nil
	}

	// A SYN that has a conntrack entry skips the rules. The workload's own translations stay.
	outdated, err := conntrack.List(c.Conn, ns, func(f conntrack.Flow) bool {
		ends := datapath.Ends{From: f.Source, To: f.Dest()}
		backend, isWaiting := waiting[ends]
		return isWaiting && f.Phase == conntrack.Unconnected && f.Backend != backend && (!f.IsDNAT() || f.Backend == moved[ends])
	}, conntrack.WithoutReply())
	if err != nil {
		return true, err
	}
	return true, conntrack.DeleteListed(c.Conn, ns, outdated)
}

// RemoveMoves removes the rules of SetMoves, whatever depends on them.
func (t *Tables) RemoveMoves(ns datapath.NS) error {
	c, err := t.openAt(ns)
	if err != nil {
		return err
	}
	defer c.Close()
	return c.remove(movesTable)
}
