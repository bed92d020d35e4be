package store

import (
	"encoding/json"
	"errors"
	"runtime"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/agent/records"
)

// Load reads the local endpoints.
func (s *Store) Load() (agent.Saved, error) {
	saved := agent.Saved{
		Counters: map[overlay.NetworkID]records.Counter{},
		Released: map[overlay.NetworkID][]overlay.GrantedRange{},
	}

	err := s.view(func(tx txn) error {
		endpointsErr := forEachJSON(tx, endpointsBucket, func(_ []byte, row agent.Row) error {
			saved.Endpoints = append(saved.Endpoints, row)
			return overlay.CheckVersion("disk", row.V)
		})

		var recordsErr error
		saved.Records, recordsErr = loadStatements(tx)

		countersErr := forEachJSON(tx, countersBucket, func(id []byte, counter records.Counter) error {
			saved.Counters[overlay.NetworkID(id)] = counter
			return nil
		})
		networksErr := forEachJSON(tx, networksBucket, func(_ []byte, grant storedGrant) error {
			saved.Networks = append(saved.Networks, grant.decode())
			return nil
		})
		releasedErr := forEachJSON(tx, releasedBucket, func(id []byte, ranges []overlay.GrantedRange) error {
			saved.Released[overlay.NetworkID(id)] = ranges
			return nil
		})

		return errors.Join(endpointsErr, recordsErr, countersErr, networksErr, releasedErr)
	})
	if err != nil {
		return saved, overlay.Errorf(overlay.Internal, "failed to read the node's endpoints: %w", err)
	}
	return saved, nil
}

// LoadRetagged returns the local endpoints that have RuntimeTags.
func (s *Store) LoadRetagged() (rows []agent.Row, err error) {
	err = s.view(func(tx txn) error {
		return forEachJSON(tx, endpointsBucket, func(_ []byte, row agent.Row) error {
			if row.RuntimeTags != nil {
				rows = append(rows, row)
			}
			return nil
		})
	})
	return rows, err
}

// forEachJSON decodes each value in a bucket and passes it to visit. It stops at the first error.
func forEachJSON[T any](tx txn, bucket []byte, visit func(key []byte, value T) error) error {
	for key, encoded := range tx.scan(bucket, nil) {
		var value T
		if err := json.Unmarshal(encoded, &value); err != nil {
			return err
		}
		if err := visit(key, value); err != nil {
			return err
		}
	}
	return nil
}

// Save implements agent.Store.
func (s *Store) Save(change agent.Change) error {
	write := s.record
	switch {
	case change.Refusable && change.Released != nil: // another node may be waiting for the addresses
		write = s.update
	case change.Refusable:
		write = s.updateAboveReserve
	}

	if err := write(func(tx txn) error { return applyChange(tx, change) }); err != nil {
		return s.writeError("the node's endpoints", err)
	}
	return nil
}

func applyChange(tx txn, change agent.Change) error {
	if change.DeleteNetwork {
		deleteNetwork(tx, change.Network)
		return nil
	}

	for _, id := range change.Delete {
		tx.remove(endpointsBucket, []byte(id))
	}
	if change.Put != nil {
		if err := tx.put(endpointsBucket, []byte(change.Put.ID), change.Put); err != nil {
			return err
		}
	}

	for _, r := range change.Records {
		if err := putRecord(tx, r); err != nil {
			return err
		}
	}
	if change.Floor != (overlay.Version{}) {
		if err := dropRecordsUpTo(tx, change.Network, change.Floor); err != nil {
			return err
		}
	}

	if change.Released != nil {
		if err := tx.put(releasedBucket, []byte(change.Network), *change.Released); err != nil {
			return err
		}
	}
	if change.Grant != nil {
		if err := tx.put(networksBucket, []byte(change.Network), encodeGrant(*change.Grant)); err != nil {
			return err
		}
	}
	return raiseCounter(tx, change.Network, change.Counter)
}

// putRecord keeps the higher version, because concurrent changes may be saved in any order.
func putRecord(tx txn, r records.Statement) error {
	key := []byte(string(r.Network) + string(r.Endpoint))
	if b := tx.get(recordsBucket, key); b != nil {
		var old records.Statement
		if err := json.Unmarshal(b, &old); err != nil {
			return err
		}
		if old.Version().Compare(r.Version()) > 0 {
			return nil
		}
	}
	return tx.put(recordsBucket, key, r)
}

// dropRecordsUpTo deletes a network's records up to and including version floor.
func dropRecordsUpTo(tx txn, id overlay.NetworkID, floor overlay.Version) error {
	for k, b := range tx.scan(recordsBucket, []byte(id)) {
		var r records.Statement
		if err := json.Unmarshal(b, &r); err != nil {
			return err
		}
		if r.Version().Compare(floor) <= 0 {
			tx.remove(recordsBucket, k)
		}
	}
	return nil
}

// raiseCounter keeps the higher counter, because concurrent changes may be saved in any order.
func raiseCounter(tx txn, id overlay.NetworkID, counter records.Counter) error {
	var old records.Counter
	if b := tx.get(countersBucket, []byte(id)); b != nil {
		if err := json.Unmarshal(b, &old); err != nil {
			return err
		}
	}
	if overlay.Version(old).Compare(overlay.Version(counter)) >= 0 {
		return nil
	}
	return tx.put(countersBucket, []byte(id), counter)
}

// deleteNetwork deletes everything that is stored for a network. It finds the endpoints by their records.
func deleteNetwork(tx txn, id overlay.NetworkID) {
	for _, bucket := range [][]byte{countersBucket, networksBucket, releasedBucket} {
		tx.remove(bucket, []byte(id))
	}

	for key := range tx.scan(recordsBucket, []byte(id)) {
		tx.remove(recordsBucket, key)
		tx.remove(endpointsBucket, key[len(id):])
	}
}

// loadStatements decodes the stored records in parallel, because there may be thousands and startup
// waits for them.
func loadStatements(tx txn) ([]records.Statement, error) {
	var values [][]byte
	for _, v := range tx.scan(recordsBucket, nil) {
		values = append(values, v)
	}
	if len(values) == 0 {
		return nil, nil
	}

	statements := make([]records.Statement, len(values))
	workers := runtime.GOMAXPROCS(0)
	var group errgroup.Group
	for worker := range workers {
		group.Go(func() error {
			for i := worker; i < len(values); i += workers {
				if err := json.Unmarshal(values[i], &statements[i]); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return statements, group.Wait()
}
