// Package immutable provides a persistent map. An update returns a new map that shares structure
// with the old one, so its cost depends on the number of changes rather than on the size of the
// map.
package immutable

import (
	"bytes"
	"encoding/json"
	"iter"
	"maps"

	"github.com/google/btree"
)

// Map is an immutable map. The zero value is empty. It is safe for concurrent use, and is encoded
// in JSON like a Go map.
type Map[K ~string, V any] struct{ tree *btree.BTreeG[entry[K, V]] }

// entry holds its value by pointer, so that an update copies little.
type entry[K ~string, V any] struct {
	key   K
	value *V
}

const degree = 16 // half the maximum number of entries in a tree node

// Of returns a Map with the entries of m.
func Of[K ~string, V any](m map[K]V) Map[K, V] { return Map[K, V]{}.With(nil, maps.All(m)) }

// With returns a copy of m with the keys in deleted removed and then entries inserted.
func (m Map[K, V]) With(deleted []K, entries iter.Seq2[K, V]) Map[K, V] {
	var next *btree.BTreeG[entry[K, V]]
	if m.tree == nil {
		next = btree.NewG(degree, func(a, b entry[K, V]) bool { return a.key < b.key })
	} else {
		old := *m.tree // Clone writes to its receiver, which others may be reading
		next = old.Clone()
	}

	for _, k := range deleted {
		next.Delete(entry[K, V]{key: k})
	}
	for k, v := range entries {
		next.ReplaceOrInsert(entry[K, V]{key: k, value: &v})
	}
	return Map[K, V]{tree: next}
}

// ByKey returns an iterator over values, each paired with its key.
func ByKey[K ~string, V any](values []V, key func(V) K) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		for _, v := range values {
			if !yield(key(v), v) {
				return
			}
		}
	}
}

// Get returns the value for k and reports whether it exists.
func (m Map[K, V]) Get(k K) (v V, ok bool) {
	if m.tree == nil {
		return v, false
	}
	e, ok := m.tree.Get(entry[K, V]{key: k})
	if ok {
		v = *e.value
	}
	return v, ok
}

// At returns the value for k, or the zero value.
func (m Map[K, V]) At(k K) V {
	v, _ := m.Get(k)
	return v
}

// Len returns the number of entries.
func (m Map[K, V]) Len() int {
	if m.tree == nil {
		return 0
	}
	return m.tree.Len()
}

// IsZero reports whether the map is empty. It supports JSON's omitzero.
func (m Map[K, V]) IsZero() bool { return m.Len() == 0 }

// All returns an iterator over the entries in key order.
func (m Map[K, V]) All() iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		if m.tree != nil {
			m.tree.Ascend(func(e entry[K, V]) bool { return yield(e.key, *e.value) })
		}
	}
}

// MarshalJSON encodes the map as a JSON object.
func (m Map[K, V]) MarshalJSON() ([]byte, error) {
	if m.tree == nil {
		return []byte("null"), nil
	}

	var b bytes.Buffer
	var err error
	enc := json.NewEncoder(&b)
	b.WriteByte('{')
	m.tree.Ascend(func(e entry[K, V]) bool {
		if isFirst := b.Len() == 1; !isFirst {
			b.WriteByte(',')
		}
		if err = enc.Encode(string(e.key)); err != nil {
			return false
		}
		b.WriteByte(':')
		err = enc.Encode(e.value)
		return err == nil
	})
	b.WriteByte('}')
	return b.Bytes(), err
}

// UnmarshalJSON decodes a JSON object.
func (m *Map[K, V]) UnmarshalJSON(b []byte) error {
	var entries map[K]V
	if err := json.Unmarshal(b, &entries); err != nil {
		return err
	}
	if entries != nil { // null leaves m unchanged
		*m = Of(entries)
	}
	return nil
}
