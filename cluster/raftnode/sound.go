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

	"github.com/heddle-net/heddle/internal/disk"
	"github.com/heddle-net/heddle/overlay"
)

// ErrLost says that a manager can't go on with its log: it is damaged, or lacks what the manager
// has acknowledged. Others have it.
var ErrLost = errors.New("this manager's log is lost")

// ErrOld says how a log is lost that was set back. The only manager can go on with it: see TakeOld.
var ErrOld = errors.New("it is older than what this manager has acknowledged")

func lost(path string, err error) error { return fmt.Errorf("%w: %s: %w", ErrLost, path, err) }

// sum is a log entry's checksum, kept in the field that the library leaves to those who store logs.
func sum(l *raft.Log) []byte {
	h := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	_ = binary.Write(h, binary.BigEndian, []uint64{l.Index, l.Term, uint64(l.Type)})
	_, _ = h.Write(l.Data)
	return h.Sum(nil)
}

// keyOwner is where the log's file names its manager.
var keyOwner = []byte("heddle/node")

// sound looks for the log's damages that the file's form does not show: it must be of this manager,
// each entry as it was written, and the first follow on a snapshot that can be read.
func sound(s store, snaps raft.SnapshotStore, self overlay.NodeID) error {
	if owner, err := s.Get(keyOwner); err != nil {
		// A log that is new, or of an older version. Where this fails the next start tries again.
		_ = s.Set(keyOwner, []byte(self))
	} else if overlay.NodeID(owner) != self {
		return fmt.Errorf("it is of node %s", overlay.NodeID(owner).Short())
	}
	first, err := s.FirstIndex()
	if err != nil {
		return err
	}
	last, err := s.LastIndex()
	if err != nil {
		return err
	}
	for i := first; i != 0 && i <= last; i++ {
		var l raft.Log
		if err := s.GetLog(i, &l); err != nil {
			return fmt.Errorf("entry %d: %w", i, err)
		}
		// Entries of older versions have no sum.
		if l.Index != i || (len(l.Extensions) > 0 && !bytes.Equal(l.Extensions, sum(&l))) {
			return fmt.Errorf("entry %d is not as it was written", i)
		}
	}
	all, err := snaps.List()
	if err != nil {
		return err
	}
	for _, m := range all {
		_, r, err := snaps.Open(m.ID) // checks its sum
		if err != nil {
			continue // the library takes the next one, too
		}
		r.Close()
		if first > m.Index+1 {
			return fmt.Errorf("it begins with entry %d, and the newest snapshot that can be read ends with %d", first, m.Index)
		}
		return nil
	}
	if first > 1 || len(all) > 0 {
		return errors.New("no snapshot can be read")
	}
	return nil
}

// present looks, before a log is opened, whether it is there and as new as it should be. A
// directory without any of a manager's files is that of a new one.
func present(dir string) error {
	if err := stands(dir); err != nil {
		return err
	}
	path := filepath.Join(dir, logFile)
	tx, err := disk.Tx(path)
	if errors.Is(err, fs.ErrNotExist) || (err == nil && tx == 0) {
		kept, _ := os.ReadDir(filepath.Join(dir, "snapshots"))
		if len(kept) > 0 || marked(dir) > 0 {
			return lost(path, errors.New("the file is missing or empty"))
		}
		return nil
	}
	if errors.Is(err, disk.ErrDamaged) {
		return lost(path, err)
	}
	if err != nil {
		return err
	}
	if want := marked(dir); tx < want {
		return lost(path, fmt.Errorf("%w (transaction %d of %d)", ErrOld, tx, want))
	}
	return nil
}
