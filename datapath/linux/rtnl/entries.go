package rtnl

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// batchSize is the number of requests per batch. If all of them fail, their errors (about 1 KiB
// each) must fit in the socket's 208 KiB receive buffer.
const batchSize = 128

// ApplyEntries applies operations on FDB and neighbor entries in batches, and returns one error for
// each. No two operations may affect the same entry. An operation that the kernel rejects is
// retried by calling applyOne, which ignores the deletion of a missing entry and explains other
// failures.
func (w *Writer) ApplyEntries(ops []datapath.Op, applyOne func(datapath.Op) error) []error {
	errs := make([]error, len(ops))
	for done := 0; done < len(ops); {
		done += w.applyBatch(ops[done:], errs[done:], applyOne)
	}
	return errs
}

// applyBatch applies as many leading operations as fit in one batch, and returns their number.
func (w *Writer) applyBatch(ops []datapath.Op, errs []error, applyOne func(datapath.Op) error) int {
	var batchConn *Conn
	var batch []*rawnl.Message
	for _, op := range ops[:min(batchSize, len(ops))] {
		h, typ, e, err := w.entry(op)
		otherNamespace := batchConn != nil && h != batchConn
		if err != nil || otherNamespace {
			break
		}
		batchConn = h
		batch = append(batch, entryRequest(typ, &e))
	}
	if len(batch) < 2 {
		errs[0] = applyOne(ops[0])
		return 1
	}

	refused, err := batchConn.DoAll(batch)
	for i := range batch {
		switch {
		case err != nil:
			errs[i] = fmt.Errorf("%s: %w", ops[i], err)
		case refused[i]:
			errs[i] = applyOne(ops[i])
		}
	}
	return len(batch)
}

// entry returns the connection, message type and entry for an operation on a neighbor or FDB entry.
func (w *Writer) entry(op datapath.Op) (h *Conn, typ uint16, e netlink.Neigh, err error) {
	at := op.At()
	h, index, err := w.linkIn(at.NS, at.Name)
	switch op := op.(type) {
	case datapath.SetNeighbor:
		typ, e = unix.RTM_NEWNEIGH, neighborEntry(index, op.IP, op.MAC)
	case datapath.DelNeighbor:
		typ, e = unix.RTM_DELNEIGH, neighborEntry(index, op.IP, op.MAC)
	case datapath.SetFDB:
		typ, e = unix.RTM_NEWNEIGH, fdbEntry(index, op.MAC, op.VTEP)
		if op.IsFlood() {
			e = floodEntry(index, op.VTEP)
		}
	case datapath.DelFDB:
		typ, e = unix.RTM_DELNEIGH, fdbEntry(index, op.MAC, op.VTEP)
		e.IP = anyVTEP
		if op.IsFlood() {
			e = floodEntry(index, op.VTEP)
		}
	}
	return h, typ, e, err
}

// entryRequest encodes an entry for a batch, as the library's NeighSet and NeighDel would.
func entryRequest(typ uint16, e *netlink.Neigh) *rawnl.Message {
	var flags uint16
	if typ == unix.RTM_NEWNEIGH {
		flags = unix.NLM_F_CREATE | unix.NLM_F_REPLACE
		if isFlood(e) {
			flags = unix.NLM_F_CREATE | unix.NLM_F_APPEND
		}
	}

	head := netlink.Ndmsg{
		Family: uint8(e.Family), Index: uint32(e.LinkIndex), State: uint16(e.State), Flags: uint8(e.Flags),
	}
	return rawnl.Request(typ, flags, head.Serialize()).
		Bytes(unix.NDA_DST, e.IP).Bytes(unix.NDA_LLADDR, e.HardwareAddr)
}

// applyEntry applies a single operation on a neighbor or FDB entry.
func (w *Writer) applyEntry(op datapath.Op) error {
	if del, ok := op.(datapath.DelFDB); ok && del.IsFlood() && del.VTEP == datapath.IncompleteVTEP {
		return w.delAlteredFlood(del.FDBEntry)
	}

	h, typ, e, err := w.entry(op)
	if err != nil {
		return err
	}
	if isFlood(&e) {
		return h.Do(entryRequest(typ, &e))
	}
	if typ == unix.RTM_NEWNEIGH {
		return h.do(func(n *netlink.Handle) error { return n.NeighSet(&e) })
	}

	del := func(flags int) error {
		e.Flags = flags
		return h.do(func(n *netlink.Handle) error { return n.NeighDel(&e) })
	}
	err = del(e.Flags)
	if e.Flags == unix.NTF_MASTER|unix.NTF_SELF && errors.Is(err, unix.ENOENT) {
		// The kernel stops at the first half of an FDB entry that is missing.
		return errors.Join(IgnoreNotFound(del(unix.NTF_MASTER)), IgnoreNotFound(del(unix.NTF_SELF)))
	}
	return err
}
