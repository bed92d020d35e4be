package gossip

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"sync"
	"time"

	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

const (
	maxUnwritten = 4096    // queued changes; beyond that, the file is rewritten instead
	journalSlack = 1 << 20 // bytes by which the file may exceed twice its rewritten size
	journalRetry = 10 * time.Second
)

// recordJournal keeps the node records and the other nodes' endpoint records in a file, so that a
// restarted node knows what it knew before, even if no peer responds (decision 67).
//
// Each change is appended as a line of JSON. The file is never synced: it has to be current only
// while the kernel still has the entries that were derived from it, and then the page cache has
// survived too. Damage can only lose records, which peers then send again (decision 92).
type recordJournal struct {
	path    string // "" if nothing is kept
	log     *slog.Logger
	changed wake.Signal

	mu        sync.Mutex
	unwritten []change
	outdated  bool // appending cannot bring the file up to date

	// These belong to run.
	file        *os.File // nil until the first rewrite, and after a failure
	size, limit int64
}

// change is the owner's node record, or else a batch of its endpoint records. The batch's UpTo is the
// version up to which this node has them.
type change struct {
	node    *overlay.SignedNode
	network overlay.NetworkID
	table.Batch
	confirmed table.Confirmation // zero if the records imply the owner's mark
}

func nodeChange(id overlay.NodeID, signed overlay.SignedNode) change {
	return change{node: &signed, Batch: table.Batch{Owner: id}}
}

// line returns the change's form in the file.
func (c change) line(trust overlay.Trust) journalLine {
	if c.node != nil {
		return journalLine{Nodes: map[overlay.NodeID]overlay.SignedNode{c.Owner: *c.node}}
	}
	b := encodeBatch(c.Batch, trust)
	return journalLine{
		part:      part{Network: c.network, Batches: []batch{b}},
		Confirmed: c.confirmed,
		CRC:       recordsCRC(b.Records),
	}
}

// journalLine is a change in the file. Earlier versions wrote only the part, with one batch.
type journalLine struct {
	part
	Confirmed table.Confirmation `json:"confirmed,omitzero"`
	CRC       uint32             `json:"crc,omitempty"` // see recordsCRC

	Nodes map[overlay.NodeID]overlay.SignedNode `json:"nodes,omitempty"`
}

// recordsCRC returns a checksum of signed records. If it matches after a restart, their signatures
// need not be verified again.
func recordsCRC(records []record) (crc uint32) {
	for _, r := range records {
		crc = crc32.Update(crc, crc32.IEEETable, r.Body)
		crc = crc32.Update(crc, crc32.IEEETable, r.Sig)
	}
	return crc
}

