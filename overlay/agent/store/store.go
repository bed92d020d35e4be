// Package store persists a node's state in one bbolt file: its endpoints and records, the latest
// cluster state, and the node records of its peers.
package store

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/bbolt"

	"github.com/heddle-net/heddle/internal/disk"
	"github.com/heddle-net/heddle/internal/disk/autolock"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
	"github.com/heddle-net/heddle/overlay/agent/records"
	"github.com/heddle-net/heddle/overlay/plan/tunnel"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// Bucket names, and the keys in the bucket for single values.
var (
	endpointsBucket = []byte("endpoints") // endpoint ID → agent.Row
	recordsBucket   = []byte("records")   // network ID + endpoint ID → records.Statement
	countersBucket  = []byte("counters")  // network ID → records.Counter
	networksBucket  = []byte("networks")  // network ID → agent.NetworkLeases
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
	keyLock          = []byte("lock") // name of the key that encrypts the secrets
)

// secrets are the keys whose values are encrypted if autolock is on. The identity is already
// encrypted.
var secrets = [][]byte{keyClusterState, keyTunnels}

var buckets = [][]byte{endpointsBucket, recordsBucket, countersBucket, networksBucket, releasedBucket, valuesBucket}

const idLen = 32 // length of any ID; see overlay.ValidID

// version is the version of the file's layout (format "disk").
const version = 1

// Store is an open database file. It is safe for concurrent use, and every write is on disk when it
// returns. The store maintains a backup copy, which replaces the file if that is corrupt.
type Store struct {
	// Replaced is the reason why Open restored the file from its backup copy, or nil.
	Replaced error

	path         string
	lock         atomic.Pointer[autolock.Lock]
	clusterState atomic.Pointer[overlay.ClusterState] // caches the stored cluster state
	mu           sync.RWMutex                         // held to replace db
	db           *bbolt.DB
	changed      wake.Signal
	closeOnce    sync.Once
	stop         chan struct{}
	backupDone   chan struct{} // closed when the final backup copy is written
}

// Open opens or creates the file. It fails if another process has it open. A file whose identity is
// not owner's is treated as corrupt, provided that the backup copy is owner's.
func Open(path string, owner overlay.NodeID) (*Store, error) {
	backupOwner := copyOwner(path)
	if owner != backupOwner {
		owner = "" // the identity file may be the one that is wrong
	}
	db, reason, err := disk.Restore(path, verify(owner))
	if err != nil {
		return nil, err
	}
	s := &Store{
		Replaced: reason, path: path, db: db, changed: wake.New(), stop: make(chan struct{}),
		backupDone: make(chan struct{}),
	}
	if err := s.prepare(); err != nil {
		db.Close()
		return nil, err
	}
	// A full or read-only disk must not prevent the daemon from starting.
	_ = s.rebuildChecksums()
	if backupOwner == "" || reason != nil { // the copy is missing, or may have been discarded as corrupt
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
			select {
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
		pause = max(backupDelay, backupTimeDivisor*time.Since(start))
	}
}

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
		v := version
		if b := tx.Bucket(valuesBucket).Get(keyVersion); b != nil {
			if err := json.Unmarshal(b, &v); err != nil {
				return overlay.Errorf(overlay.Internal,
					"failed to read the version of the node's store: %w", err)
			}
		}
		if err := overlay.CheckVersion("disk", v); err != nil {
			return err
		}
		return put(tx, valuesBucket, keyVersion, v)
	})
}

