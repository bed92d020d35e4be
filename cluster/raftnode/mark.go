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

// mark keeps the number of the log's newest transaction, so that a log is recognised that is older
// than what was acknowledged. It stands beside the log's directory, which may be set back whole. A
// file in the directory has the same ID: where it is gone, the mark is of another log, and doesn't
// count. The mark is not synced: a power failure can only set it back. A nil mark keeps nothing.
type mark struct {
	log   string
	inner string // the file in the directory; its number is that of the first start
	id    []byte
	file  *os.File
}

const markID = 16 // bytes

func markPath(dir string) string  { return dir + ".acknowledged" }
func innerMark(dir string) string { return filepath.Join(dir, "acknowledged") }

// openMark opens the mark of the log in dir, which must be there. A node that can't have one goes
// on without.
func openMark(dir string) *mark {
	tx, id := readMark(innerMark(dir))
	known := tx > 0 && id != nil
	if id == nil { // a new log, or one of an older version
		id = make([]byte, markID)
		_, _ = rand.Read(id) // never fails
	}
	f, err := os.OpenFile(markPath(dir), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil
	}
	m := &mark{filepath.Join(dir, logFile), innerMark(dir), id, f}
	m.set()
	if tx, err := disk.Tx(m.log); err == nil && !known {
		_ = os.WriteFile(m.inner, m.text(tx), 0o600) // without it the mark does not count
	}
	return m
}

// text is what a mark's file has. What is written twice is not torn.
func (m *mark) text(tx uint64) []byte {
	b := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, tx), tx)
	return append(b, m.id...)
}

func (m *mark) set() {
	if m == nil {
		return
	}
	if tx, err := disk.Tx(m.log); err == nil {
		_, _ = m.file.WriteAt(m.text(tx), 0) // one that is not written is one that is older
	}
}

// clear lets any log count until the next set.
func (m *mark) clear() {
	if m != nil {
		_, _ = m.file.WriteAt(m.text(0), 0)
		_ = os.WriteFile(m.inner, m.text(0), 0o600)
	}
}

func (m *mark) close() error {
	if m == nil {
		return nil
	}
	return m.file.Close()
}

// readMark is what a mark's file says, or 0. Older versions gave it no ID.
func readMark(path string) (tx uint64, id []byte) {
	b, err := os.ReadFile(path)
	if err != nil || len(b) < 16 || !bytes.Equal(b[:8], b[8:16]) {
		return 0, nil
	}
	if len(b) == 16+markID {
		id = b[16:]
	}
	return binary.BigEndian.Uint64(b), id
}

// marked is the newest transaction of the log in dir that was acknowledged, or 0.
func marked(dir string) uint64 {
	tx, id := readMark(innerMark(dir))
	if newer, of := readMark(markPath(dir)); id != nil && bytes.Equal(of, id) {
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

// TakeOld has the next Open go on with a log that was set back.
func TakeOld(dir string) error {
	if err := os.Remove(innerMark(dir)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
