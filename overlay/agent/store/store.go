// Package store persists a node's state in one bbolt file: its endpoints and records, the latest
// cluster state, and the node records of its peers.
package store

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"github.com/heddle-net/heddle/internal/disk"
	"github.com/heddle-net/heddle/internal/disk/autolock"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
)

// Bucket names, and the keys in the bucket for single values.
var (
	endpointsBucket = []byte("endpoints") // endpoint ID → agent.Row
	recordsBucket   = []byte("records")   // network ID + endpoint ID → records.Statement
	countersBucket  = []byte("counters")  // network ID → records.Counter
	networksBucket  = []byte("networks")  // network ID → storedGrant
	releasedBucket  = []byte("barred")    // network ID → released []overlay.GrantedRange
	valuesBucket    = []byte("single")

	keyVersion       = []byte("v")
	keyClusterState  = []byte("facts")
	keyNodes         = []byte("nodes")
	keyNumber        = []byte("number")
	keyAddresses     = []byte("addresses")
	keyTunnels       = []byte("wireguard")
	keyLocalNetworks = []byte("own")
	keyDocker        = []byte("docker")
	keyIdentity      = []byte("identity")
	keyJoinToken     = []byte("join-token")
	keyLock          = []byte("lock") // name of the key that encrypts the secrets
)

// describeKey returns the name of a key's value for error messages. Keys are part of the file format, so
// some keep names that mean nothing to a user.
func describeKey(key []byte) string {
	switch string(key) {
	case string(keyClusterState):
		return "the cluster state"
	case string(keyLocalNetworks):
		return "the node-local networks"
	case string(keyNumber):
		return "the node record's sequence number"
	}
	return string(key)
}

// secrets are the keys whose values are encrypted if autolock is on. The identity is already
// encrypted.
var secrets = [][]byte{keyClusterState, keyTunnels}

// buckets are the buckets that the checksums cover.
var buckets = [][]byte{
	endpointsBucket, recordsBucket, countersBucket, networksBucket, releasedBucket, valuesBucket,
}

const idLen = 32 // length of any ID; see overlay.ValidID

// version is the version of the file's layout (format "disk").
const version = 1

// Store is an open database file. It is safe for concurrent use, and every save is on disk when it
// returns. The store maintains a backup copy, which replaces the file if that is corrupt.
type Store struct {
	// Replaced is the reason why Open restored the file from its backup copy, or nil.
	Replaced error

	path         string
	lock         atomic.Pointer[autolock.Lock]
	clusterState atomic.Pointer[overlay.ClusterState] // caches the stored cluster state
	journal      journal
	audit        auditLog

	mu sync.RWMutex // held to replace db
	db *bbolt.DB

	changed    wake.Signal
	closeOnce  sync.Once
	stop       chan struct{}
	backupDone chan struct{} // closed when the final backup copy is written
}

// Open opens or creates the file. It fails if another process has it open. A file whose identity is
// not owner's is treated as corrupt, provided that the backup copy is owner's.
func Open(path string, owner overlay.NodeID) (*Store, error) {
	backupOwner := ownerOfBackup(path)
	if owner != backupOwner {
		owner = "" // the identity file may be the one that is wrong
	}
	db, replaced, err := disk.OpenOrRestore(path, verify(owner))
	if err != nil {
		return nil, err
	}

	s := &Store{
		Replaced:   replaced,
		path:       path,
		journal:    journal{path: path + journalSuffix},
		audit:      auditLog{path: path + auditSuffix},
		db:         db,
		changed:    wake.New(),
		stop:       make(chan struct{}),
		backupDone: make(chan struct{}),
	}
	if err := s.prepare(); err != nil {
		db.Close()
		return nil, err
	}

	// A full or read-only disk must not prevent the daemon from starting.
	_ = s.rebuildChecksums()
	if backupOwner == "" || replaced != nil { // the copy is missing, or may have been discarded as corrupt
		_ = disk.Copy(db)
	}
	go s.runBackups()
	return s, nil
}

