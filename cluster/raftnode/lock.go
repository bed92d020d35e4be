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

// lockedLog is a log whose commands are encrypted where it has a lock, which it can get while it is
// in use. What is no command, as the term and the vote, is no secret.
type lockedLog struct {
	path string
	mu   sync.RWMutex // held to replace the file
	file store
	lock *autolock.Lock
}

func (s *lockedLog) FirstIndex() (uint64, error) { return read(s, store.FirstIndex) }
func (s *lockedLog) LastIndex() (uint64, error)  { return read(s, store.LastIndex) }

func (s *lockedLog) Get(k []byte) ([]byte, error) {
	return read(s, func(f store) ([]byte, error) { return f.Get(k) })
}

func (s *lockedLog) GetUint64(k []byte) (uint64, error) {
	return read(s, func(f store) (uint64, error) { return f.GetUint64(k) })
}

func read[T any](s *lockedLog, get func(store) (T, error)) (T, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return get(s.file)
}

func (s *lockedLog) Set(k, v []byte) error {
	return s.use(func(f store) error { return f.Set(k, v) })
}

func (s *lockedLog) SetUint64(k []byte, v uint64) error {
	return s.use(func(f store) error { return f.SetUint64(k, v) })
}

func (s *lockedLog) DeleteRange(lo, hi uint64) error {
	return s.use(func(f store) error { return f.DeleteRange(lo, hi) })
}

func (s *lockedLog) Close() error { return s.use(store.Close) }

func (s *lockedLog) use(do func(store) error) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return do(s.file)
}

func (s *lockedLog) GetLog(i uint64, l *raft.Log) error {
	return s.use(func(f store) error {
		err := f.GetLog(i, l)
		if err == nil {
			l.Data, err = s.lock.Unseal(l.Data)
		}
		return err
	})
}

func (s *lockedLog) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

func (s *lockedLog) StoreLogs(all []*raft.Log) error {
	return s.use(func(f store) error { return f.StoreLogs(sealed(all, s.lock)) })
}

// sealed are entries as the disk has them.
func sealed(all []*raft.Log, lock *autolock.Lock) []*raft.Log {
	if lock == nil {
		return all
	}
	out := make([]*raft.Log, len(all))
	for i, l := range all {
		own := *l // the library goes on with l
		own.Data = lock.Seal(l.Data)
		out[i] = &own
	}
	return out
}

// setLock writes the file anew with its commands encrypted, so that nothing of before stays in it.
// mark is that of the log.
func (s *lockedLog) setLock(lock *autolock.Lock, m *mark) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := s.path + ".new"
	if err := s.copyTo(next, lock); err != nil {
		return errors.Join(err, os.Remove(next))
	}
	if err := s.file.Close(); err != nil {
		return err
	}
	err := copySettings(s.path, next)
	if err == nil {
		m.clear() // the numbers of the new file's transactions are lower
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

const copiedAtOnce = 256 // entries

func (s *lockedLog) copyTo(path string, lock *autolock.Lock) error {
	_ = os.Remove(path) // of a copy that was not finished
	to, err := openFile(path)
	if err != nil {
		return err
	}
	first, err := s.file.FirstIndex()
	last, e := s.file.LastIndex()
	err = errors.Join(err, e)
	for ; err == nil && first != 0 && first <= last; first += copiedAtOnce {
		var some []*raft.Log
		for i := first; err == nil && i <= min(last, first+copiedAtOnce-1); i++ {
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

// copySettings copies all that a log's file has beside the log, as the term and the vote.
func copySettings(from, to string) error {
	settings := []byte("conf") // as the library calls them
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

// lockedSnapshots are encrypted where there is a lock.
type lockedSnapshots struct {
	raft.SnapshotStore
	dir  string
	mu   sync.Mutex
	lock *autolock.Lock
}

func (s *lockedSnapshots) locked() *autolock.Lock {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lock
}

func (s *lockedSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	m, r, err := s.SnapshotStore.Open(id)
	if err != nil {
		return nil, nil, err
	}
	b, err := io.ReadAll(r)
	if err = errors.Join(err, r.Close()); err == nil {
		b, err = s.locked().Unseal(b)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("read snapshot %s: %w", id, err)
	}
	m.Size = int64(len(b)) // by which other managers know its end
	return m, io.NopCloser(bytes.NewReader(b)), nil
}

func (s *lockedSnapshots) Create(
	version raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64,
	t raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(version, index, term, c, at, t)
	if lock := s.locked(); lock != nil && err == nil {
		return &lockedSink{SnapshotSink: sink, lock: lock}, nil
	}
	return sink, err
}

// lockedSink encrypts a snapshot when it is whole.
type lockedSink struct {
	raft.SnapshotSink
	lock  *autolock.Lock
	plain bytes.Buffer
}

func (s *lockedSink) Write(b []byte) (int, error) { return s.plain.Write(b) }

func (s *lockedSink) Close() error {
	if _, err := s.SnapshotSink.Write(s.lock.Seal(s.plain.Bytes())); err != nil {
		return errors.Join(err, s.Cancel())
	}
	return s.SnapshotSink.Close()
}

// setLock writes the newest snapshot anew, encrypted, and removes the others.
func (s *lockedSnapshots) setLock(lock *autolock.Lock) error {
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
	_, nowhere := raft.NewInmemTransport("")
	sink, err := s.Create(m.Version, m.Index, m.Term, m.Configuration, m.ConfigurationIndex,
		nowhere)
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

// keyLock is where the log's file says with which lock all of it, and all snapshots, are encrypted.
var keyLock = []byte("heddle/lock")

// SetLock encrypts what a manager has on its disk from now on, and what it has there already.
func SetLock(n *Node, lock *autolock.Lock) error {
	if name, err := n.store.Get(keyLock); err == nil && string(name) == lock.Name() {
		return nil
	}
	if err := n.snaps.setLock(lock); err != nil {
		return fmt.Errorf("encrypt the managers' snapshots: %w", err)
	}
	if err := n.log.setLock(lock, n.store.mark); err != nil {
		return fmt.Errorf("encrypt the managers' log: %w", err)
	}
	return n.log.Set(keyLock, []byte(lock.Name()))
}
