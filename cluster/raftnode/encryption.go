package raftnode

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"

	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"

	"github.com/heddle-net/heddle/overlay/disk"
	"github.com/heddle-net/heddle/overlay/disk/autolock"
)

// encryptedLog is a log store that encrypts commands if it has a lock, which can be set while it is
// in use. Other data, such as the term and vote, is not secret.
type encryptedLog struct {
	path string
	mu   sync.RWMutex // write-locked to replace the file
	file store
	lock *autolock.Lock
}

func (s *encryptedLog) FirstIndex() (uint64, error) { return read(s, store.FirstIndex) }
func (s *encryptedLog) LastIndex() (uint64, error)  { return read(s, store.LastIndex) }

func (s *encryptedLog) Get(k []byte) ([]byte, error) {
	return read(s, func(f store) ([]byte, error) { return f.Get(k) })
}

func (s *encryptedLog) GetUint64(k []byte) (uint64, error) {
	return read(s, func(f store) (uint64, error) { return f.GetUint64(k) })
}

func read[T any](s *encryptedLog, get func(store) (T, error)) (T, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return get(s.file)
}

func (s *encryptedLog) Set(k, v []byte) error {
	return s.use(func(f store) error { return f.Set(k, v) })
}

func (s *encryptedLog) SetUint64(k []byte, v uint64) error {
	return s.use(func(f store) error { return f.SetUint64(k, v) })
}

func (s *encryptedLog) DeleteRange(lo, hi uint64) error {
	return s.use(func(f store) error { return f.DeleteRange(lo, hi) })
}

func (s *encryptedLog) Close() error { return s.use(store.Close) }

func (s *encryptedLog) use(do func(store) error) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return do(s.file)
}

func (s *encryptedLog) GetLog(i uint64, l *raft.Log) error {
	return s.use(func(f store) error {
		if err := f.GetLog(i, l); err != nil {
			return err
		}
		var err error
		l.Data, err = s.lock.Unseal(l.Data)
		return err
	})
}

func (s *encryptedLog) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

func (s *encryptedLog) StoreLogs(entries []*raft.Log) error {
	return s.use(func(f store) error { return f.StoreLogs(sealed(entries, s.lock)) })
}

// sealed returns the entries as they are stored on disk.
func sealed(entries []*raft.Log, lock *autolock.Lock) []*raft.Log {
	if lock == nil {
		return entries
	}
	result := make([]*raft.Log, len(entries))
	for i, l := range entries {
		entry := *l // the library keeps using l
		entry.Data = lock.Seal(l.Data)
		result[i] = &entry
	}
	return result
}

// setLock rewrites the log into a new encrypted file, so that no plaintext remains.
func (s *encryptedLog) setLock(lock *autolock.Lock, guard *rollbackGuard) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	newPath := s.path + ".new"
	if err := s.copyTo(newPath, lock); err != nil {
		return errors.Join(err, os.Remove(newPath))
	}
	if err := s.file.Close(); err != nil {
		return err
	}

	err := copyStableStore(s.path, newPath)
	if err == nil {
		guard.disable() // the new file has lower transaction numbers
		err = os.Rename(newPath, s.path)
	}
	if err == nil {
		s.lock = lock
	} else {
		_ = os.Remove(newPath) // the old file stays in use
	}

	file, openErr := openFile(s.path)
	if openErr != nil {
		return errors.Join(err, openErr)
	}
	s.file = file
	guard.update()
	return err
}

const copyBatchSize = 256 // entries

// copyTo copies the log entries to a new file, encrypted with lock.
func (s *encryptedLog) copyTo(path string, lock *autolock.Lock) error {
	_ = os.Remove(path) // left by an interrupted copy
	dst, err := openFile(path)
	if err != nil {
		return err
	}
	err = s.copyEntries(dst, lock)
	return errors.Join(err, dst.Close())
}

func (s *encryptedLog) copyEntries(dst store, lock *autolock.Lock) error {
	first, firstErr := s.file.FirstIndex()
	last, lastErr := s.file.LastIndex()
	if err := errors.Join(firstErr, lastErr); err != nil {
		return err
	}
	if first == 0 { // the log is empty
		return nil
	}

	for from := first; from <= last; from += copyBatchSize {
		entries, err := s.readEntries(from, min(last, from+copyBatchSize-1))
		if err != nil {
			return err
		}
		if err := dst.StoreLogs(sealed(entries, lock)); err != nil {
			return err
		}
	}
	return nil
}

