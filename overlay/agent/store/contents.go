package store

import (
	"encoding/json"
	"iter"
	"slices"
	"strings"
)

// contents holds values by "bucket/key". In a set of changes, an empty value is a deletion. A value is
// never modified, only replaced.
type contents map[string][]byte

func nameOf(bucket, key []byte) string { return string(bucket) + "/" + string(key) }

func (c contents) apply(changes contents) {
	for name, value := range changes {
		if len(value) == 0 {
			delete(c, name)
		} else {
			c[name] = value
		}
	}
}

// txn reads the store's contents in memory, and collects changes without applying them.
type txn struct{ base, changes contents }

func (tx txn) get(bucket, key []byte) []byte {
	name := nameOf(bucket, key)
	if value, isChanged := tx.changes[name]; isChanged {
		return value
	}
	return tx.base[name]
}

// put stores v as JSON.
func (tx txn) put(bucket, key []byte, v any) error {
	encoded, err := json.Marshal(v)
	if err == nil {
		tx.putRaw(bucket, key, encoded)
	}
	return err
}

func (tx txn) putRaw(bucket, key, value []byte) { tx.changes[nameOf(bucket, key)] = value }
func (tx txn) remove(bucket, key []byte)        { tx.putRaw(bucket, key, nil) }

// scan yields, in order, a bucket's keys that have a prefix, and their values. The loop may remove them.
func (tx txn) scan(bucket, prefix []byte) iter.Seq2[[]byte, []byte] {
	var names []string
	start := nameOf(bucket, prefix)
	for _, layer := range []contents{tx.base, tx.changes} {
		for name := range layer {
			if strings.HasPrefix(name, start) {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	names = slices.Compact(names)

	return func(yield func(key, value []byte) bool) {
		for _, name := range names {
			key := []byte(name[len(bucket)+1:])
			if value := tx.get(bucket, key); value != nil && !yield(key, value) {
				return
			}
		}
	}
}
