package raftnode

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/heddle-net/heddle/overlay/disk"
)

// rollbackGuard detects a log that was rolled back after entries were acknowledged. It uses two
// files, each of which holds a bbolt transaction number and the log's random ID:
//
//   - The transaction file has the number of the log's newest transaction. It is outside the log's
//     directory, which may be restored as a whole.
//   - The ID file is inside that directory, and has the number at the first start. Unless it has the
//     same ID, the transaction file belongs to another log and is ignored.
//
// The files are not synced, because a power failure can only make them older. A nil guard records
// nothing.
type rollbackGuard struct {
	logPath string
	idPath  string
	logID   []byte
	txFile  *os.File
}

// A guard file holds the transaction number twice, to detect torn writes, and then the log's ID.
const (
	txSize    = 8  // bytes
	logIDSize = 16 // bytes
)

func txFilePath(dir string) string { return dir + ".acknowledged" }
func idFilePath(dir string) string { return filepath.Join(dir, "acknowledged") }

// openRollbackGuard opens the guard for the existing log in dir. It returns nil on failure, and the
// node then runs without one.
func openRollbackGuard(dir string) *rollbackGuard {
	firstTx, logID := readGuardFile(idFilePath(dir))
	hasIDFile := firstTx > 0 && logID != nil
	if logID == nil { // a new log, or one from an older version
		logID = make([]byte, logIDSize)
		_, _ = rand.Read(logID) // never fails
	}

	txFile, err := os.OpenFile(txFilePath(dir), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil
	}
	g := &rollbackGuard{
		logPath: filepath.Join(dir, logFile),
		idPath:  idFilePath(dir),
		logID:   logID,
		txFile:  txFile,
	}
	g.update()

	if tx, err := disk.LatestTxID(g.logPath); err == nil && !hasIDFile {
		_ = os.WriteFile(g.idPath, g.encode(tx), 0o600) // on failure, the transaction file is ignored
	}
	return g
}

// encode returns the contents of a guard file.
func (g *rollbackGuard) encode(tx uint64) []byte {
	b := binary.BigEndian.AppendUint64(nil, tx)
	b = binary.BigEndian.AppendUint64(b, tx)
	return append(b, g.logID...)
}

// update records the log's newest transaction.
func (g *rollbackGuard) update() {
	if g == nil {
		return
	}
	if tx, err := disk.LatestTxID(g.logPath); err == nil {
		_, _ = g.txFile.WriteAt(g.encode(tx), 0) // on failure, the number is merely older
	}
}

// disable turns off rollback detection until the next update.
func (g *rollbackGuard) disable() {
	if g == nil {
		return
	}
	_, _ = g.txFile.WriteAt(g.encode(0), 0)
	_ = os.WriteFile(g.idPath, g.encode(0), 0o600)
}

func (g *rollbackGuard) close() error {
	if g == nil {
		return nil
	}
	return g.txFile.Close()
}

// readGuardFile parses a guard file, and returns 0 if it is missing or torn. Older versions wrote no
// ID.
func readGuardFile(path string) (tx uint64, logID []byte) {
	b, err := os.ReadFile(path)
	if err != nil || len(b) < 2*txSize {
		return 0, nil
	}

	first, second, rest := b[:txSize], b[txSize:2*txSize], b[2*txSize:]
	if !bytes.Equal(first, second) {
		return 0, nil
	}
	if len(rest) == logIDSize {
		logID = rest
	}
	return binary.BigEndian.Uint64(first), logID
}

// acknowledgedTx returns the newest acknowledged transaction of the log in dir, or 0.
func acknowledgedTx(dir string) uint64 {
	firstTx, logID := readGuardFile(idFilePath(dir))
	newestTx, txFileID := readGuardFile(txFilePath(dir))
	if logID == nil || !bytes.Equal(txFileID, logID) {
		return firstTx
	}
	return max(firstTx, newestTx)
}

// Forget removes a log, its snapshots and its rollback guard.
func Forget(dir string) error {
	err := os.Remove(txFilePath(dir))
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return errors.Join(err, os.RemoveAll(dir))
}

// AcceptRollback makes the next Open accept a log that was rolled back.
func AcceptRollback(dir string) error {
	if err := os.Remove(idFilePath(dir)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
