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

	"github.com/heddle-net/heddle/internal/disk"
	"github.com/heddle-net/heddle/internal/disk/autolock"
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
		err := f.GetLog(i, l)
		if err == nil {
			l.Data, err = s.lock.Unseal(l.Data)
		}
		return err
	})
}

func (s *encryptedLog) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

func (s *encryptedLog) StoreLogs(all []*raft.Log) error {
	return s.use(func(f store) error { return f.StoreLogs(sealed(all, s.lock)) })
}

// sealed returns the entries as they are stored on disk.
func sealed(all []*raft.Log, lock *autolock.Lock) []*raft.Log {
	if lock == nil {
		return all
	}
	out := make([]*raft.Log, len(all))
	for i, l := range all {
		own := *l // the library keeps using l
		own.Data = lock.Seal(l.Data)
		out[i] = &own
	}
	return out
}

// setLock rewrites the log into a new encrypted file, so that no plaintext remains. m is the log's
// mark.
func (s *encryptedLog) setLock(lock *autolock.Lock, m *mark) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := s.path + ".new"
	if err := s.copyTo(next, lock); err != nil {
		return errors.Join(err, os.Remove(next))
	}
	if err := s.file.Close(); err != nil {
		return err
	}
	err := copyStableStore(s.path, next)
	if err == nil {
		m.clear() // the new file has lower transaction numbers
		err = os.Rename(next, s.path)
	}
	file, e := openFile(s.path)
	if err = errors.Join(err, e); err != nil {
		return err
	}
	s.file, s.lock = file, lock
	m.set()
	return nil
}

const copyBatchSize = 256 // entries

func (s *encryptedLog) copyTo(path string, lock *autolock.Lock) error {
	_ = os.Remove(path) // left by an interrupted copy
	to, err := openFile(path)
	if err != nil {
		return err
	}
	first, err := s.file.FirstIndex()
	last, e := s.file.LastIndex()
	err = errors.Join(err, e)
	for ; err == nil && first != 0 && first <= last; first += copyBatchSize {
		var some []*raft.Log
		for i := first; err == nil && i <= min(last, first+copyBatchSize-1); i++ {
			l := &raft.Log{}
			if err = s.file.GetLog(i, l); err == nil {
				l.Data, err = s.lock.Unseal(l.Data)
			}
			some = append(some, l)
		}
		if err == nil {
			err = to.StoreLogs(sealed(some, lock))
		}
	}
	return errors.Join(err, to.Close())
}

// copyStableStore copies the stable store, which holds the term and vote, between log files.
func copyStableStore(from, to string) error {
	settings := []byte("conf") // the library's bucket name
	return withFile(from, func(old *bbolt.DB) error {
		return withFile(to, func(next *bbolt.DB) error {
			return old.View(func(r *bbolt.Tx) error {
				return next.Update(func(w *bbolt.Tx) error {
					return r.Bucket(settings).ForEach(w.Bucket(settings).Put)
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

func (s *encryptedSnapshots) locked() *autolock.Lock {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lock
}

func (s *encryptedSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	m, r, err := s.SnapshotStore.Open(id)
	if err != nil {
		return nil, nil, err
	}
	b, err := io.ReadAll(r)
	if err = errors.Join(err, r.Close()); err == nil {
		b, err = s.locked().Unseal(b)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("failed to read snapshot %s: %w", id, err)
	}
	m.Size = int64(len(b)) // receivers use it to find the end
	return m, io.NopCloser(bytes.NewReader(b)), nil
}

func (s *encryptedSnapshots) Create(
	version raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64,
	t raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(version, index, term, c, at, t)
	if lock := s.locked(); lock != nil && err == nil {
		return &encryptingSink{SnapshotSink: sink, lock: lock}, nil
	}
	return sink, err
}

// encryptingSink buffers a snapshot and encrypts it on Close.
type encryptingSink struct {
	raft.SnapshotSink
	lock  *autolock.Lock
	plain bytes.Buffer
}

func (s *encryptingSink) Write(b []byte) (int, error) { return s.plain.Write(b) }

func (s *encryptingSink) Close() error {
	if _, err := s.SnapshotSink.Write(s.lock.Seal(s.plain.Bytes())); err != nil {
		return errors.Join(err, s.Cancel())
	}
	return s.SnapshotSink.Close()
}

// setLock rewrites the newest snapshot with encryption and removes the others.
func (s *encryptedSnapshots) setLock(lock *autolock.Lock) error {
	old, err := s.List()
	if err != nil || len(old) == 0 {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.lock = lock
		return err
	}
	m, r, err := s.Open(old[0].ID)
	if err != nil {
		return err
	}
	s.mu.Lock()
	s.lock = lock
	s.mu.Unlock()
	_, noTransport := raft.NewInmemTransport("")
	sink, err := s.Create(m.Version, m.Index, m.Term, m.Configuration, m.ConfigurationIndex,
		noTransport)
	if err != nil {
		return err
	}
	if _, err := io.Copy(sink, r); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	if err := sink.Close(); err != nil {
		return err
	}
	for _, m := range old {
		err = errors.Join(err, os.RemoveAll(filepath.Join(s.dir, "snapshots", m.ID)))
	}
	return err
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
	if err := n.log.setLock(lock, n.store.mark); err != nil {
		return fmt.Errorf("failed to encrypt Raft log: %w", err)
	}
	return n.log.Set(keyLock, []byte(lock.Name()))
}