// The backup copy is written backupDelay after a change, and takes at most 1/backupTimeDivisor of
// the time.
const (
	backupDelay       = time.Second
	backupTimeDivisor = 20
)

// runBackups updates the backup copy until Close. A failed update is retried after the next change.
func (s *Store) runBackups() {
	defer close(s.backupDone)
	pause := backupDelay
	for {
		select {
		case <-s.changed:
		case <-s.stop:
			select { // write one last copy if a change is pending
			case <-s.changed:
			default:
				return
			}
		}

		select {
		case <-time.After(pause):
		case <-s.stop:
		}

		start := time.Now()
		s.mu.RLock()
		_ = disk.Copy(s.db)
		s.mu.RUnlock()
		_ = s.FlushAuditEvents() // the change shows that the disk works again
		pause = max(backupDelay, backupTimeDivisor*time.Since(start))
	}
}

// prepare creates the buckets of a new file, and rejects a file with an unsupported layout.
func (s *Store) prepare() error {
	if s.prepared() {
		return nil // avoid a write, so that the daemon starts on a full disk
	}

	return s.update(func(tx *bbolt.Tx) error {
		for _, b := range append(buckets, checksumsBucket) {
			if _, err := tx.CreateBucketIfNotExists(b); err != nil {
				return err
			}
		}

		fileVersion := version
		if b := tx.Bucket(valuesBucket).Get(keyVersion); b != nil {
			if err := json.Unmarshal(b, &fileVersion); err != nil {
				return overlay.Errorf(overlay.Internal,
					"failed to read the version of the node's store: %w", err)
			}
		}
		if err := overlay.CheckVersion("disk", fileVersion); err != nil {
			return err
		}
		return put(tx, valuesBucket, keyVersion, fileVersion)
	})
}

// prepared reports whether the file already has the current layout.
func (s *Store) prepared() (ok bool) {
	_ = s.view(func(tx *bbolt.Tx) error {
		for _, name := range buckets {
			if tx.Bucket(name) == nil {
				return nil
			}
		}

		var fileVersion int
		err := json.Unmarshal(tx.Bucket(valuesBucket).Get(keyVersion), &fileVersion)
		ok = err == nil && fileVersion == version
		return nil
	})
	return ok
}

// writeError wraps the error of a failed write with a suggested fix.
func (s *Store) writeError(what string, err error) error {
	advice := "check the disk"
	if errors.Is(err, syscall.ENOSPC) {
		advice = "free some disk space and try again"
	}
	return overlay.Errorf(overlay.Internal, "failed to write %s to %s: %w; %s", what, s.path, err, advice)
}

// Close updates the backup copy and closes the file.
func (s *Store) Close() error {
	s.closeOnce.Do(func() { close(s.stop) })
	<-s.backupDone
	_ = s.FlushAuditEvents() // SaveAuditEvent has reported the cause

	s.mu.Lock()
	defer s.mu.Unlock()
	return s.db.Close()
}

// Leave deletes the cluster state, the audit events and everything in cluster networks. It keeps
// node-local networks, and the settings of containers, which outlive the membership.
func (s *Store) Leave() error {
	localState, err := s.LoadLocalNetworks()
	if err != nil {
		return err
	}
	isLocal := map[overlay.NetworkID]bool{}
	for _, n := range localState.Networks {
		isLocal[n.ID] = true
	}

	keepValue := func(k, _ []byte) bool {
		return bytes.Equal(k, keyVersion) || bytes.Equal(k, keyLocalNetworks) || bytes.Equal(k, keyDocker)
	}
	keepEndpoint := func(_, v []byte) bool {
		var row agent.Row
		return json.Unmarshal(v, &row) == nil && isLocal[row.Network]
	}
	keepRecord := func(k, _ []byte) bool { return isLocal[overlay.NetworkID(k[:min(len(k), idLen)])] }
	keepNetwork := func(k, _ []byte) bool { return isLocal[overlay.NetworkID(k)] }

	err = s.update(func(tx *bbolt.Tx) error {
		return errors.Join(
			retain(tx, valuesBucket, keepValue),
			retain(tx, endpointsBucket, keepEndpoint),
			retain(tx, recordsBucket, keepRecord),
			retain(tx, countersBucket, keepNetwork),
			retain(tx, networksBucket, keepNetwork),
			retain(tx, releasedBucket, keepNetwork),
		)
	})
	if err == nil {
		err = errors.Join(s.journal.clear(), s.audit.clear())
	}
	if err != nil {
		return overlay.Errorf(overlay.Internal, "failed to clear the node's store: %w", err)
	}

	s.UseLock(nil)
	s.clusterState.Store(nil)
	return nil
}

