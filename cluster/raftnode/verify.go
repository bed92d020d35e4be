package raftnode

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk"
)

// ErrLost means that a manager's log is corrupt or lacks entries that it has acknowledged. The
// other managers still have them.
var ErrLost = errors.New("this manager's Raft log is unusable")

// ErrRolledBack is the cause of ErrLost for a log that was rolled back. A sole manager can still
// use the log; see AcceptRollback.
var ErrRolledBack = errors.New("it is older than what this manager has acknowledged")

func errLogLost(path string, err error) error { return fmt.Errorf("%w: %s: %w", ErrLost, path, err) }

// checksum returns a log entry's checksum. It is stored in the entry's Extensions field.
func checksum(l *raft.Log) []byte {
	h := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	_ = binary.Write(h, binary.BigEndian, []uint64{l.Index, l.Term, uint64(l.Type)})
	_, _ = h.Write(l.Data)
	return h.Sum(nil)
}

// keyOwner stores the manager's node ID in the log file.
var keyOwner = []byte("heddle/node")

// verifyLog checks for corruption that the file's structure does not reveal. The log must belong to
// this manager, every entry must match its checksum, and the first must follow a readable snapshot.
func verifyLog(logs store, snaps raft.SnapshotStore, self overlay.NodeID) error {
	if owner, err := logs.Get(keyOwner); err != nil {
		// The log is new or from an older version. If this fails, the next start tries again.
		_ = logs.Set(keyOwner, []byte(self))
	} else if overlay.NodeID(owner) != self {
		return fmt.Errorf("it belongs to node %s", overlay.NodeID(owner).Short())
	}

	first, err := logs.FirstIndex()
	if err != nil {
		return err
	}
	last, err := logs.LastIndex()
	if err != nil {
		return err
	}
	for i := first; i != 0 && i <= last; i++ {
		var l raft.Log
		if err := logs.GetLog(i, &l); err != nil {
			return fmt.Errorf("entry %d: %w", i, err)
		}
		// Entries from older versions have no checksum.
		if l.Index != i || (len(l.Extensions) > 0 && !bytes.Equal(l.Extensions, checksum(&l))) {
			return fmt.Errorf("entry %d is corrupt", i)
		}
	}

	newest, total, err := newestReadableSnapshot(snaps)
	switch {
	case err != nil:
		return err
	case newest == nil && (first > 1 || total > 0):
		return errors.New("no snapshot is readable")
	case newest != nil && first > newest.Index+1:
		return fmt.Errorf("it starts at entry %d, but the newest readable snapshot ends at %d",
			first, newest.Index)
	}
	return nil
}

// newestReadableSnapshot returns the snapshot that the library would restore, or nil if none is
// readable, and the total number of snapshots.
func newestReadableSnapshot(snaps raft.SnapshotStore) (newest *raft.SnapshotMeta, total int, err error) {
	all, err := snaps.List()
	if err != nil {
		return nil, 0, err
	}
	for _, meta := range all {
		if _, r, err := snaps.Open(meta.ID); err == nil { // verifies its checksum
			r.Close()
			return meta, len(all), nil
		}
	}
	return nil, len(all), nil
}

// checkLogFile checks, before the log is opened, that it exists and was not rolled back. A
// directory without any manager files belongs to a new manager.
func checkLogFile(dir string) error {
	if err := checkHalted(dir); err != nil {
		return err
	}

	path := filepath.Join(dir, logFile)
	tx, err := disk.LatestTxID(path)
	isEmpty := errors.Is(err, fs.ErrNotExist) || (err == nil && tx == 0)
	if isEmpty {
		snapshots, _ := os.ReadDir(filepath.Join(dir, snapshotDir))
		if len(snapshots) > 0 || acknowledgedTx(dir) > 0 {
			return errLogLost(path, errors.New("the file is missing or empty"))
		}
		return nil
	}
	if errors.Is(err, disk.ErrCorrupt) {
		return errLogLost(path, err)
	}
	if err != nil {
		return err
	}

	if want := acknowledgedTx(dir); tx < want {
		return errLogLost(path, fmt.Errorf("%w (transaction %d of %d)", ErrRolledBack, tx, want))
	}
	return nil
}
