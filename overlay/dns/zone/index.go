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
	owner  *byte // token of the edit that may modify the branch
	leaves [leavesPerBranch][]entry[K]
}

type entry[K comparable] struct {
	key    K
	record *overlay.Record
}

const (
	fanout          = 64 // branches per index
	leavesPerBranch = fanout / 2
)

func branchIndex(hash uint32) uint32 { return hash % fanout }
func leafIndex(hash uint32) uint32   { return hash / fanout % leavesPerBranch }

// find returns the records with the given key.
func (x *index[K]) find(key K, hash uint32) iter.Seq[*overlay.Record] {
	return func(yield func(*overlay.Record) bool) {
		b := x.branches[branchIndex(hash)]
		if b == nil {
			return
		}
		for _, e := range b.leaves[leafIndex(hash)] {
			if e.key == key && !yield(e.record) {
				return
			}
		}
	}
}

// edit is a single-use, copy-on-write modification of an index.
type edit[K comparable] struct {
	result *index[K]
	token  *byte // identifies the edit; a pointer to the edit itself would keep all older indexes alive
}

func (x *index[K]) edit() *edit[K] {
	copied := *x
	return &edit[K]{result: &copied, token: new(byte)}
}

// leaf returns the bucket for a hash, first copying its branch if the edit does not own it.
func (e *edit[K]) leaf(hash uint32) *[]entry[K] {
	i := branchIndex(hash)
	b := e.result.branches[i]
	switch {
	case b == nil:
		b = &branch[K]{owner: e.token}
	case b.owner != e.token:
		copied := *b
		copied.owner = e.token
		b = &copied
	}

	e.result.branches[i] = b
	return &b.leaves[leafIndex(hash)]
}

func (e *edit[K]) add(key K, hash uint32, r *overlay.Record) {
	leaf := e.leaf(hash)
	*leaf = append(slices.Clip(*leaf), entry[K]{key: key, record: r})
}

// remove deletes the entries for key that have the same endpoint and owner as r.
func (e *edit[K]) remove(key K, hash uint32, r *overlay.Record) {
	leaf := e.leaf(hash)
	*leaf = slices.DeleteFunc(slices.Clone(*leaf), func(old entry[K]) bool {
		return old.key == key && old.record.Endpoint == r.Endpoint && old.record.Owner == r.Owner
	})
}

// hashOf returns an FNV-1a hash of key.
func hashOf[K string | []byte](key K) uint32 {
	const offsetBasis, prime = 2166136261, 16777619
	h := uint32(offsetBasis)
	for i := range len(key) {
		h = (h ^ uint32(key[i])) * prime
	}
	return h ^ h>>15 // FNV's low bits depend little on the first bytes
}
