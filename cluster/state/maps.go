package state

import (
	"cmp"
	"maps"
	"slices"
)

// cowMap is a copy-on-write map.
type cowMap[K comparable, V any] struct {
	rows   map[K]V // read it directly, but write through edit unless it was never shared
	shared bool
}

func newCowMap[K comparable, V any]() cowMap[K, V] { return cowMap[K, V]{rows: map[K]V{}} }

// share returns the map for reading. The next edit copies it.
func (c *cowMap[K, V]) share() map[K]V {
	c.shared = true
	return c.rows
}

// edit returns the map for writing.
func (c *cowMap[K, V]) edit() map[K]V {
	if c.shared {
		c.rows = maps.Clone(c.rows)
		c.shared = false
	}
	return c.rows
}

// cloneNonNil returns a non-nil copy of m.
func cloneNonNil[K comparable, V any](m map[K]V) map[K]V {
	clone := make(map[K]V, len(m))
	maps.Copy(clone, m)
	return clone
}

// clonedWith returns a copy of m with k set to v.
func clonedWith[K comparable, V any](m map[K]V, k K, v V) map[K]V {
	clone := make(map[K]V, len(m)+1)
	maps.Copy(clone, m)
	clone[k] = v
	return clone
}

// clonedWithout returns a non-nil copy of m without k.
func clonedWithout[K comparable, V any](m map[K]V, k K) map[K]V {
	clone := cloneNonNil(m)
	delete(clone, k)
	return clone
}

// sortedKeys returns the keys of m in order, so that a loop over them is deterministic.
func sortedKeys[K cmp.Ordered, V any](m map[K]V) []K {
	return slices.Sorted(maps.Keys(m))
}

// sortedValues returns the values of m in the order of their keys.
func sortedValues[K cmp.Ordered, V any](m map[K]V) (values []V) {
	for _, k := range sortedKeys(m) {
		values = append(values, m[k])
	}
	return values
}
