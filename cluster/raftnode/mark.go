package raftnode

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/heddle-net/heddle/internal/disk"
)

// mark records the number of the log's newest transaction, to detect a log that was rolled back
// after entries were acknowledged. It is stored outside the log's directory, which may be restored
// as a whole. A file inside the directory has the same ID; without that file, the mark belongs to
// another log and is ignored.
//
// The mark is not synced, because a power failure can only make it older. A nil mark records
// nothing.
type mark struct {
	log   string
	inner string // the file inside the directory; holds the number at first start
	id    []byte
	file  *os.File
}

const markIDSize = 16 // bytes

func markPath(dir string) string      { return dir + ".acknowledged" }
func innerMarkPath(dir string) string { return filepath.Join(dir, "acknowledged") }

// openMark opens the mark for the existing log in dir. It returns nil on failure, and the node then
// runs without one.
func openMark(dir string) *mark {
	tx, id := readMark(innerMarkPath(dir))
	known := tx > 0 && id != nil
	if id == nil { // a new log, or one from an older version
		id = make([]byte, markIDSize)
		_, _ = rand.Read(id) // never fails
	}
	f, err := os.OpenFile(markPath(dir), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil
	}
	m := &mark{filepath.Join(dir, logFile), innerMarkPath(dir), id, f}
	m.set()
	if tx, err := disk.Tx(m.log); err == nil && !known {
		_ = os.WriteFile(m.inner, m.encode(tx), 0o600) // on failure, the mark is ignored
	}
	return m
}

// encode returns the contents of a mark file. The number is written twice to detect torn writes.
func (m *mark) encode(tx uint64) []byte {
	b := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, tx), tx)
	return append(b, m.id...)
}

func (m *mark) set() {
	if m == nil {
		return
	}
	if tx, err := disk.Tx(m.log); err == nil {
		_, _ = m.file.WriteAt(m.encode(tx), 0) // on failure, the mark is merely older
	}
}

// clear disables rollback detection until the next set.
func (m *mark) clear() {
	if m != nil {
		_, _ = m.file.WriteAt(m.encode(0), 0)
		_ = os.WriteFile(m.inner, m.encode(0), 0o600)
	}
}

func (m *mark) close() error {
	if m == nil {
		return nil
	}
	return m.file.Close()
}

// readMark parses a mark file, and returns 0 if it is missing or torn. Older versions wrote no ID.
func readMark(path string) (tx uint64, id []byte) {
	b, err := os.ReadFile(path)
	if err != nil || len(b) < 16 || !bytes.Equal(b[:8], b[8:16]) {
		return 0, nil
	}
	if len(b) == 16+markIDSize {
		id = b[16:]
	}
	return binary.BigEndian.Uint64(b), id
}

// acknowledgedTx returns the newest acknowledged transaction of the log in dir, or 0.
func acknowledgedTx(dir string) uint64 {
	tx, id := readMark(innerMarkPath(dir))
	if newer, otherID := readMark(markPath(dir)); id != nil && bytes.Equal(otherID, id) {
		return max(tx, newer)
	}
	return tx
}

// Forget removes a log and snapshots, and their mark.
func Forget(dir string) error {
	err := os.Remove(markPath(dir))
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return errors.Join(err, os.RemoveAll(dir))
}

// AcceptRollback makes the next Open accept a log that was rolled back.
func AcceptRollback(dir string) error {
	if err := os.Remove(innerMarkPath(dir)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
