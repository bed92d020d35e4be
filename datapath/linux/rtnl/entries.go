package rtnl

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// batchSize is how many requests go out at once: as many refusals, of about 1 KiB each, must fit
// into the socket's buffer of 208 KiB.
const batchSize = 128

// ApplyEntries does operations on forwarding and neighbour entries, no two of them on the same,
// many at once. The Nth error is of the Nth operation. What was refused is done again by one: who
// asks to delete what is gone need not know, and the others learn why.
func (w *Writer) ApplyEntries(ops []datapath.Op, one func(datapath.Op) error) []error {
	errs := make([]error, len(ops))
	for done := 0; done < len(ops); {
		done += w.applyBatch(ops[done:], errs[done:], one)
	}
	return errs
}

// applyBatch does the first operations that can be done at once, and says how many these are.
func (w *Writer) applyBatch(ops []datapath.Op, errs []error, one func(datapath.Op) error) int {
	var at *Conn
	var batch []*netlink.Message
	for _, op := range ops[:min(batchSize, len(ops))] {
		h, m, err := w.entry(op)
		if err != nil || at != nil && h != at {
			break
		}
		at, batch = h, append(batch, m)
	}
	if len(batch) < 2 {
		errs[0] = one(ops[0])
		return 1
	}
	refused, err := at.DoAll(batch)
	for i := range batch {
		switch {
		case err != nil:
			errs[i] = fmt.Errorf("%s: %w", ops[i], err)
		case refused[i]:
			errs[i] = one(ops[i])
		}
	}
	return len(batch)
}

// entry is the request of an operation on a neighbour or forwarding entry, and where it goes.
func (w *Writer) entry(op datapath.Op) (h *Conn, m *netlink.Message, err error) {
	at := op.At()
	h, i, err := w.linkIn(at.NS, at.Name)
	if err != nil {
		return nil, nil, err
	}
	switch op := op.(type) {
	case datapath.SetNeighbor:
		m = neighbor(unix.RTM_NEWNEIGH, i, op.Neighbor)
	case datapath.DelNeighbor:
		m = neighbor(unix.RTM_DELNEIGH, i, op.Neighbor)
	case datapath.SetFDB:
		m = newFDB(i, op.FDBEntry)
	case datapath.DelFDB:
		m = delFDB(i, op.FDBEntry, places(op.FDBEntry))
	}
	return h, m, nil
}

// setEntry does one operation on an entry.
func (w *Writer) setEntry(op datapath.Op) error {
	h, m, err := w.entry(op)
	if err != nil {
		return err
	}
	return h.Do(m)
}