// add queues a change. It does not block.
func (j *recordJournal) add(c change) {
	if j.path == "" {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()

	if len(j.unwritten) == maxUnwritten {
		j.unwritten, j.outdated = nil, true
	} else {
		j.unwritten = append(j.unwritten, c)
	}
	j.changed.Send()
}

// take returns the queued changes and empties the queue.
func (j *recordJournal) take() (changes []change, outdated bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	changes, outdated = j.unwritten, j.outdated
	j.unwritten, j.outdated = nil, false
	return changes, outdated
}

// run writes the changes to source as they occur, and the last ones when ctx is done.
func (j *recordJournal) run(ctx context.Context, source *records) {
	if j.path == "" {
		return
	}
	defer j.close()

	failing := false
	for {
		stopping := ctx.Err() != nil
		err := j.flush(source)
		if err != nil {
			lasting.WarnIf(!failing, j.log, journalRetry,
				"failed to save the other nodes' endpoints; after a restart, their names resolve only once a peer responds",
				"err", err)
		}
		failing = err != nil

		changed := j.changed
		var retry <-chan time.Time
		if failing { // an outdated file would pass for a current one
			j.close()
			_ = os.Remove(j.path)
			changed = nil
			retry = time.After(journalRetry)
		}
		if stopping {
			return
		}

		select {
		case <-ctx.Done():
		case <-changed:
		case <-retry:
		}
	}
}

// flush appends the queued changes, or replaces the file with the current records.
func (j *recordJournal) flush(source *records) error {
	changes, outdated := j.take()
	if j.file != nil && !outdated && j.size <= j.limit {
		return j.write(changes, source.trust())
	}
	return j.rewrite(source)
}

// rewrite replaces the file with the current records.
func (j *recordJournal) rewrite(source *records) error {
	j.close()
	next := j.path + ".new"
	defer os.Remove(next)
	var err error
	if j.file, err = os.OpenFile(next, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600); err != nil {
		return err
	}

	all := source.ofOthers()
	for id, signed := range source.nodes.SignedNodes() {
		all = append(all, nodeChange(id, signed))
	}
	if err := j.write(all, source.trust()); err != nil {
		return err
	}
	j.limit = 2*j.size + journalSlack
	return os.Rename(next, j.path)
}

func (j *recordJournal) write(changes []change, trust overlay.Trust) (err error) {
	w := bufio.NewWriter(j.file)
	lines := json.NewEncoder(w)
	for _, c := range changes {
		if err := lines.Encode(c.line(trust)); err != nil {
			return err
		}
	}

	if err := w.Flush(); err != nil {
		return err
	}
	j.size, err = j.file.Seek(0, io.SeekCurrent)
	return err
}

func (j *recordJournal) close() {
	if j.file != nil {
		j.file.Close()
		j.file = nil
	}
}

// read calls restore for each batch in the file, up to the first damaged line. It returns the last
// record of each node, unverified.
func (j *recordJournal) read(
	restore func(overlay.NetworkID, batch, table.Confirmation),
) map[overlay.NodeID]overlay.SignedNode {
	nodes := map[overlay.NodeID]overlay.SignedNode{}
	err := j.readLines(func(line journalLine) {
		maps.Copy(nodes, line.Nodes)
		for _, b := range line.Batches {
			b.wasVerified = line.CRC != 0 && line.CRC == recordsCRC(b.Records)
			restore(line.Network, b, line.Confirmed)
		}
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		j.log.Info("some saved endpoints of other nodes are unreadable; fetching them again",
			"file", j.path, "err", err)
	}
	return nodes
}

func (j *recordJournal) readLines(visit func(journalLine)) error {
	file, err := os.Open(j.path)
	if err != nil {
		return err
	}
	defer file.Close()

	lines := json.NewDecoder(file)
	for {
		var line journalLine
		err := lines.Decode(&line)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		visit(line)
	}
}

// ofOthers returns all records of the other nodes.
func (r *records) ofOthers() (all []change) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, network := range r.table.Networks() {
		for _, b := range r.table.Missing(network, nil) {
			if b.Owner != r.self {
				all = append(all, change{network: network, Batch: b, confirmed: r.table.Confirmation(network, b.Owner)})
			}
		}
	}
	return all
}

// restore merges a saved batch. It does not start following the network, because peers would then
// take this node's answers for complete before it has published its own records again.
func (r *records) restore(network overlay.NetworkID, b batch, confirmed table.Confirmation) {
	trust := r.trust()
	_, participates := trust.Leases[network][r.self]
	observes := trust.Nodes[r.self].Role == overlay.Manager && len(trust.Leases[network]) > 0
	if b.Owner == r.self || (!participates && !observes) {
		return
	}

	for i, lease := range b.Leases { // the signing key may have been rotated since
		b.Leases[i] = trust.CurrentLease(lease, network, b.Owner)
	}
	verified, _ := r.verify(network, b) // peers send the rejected records again

	r.mu.Lock()
	defer r.mu.Unlock()
	_, _ = r.table.MergeBatch(network, "", verified)
	r.table.Reconfirm(network, b.Owner, confirmed)
}