// readEntries returns the decrypted entries from first to last. The caller must hold mu.
func (s *encryptedLog) readEntries(first, last uint64) (entries []*raft.Log, err error) {
	for i := first; i <= last; i++ {
		entry := &raft.Log{}
		if err := s.file.GetLog(i, entry); err != nil {
			return nil, err
		}
		if entry.Data, err = s.lock.Unseal(entry.Data); err != nil {
			return nil, err
		}
		entries = append(entries, entry)
	}
	return entries, nil
}

// copyStableStore copies the stable store, which holds the term and vote, between log files.
func copyStableStore(from, to string) error {
	bucket := []byte("conf") // the library's bucket name
	return withFile(from, func(src *bbolt.DB) error {
		return withFile(to, func(dst *bbolt.DB) error {
			return src.View(func(srcTx *bbolt.Tx) error {
				return dst.Update(func(dstTx *bbolt.Tx) error {
					return srcTx.Bucket(bucket).ForEach(dstTx.Bucket(bucket).Put)
				})
			})
		})
	})
}

func withFile(path string, do func(*bbolt.DB) error) error {
	db, err := disk.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(do(db), db.Close())
}

// encryptedSnapshots is a snapshot store that encrypts snapshots if it has a lock.
type encryptedSnapshots struct {
	raft.SnapshotStore
	dir  string
	mu   sync.Mutex
	lock *autolock.Lock
}

func (s *encryptedSnapshots) currentLock() *autolock.Lock {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lock
}

func (s *encryptedSnapshots) useLock(lock *autolock.Lock) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lock = lock
}

func (s *encryptedSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, r, err := s.SnapshotStore.Open(id)
	if err != nil {
		return nil, nil, err
	}

	data, err := io.ReadAll(r)
	if err = errors.Join(err, r.Close()); err == nil {
		data, err = s.currentLock().Unseal(data)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("failed to read snapshot %s: %w", id, err)
	}

	meta.Size = int64(len(data)) // receivers use it to find the end
	return meta, io.NopCloser(bytes.NewReader(data)), nil
}

func (s *encryptedSnapshots) Create(
	version raft.SnapshotVersion, index, term uint64, config raft.Configuration, configIndex uint64,
	t raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(version, index, term, config, configIndex, t)
	if lock := s.currentLock(); lock != nil && err == nil {
		return &encryptingSink{SnapshotSink: sink, lock: lock}, nil
	}
	return sink, err
}

// encryptingSink buffers a snapshot and encrypts it on Close.
type encryptingSink struct {
	raft.SnapshotSink
	lock  *autolock.Lock
	plain bytes.Buffer

	closed bool // the library closes a sink again after Persist has closed it
}

func (s *encryptingSink) Write(b []byte) (int, error) { return s.plain.Write(b) }

func (s *encryptingSink) Close() error {
	if s.closed {
		return nil
	}
	s.closed = true

	if _, err := s.SnapshotSink.Write(s.lock.Seal(s.plain.Bytes())); err != nil {
		return errors.Join(err, s.Cancel())
	}
	return s.SnapshotSink.Close()
}

// setLock rewrites the newest snapshot with encryption and removes the others.
func (s *encryptedSnapshots) setLock(lock *autolock.Lock) error {
	old, err := s.List()
	if err != nil || len(old) == 0 {
		s.useLock(lock)
		return err
	}

	// Read it with the old lock, and write it with the new one.
	meta, plaintext, err := s.Open(old[0].ID)
	if err != nil {
		return err
	}
	s.useLock(lock)
	if err := s.write(meta, plaintext); err != nil {
		return err
	}

	for _, meta := range old {
		err = errors.Join(err, os.RemoveAll(filepath.Join(s.dir, snapshotDir, meta.ID)))
	}
	return err
}

// write stores a new snapshot with the given metadata and contents.
func (s *encryptedSnapshots) write(meta *raft.SnapshotMeta, contents io.Reader) error {
	_, noTransport := raft.NewInmemTransport("")
	sink, err := s.Create(meta.Version, meta.Index, meta.Term, meta.Configuration, meta.ConfigurationIndex,
		noTransport)
	if err != nil {
		return err
	}
	if _, err := io.Copy(sink, contents); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

// keyLock stores the name of the lock with which the whole log and all snapshots are encrypted.
var keyLock = []byte("heddle/lock")

// SetLock encrypts the manager's existing and future log entries and snapshots.
func (n *Node) SetLock(lock *autolock.Lock) error {
	if name, err := n.store.Get(keyLock); err == nil && string(name) == lock.Name() {
		return nil
	}

	if err := n.snaps.setLock(lock); err != nil {
		return fmt.Errorf("failed to encrypt Raft snapshots: %w", err)
	}
	if err := n.log.setLock(lock, n.store.rollback); err != nil {
		return fmt.Errorf("failed to encrypt Raft log: %w", err)
	}
	return n.log.Set(keyLock, []byte(lock.Name()))
}