// prepared reports whether the file already has the current layout.
func (s *Store) prepared() (ok bool) {
	_ = s.view(func(tx *bbolt.Tx) error {
		ok = true
		for _, b := range buckets {
			ok = ok && tx.Bucket(b) != nil
		}
		var v int
		ok = ok && json.Unmarshal(tx.Bucket(valuesBucket).Get(keyVersion), &v) == nil && v == version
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
	return overlay.Errorf(overlay.Internal,
		"failed to write %s to %s: %w; %s",
		what, s.path, err, advice)
}

// Close updates the backup copy and closes the file.
func (s *Store) Close() error {
	s.closeOnce.Do(func() { close(s.stop) })
	<-s.backupDone
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.db.Close()
}

// SaveIdentity stores a copy of the node's identity, in case the identity file becomes corrupt.
func (s *Store) SaveIdentity(id json.RawMessage) error { return s.save(keyIdentity, id) }

// LoadIdentity returns the stored identity, or nil.
func (s *Store) LoadIdentity() (id json.RawMessage, err error) {
	err = s.get(keyIdentity, &id)
	return id, err
}

// Leave deletes the cluster state and everything in cluster networks. It keeps node-local networks.
func (s *Store) Leave() error {
	o, err := s.LoadLocalNetworks()
	if err != nil {
		return err
	}
	local := map[overlay.NetworkID]bool{}
	for _, n := range o.Networks {
		local[n.ID] = true
	}
	err = s.update(func(tx *bbolt.Tx) error {
		return errors.Join(
			retain(tx, valuesBucket, func(k, _ []byte) bool {
				return bytes.Equal(k, keyVersion) || bytes.Equal(k, keyLocalNetworks)
			}),
			retain(tx, endpointsBucket, func(_, b []byte) bool {
				var r agent.Row
				return json.Unmarshal(b, &r) == nil && local[r.Network]
			}),
			retain(tx, recordsBucket,
				func(k, _ []byte) bool { return local[overlay.NetworkID(k[:min(len(k), idLen)])] }),
			retain(tx, countersBucket, func(k, _ []byte) bool { return local[overlay.NetworkID(k)] }),
			retain(tx, networksBucket, func(k, _ []byte) bool { return local[overlay.NetworkID(k)] }),
			retain(tx, releasedBucket, func(k, _ []byte) bool { return local[overlay.NetworkID(k)] }))
	})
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

func put(tx *bbolt.Tx, bucket, key []byte, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return set(tx, bucket, key, b)
}

// Load reads the local endpoints.
func (s *Store) Load() (agent.Saved, error) {
	out := agent.Saved{
		Counters: map[overlay.NetworkID]records.Counter{},
		Released: map[overlay.NetworkID][]overlay.GrantedRange{},
	}
	err := s.view(func(tx *bbolt.Tx) error {
		return errors.Join(
			tx.Bucket(endpointsBucket).ForEach(func(_, b []byte) error {
				var r agent.Row
				if err := json.Unmarshal(b, &r); err != nil {
					return err
				}
				out.Endpoints = append(out.Endpoints, r)
				return overlay.CheckVersion("disk", r.V)
			}),
			loadStatements(tx, &out.Records),
			tx.Bucket(countersBucket).ForEach(func(k, b []byte) error {
				var c records.Counter
				err := json.Unmarshal(b, &c)
				out.Counters[overlay.NetworkID(k)] = c
				return err
			}),
			tx.Bucket(networksBucket).ForEach(func(_, b []byte) error {
				var g agent.NetworkLeases
				err := json.Unmarshal(b, &g)
				out.Networks = append(out.Networks, g)
				return err
			}),
			tx.Bucket(releasedBucket).ForEach(func(k, b []byte) error {
				var ranges []overlay.GrantedRange
				err := json.Unmarshal(b, &ranges)
				out.Released[overlay.NetworkID(k)] = ranges
				return err
			}))
	})
	if err != nil {
		return out, overlay.Errorf(overlay.Internal, "failed to read the node's endpoints: %w", err)
	}
	return out, nil
}

// Save writes a change to the local endpoints atomically.
func (s *Store) Save(c agent.Change) error {
	err := s.update(func(tx *bbolt.Tx) error {
		if c.DeleteNetwork {
			return deleteNetwork(tx, c.Network)
		}
		for _, id := range c.Delete {
			if err := remove(tx, endpointsBucket, []byte(id)); err != nil {
				return err
			}
		}
		if c.Put != nil {
			if err := put(tx, endpointsBucket, []byte(c.Put.ID), c.Put); err != nil {
				return err
			}
		}
		for _, r := range c.Records {
			if err := putRecord(tx, r); err != nil {
				return err
			}
		}
		if c.Floor != (overlay.Version{}) {
			if err := dropRecordsUpTo(tx, c.Network, c.Floor); err != nil {
				return err
			}
		}
		if c.Released != nil {
			if err := put(tx, releasedBucket, []byte(c.Network), *c.Released); err != nil {
				return err
			}
		}
		if c.Grant != nil {
			if err := put(tx, networksBucket, []byte(c.Network), c.Grant); err != nil {
				return err
			}
		}
		return raiseCounter(tx, c.Network, c.Counter)
	})
	if err != nil {
		return s.writeError("the node's endpoints", err)
	}
	return nil
}

// putRecord keeps the higher version, because concurrent changes may be saved in any order.
func putRecord(tx *bbolt.Tx, r records.Statement) error {
	key := []byte(string(r.Network) + string(r.Endpoint))
	if b := tx.Bucket(recordsBucket).Get(key); b != nil {
		var old records.Statement
		if err := json.Unmarshal(b, &old); err != nil {
			return err
		}
		if old.Version().Compare(r.Version()) > 0 {
			return nil
		}
	}
	return put(tx, recordsBucket, key, r)
}

// dropRecordsUpTo deletes a network's records up to and including version floor.
func dropRecordsUpTo(tx *bbolt.Tx, id overlay.NetworkID, floor overlay.Version) error {
	var drop [][]byte
	c := tx.Bucket(recordsBucket).Cursor()
	for k, b := c.Seek([]byte(id)); bytes.HasPrefix(k, []byte(id)); k, b = c.Next() {
		var r records.Statement
		if err := json.Unmarshal(b, &r); err != nil {
			return err
		}
		if r.Version().Compare(floor) <= 0 {
			drop = append(drop, k)
		}
	}
	for _, k := range drop {
		if err := remove(tx, recordsBucket, k); err != nil {
			return err
		}
	}
	return nil
}

// raiseCounter keeps the higher counter, because concurrent changes may be saved in any order.
func raiseCounter(tx *bbolt.Tx, id overlay.NetworkID, c records.Counter) error {
	var old records.Counter
	if b := tx.Bucket(countersBucket).Get([]byte(id)); b != nil {
		if err := json.Unmarshal(b, &old); err != nil {
			return err
		}
	}
	if overlay.Version(old).Compare(overlay.Version(c)) >= 0 {
		return nil
	}
	return put(tx, countersBucket, []byte(id), c)
}

func deleteNetwork(tx *bbolt.Tx, id overlay.NetworkID) error {
	for _, b := range [][]byte{countersBucket, networksBucket, releasedBucket} {
		if err := remove(tx, b, []byte(id)); err != nil {
			return err
		}
	}
	var drop [][2][]byte
	_ = tx.Bucket(recordsBucket).ForEach(func(k, _ []byte) error {
		if overlay.NetworkID(k[:len(id)]) == id {
			drop = append(drop, [2][]byte{recordsBucket, k}, [2][]byte{endpointsBucket, k[len(id):]})
		}
		return nil
	})
	for _, d := range drop {
		if err := remove(tx, d[0], d[1]); err != nil {
			return err
		}
	}
	return nil
}

// SaveClusterState stores the cluster state.
func (s *Store) SaveClusterState(f *overlay.ClusterState) error {
	err := s.save(keyClusterState, markClusterState(f))
	if err == nil {
		s.clusterState.Store(f)
	}
	return err
}

// LoadClusterState returns the stored cluster state, or nil.
func (s *Store) LoadClusterState() (*overlay.ClusterState, error) {
	if f := s.clusterState.Load(); f != nil {
		return f, nil
	}
	var f *overlay.ClusterState
	if err := s.get(keyClusterState, &f); err != nil || f == nil {
		return nil, err
	}
	f.V = unmarked(f.V)
	if err := overlay.CheckVersion("facts", f.V); err != nil {
		return nil, err
	}
	s.clusterState.Store(f)
	return f, nil
}

// SaveNodes stores the peers' node records, so that the peers can be found when no manager is
// reachable.
func (s *Store) SaveNodes(n map[overlay.NodeID]overlay.SignedNode) error {
	return s.save(keyNodes, n)
}

// LoadNodes returns the stored node records.
func (s *Store) LoadNodes() (n map[overlay.NodeID]overlay.SignedNode, err error) {
	err = s.get(keyNodes, &n)
	return n, err
}

// LastNumber returns the last result of NextNumber, or 0.
func (s *Store) LastNumber() (n uint64, err error) {
	err = s.get(keyNumber, &n)
	return n, err
}

// NextNumber returns the next sequence number for this node's node record, which is greater than
// above. A number returned with an error may be returned again.
func (s *Store) NextNumber(above uint64) (n uint64, err error) {
	if err := s.get(keyNumber, &n); err != nil {
		return 0, err
	}
	n = max(n, above) + 1
	return n, s.save(keyNumber, n)
}

// SaveTunnelKeys stores this node's WireGuard keys.
func (s *Store) SaveTunnelKeys(k tunnel.Keys) error { return s.save(keyTunnels, k) }

// LoadTunnelKeys returns the stored WireGuard keys, or nil.
func (s *Store) LoadTunnelKeys() (k *tunnel.Keys, err error) {
	err = s.get(keyTunnels, &k)
	return k, err
}

// SaveLocalNetworks stores the node-local networks.
func (s *Store) SaveLocalNetworks(o localnet.State) error {
	return s.save(keyLocalNetworks, markLocalNetworks(o))
}

// LoadLocalNetworks returns the stored node-local networks.
func (s *Store) LoadLocalNetworks() (o localnet.State, err error) {
	if err := s.get(keyLocalNetworks, &o); err != nil || o.V == 0 {
		return o, err
	}
	o.V = unmarked(o.V)
	return o, overlay.CheckVersion("disk", o.V)
}

// SaveDocker stores the Docker plugin's state.
func (s *Store) SaveDocker(d docker.State) error { return s.save(keyDocker, d) }

// LoadDocker returns the Docker plugin's stored state.
func (s *Store) LoadDocker() (d docker.State, err error) {
	if err := s.get(keyDocker, &d); err != nil || d.V == 0 {
		return d, err
	}
	return d, overlay.CheckVersion("disk", d.V)
}

func (s *Store) save(key []byte, v any) error {
	b, err := json.Marshal(v) // outside the transaction, which blocks other writers
	if err == nil {
		err = s.update(func(tx *bbolt.Tx) error { return set(tx, valuesBucket, key, s.sealed(key, b)) })
	}
	if err != nil {
		return s.writeError(string(key), err)
	}
	return nil
}

func (s *Store) sealed(key, value []byte) []byte {
	if slices.ContainsFunc(secrets, func(k []byte) bool { return bytes.Equal(k, key) }) {
		return s.lock.Load().Seal(value)
	}
	return value
}

func (s *Store) get(key []byte, v any) error {
	err := s.view(func(tx *bbolt.Tx) error {
		b, err := s.lock.Load().Unseal(tx.Bucket(valuesBucket).Get(key))
		if b == nil || err != nil {
			return err
		}
		return json.Unmarshal(b, v)
	})
	if err != nil {
		return overlay.Errorf(overlay.Internal,
			"failed to read %s from the node's store: %w",
			key, err)
	}
	return nil
}

// Addresses are the node's addresses, as configured at init or join.
type Addresses struct {
	Advertise netip.Addr `json:"advertise"` // advertised for control traffic and gossip
	Listen    netip.Addr `json:"listen"`    // bind address
	DataPath  netip.Addr `json:"dataPath"`  // advertised VTEP
	// Underlay is the local address that corresponds to DataPath behind 1:1 NAT.
	Underlay netip.Addr `json:"underlay,omitzero"`
	// Link and DataLink are the interfaces that last had the Advertise and Local addresses.
	Link     string `json:"link,omitempty"`
	DataLink string `json:"dataLink,omitempty"`
	// LinkVirtual and DataLinkVirtual are set if those are tunnels, loopback devices or virtual bridges.
	LinkVirtual     bool `json:"linkVirtual,omitempty"`
	DataLinkVirtual bool `json:"dataLinkVirtual,omitempty"`
}

// Local returns the host's local data-path address.
func (a Addresses) Local() netip.Addr {
	if a.Underlay.IsValid() {
		return a.Underlay
	}
	return a.DataPath
}

// SaveAddresses stores the node's addresses.
func (s *Store) SaveAddresses(a Addresses) error { return s.save(keyAddresses, a) }

// LoadAddresses returns the node's stored addresses.
func (s *Store) LoadAddresses() (a Addresses, err error) {
	err = s.get(keyAddresses, &a)
	return a, err
}
