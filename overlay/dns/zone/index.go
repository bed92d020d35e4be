package zone

import (
	"iter"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// index is an immutable multimap from keys to records. An edit copies only the parts that it
// touches, so its cost barely depends on the number of records.
type index[K comparable] struct{ branches [fanout]*branch[K] }

// branch holds the entries whose hashes have the same low bits.
type branch[K comparable] struct {
	owner  *byte // mark of the edit that may modify the branch
	leaves [fanout / 2][]entry[K]
}

type entry[K comparable] struct {
	key    K
	record *overlay.Record
}

const fanout = 64

// find returns the records with the given key.
func (x *index[K]) find(key K, hash uint32) iter.Seq[*overlay.Record] {
	return func(yield func(*overlay.Record) bool) {
		b := x.branches[hash%fanout]
		if b == nil {
			return
		}
		for _, e := range b.leaves[hash/fanout%(fanout/2)] {
			if e.key == key && !yield(e.record) {
				return
			}
		}
	}
}

// edit is a single-use, copy-on-write modification of an index.
type edit[K comparable] struct {
	result *index[K]
	mark   *byte // identifies the edit; a pointer to the edit itself would keep all older indexes alive
}

func (x *index[K]) edit() *edit[K] {
	copied := *x
	return &edit[K]{&copied, new(byte)}
}

// leaf returns the bucket for a hash, first copying its branch if the edit does not own it.
func (e *edit[K]) leaf(hash uint32) *[]entry[K] {
	b := &e.result.branches[hash%fanout]
	switch {
	case *b == nil:
		*b = &branch[K]{owner: e.mark}
	case (*b).owner != e.mark:
		copied := **b
		copied.owner = e.mark
		*b = &copied
	}
	return &(*b).leaves[hash/fanout%(fanout/2)]
}

func (e *edit[K]) add(key K, hash uint32, r *overlay.Record) {
	l := e.leaf(hash)
	*l = append(slices.Clip(*l), entry[K]{key, r})
}

// remove deletes the entries for key that have the same endpoint and owner as r.
func (e *edit[K]) remove(key K, hash uint32, r *overlay.Record) {
	l := e.leaf(hash)
	*l = slices.DeleteFunc(slices.Clone(*l), func(o entry[K]) bool {
		return o.key == key && o.record.Endpoint == r.Endpoint && o.record.Owner == r.Owner
	})
}

// hashOf returns an FNV-1a hash of key.
func hashOf[K string | []byte](key K) uint32 {
	h := uint32(2166136261)
	for i := range len(key) {
		h = (h ^ uint32(key[i])) * 16777619
	}
	return h ^ h>>15 // FNV's low bits depend little on the first bytes
}