// retain deletes the entries of a bucket for which keep returns false.
func retain(tx *bbolt.Tx, bucket []byte, keep func(k, v []byte) bool) error {
	var drop [][]byte
	_ = tx.Bucket(bucket).ForEach(func(k, v []byte) error {
		if !keep(k, v) {
			drop = append(drop, k)
		}
		return nil
	})

	for _, k := range drop {
		if err := remove(tx, bucket, k); err != nil {
			return err
		}
	}
	return nil
}

// put stores v as JSON.
func put(tx *bbolt.Tx, bucket, key []byte, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return putRaw(tx, bucket, key, b)
}

// save stores v as JSON under a key of valuesBucket.
func (s *Store) save(key []byte, v any) error {
	encoded, err := json.Marshal(v) // outside the transaction, which blocks other writers
	if err == nil {
		err = s.update(func(tx *bbolt.Tx) error { return putRaw(tx, valuesBucket, key, s.sealed(key, encoded)) })
	}
	if err != nil {
		return s.writeError(describeKey(key), err)
	}
	return nil
}

// sealed returns a value as it is stored: encrypted if it is a secret and autolock is on.
func (s *Store) sealed(key, value []byte) []byte {
	if slices.ContainsFunc(secrets, func(k []byte) bool { return bytes.Equal(k, key) }) {
		return s.lock.Load().Seal(value)
	}
	return value
}

// get decodes the value that save stored under key into v. It leaves v unchanged if there is none.
func (s *Store) get(key []byte, v any) error {
	err := s.view(func(tx *bbolt.Tx) error {
		encoded, err := s.lock.Load().Unseal(tx.Bucket(valuesBucket).Get(key))
		if encoded == nil || err != nil {
			return err
		}
		return json.Unmarshal(encoded, v)
	})
	if err != nil {
		return overlay.Errorf(overlay.Internal, "failed to read %s from the node's store: %w", describeKey(key), err)
	}
	return nil
}

// update runs a write transaction. If the file was opened read-only, it tries to reopen it for
// writing.
func (s *Store) update(change func(*bbolt.Tx) error) error {
	err := s.write(change)
	if errors.Is(err, berrors.ErrDatabaseReadOnly) && s.reopen() == nil {
		err = s.write(change)
	}
	if err == nil {
		s.changed.Send()
	}
	return err
}

// write runs a write transaction, and notes that the checksums cover it.
func (s *Store) write(change func(*bbolt.Tx) error) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.db.Update(func(tx *bbolt.Tx) error {
		if err := change(tx); err != nil {
			return err
		}
		if b := tx.Bucket(checksumsBucket); b != nil {
			return b.Put(keyLastTx, binary.BigEndian.AppendUint64(nil, uint64(tx.ID())))
		}
		return nil
	})
}

func (s *Store) view(read func(*bbolt.Tx) error) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.db.View(read)
}

// reopen reopens the file for writing, if that is now possible.
func (s *Store) reopen() error {
	s.mu.Lock()
	defer s.mu.Unlock()

	f, err := os.OpenFile(s.path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Close(), s.db.Close()); err != nil {
		return err
	}

	db, err := disk.Open(s.path)
	if err == nil {
		s.db = db
	}
	return err
}
