package fastpath

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
)

type entry[K, V comparable] struct {
	key   K
	value V
}

// table is an eBPF hash map and the entries last written to it.
type table[K, V comparable] struct {
	*ebpf.Map
	entries []entry[K, V]
	leftOut int // desired entries that do not fit
}

// set writes the entries that changed. It is fast if want shares a long prefix and suffix with the
// previous entries.
func (t *table[K, V]) set(want []entry[K, V]) error {
	t.leftOut = max(0, len(want)-int(t.MaxEntries()))
	have, want := t.entries, want[:len(want)-t.leftOut]
	t.entries = want

	for len(have) > 0 && len(want) > 0 && have[0] == want[0] {
		have, want = have[1:], want[1:]
	}
	for len(have) > 0 && len(want) > 0 && have[len(have)-1] == want[len(want)-1] {
		have, want = have[:len(have)-1], want[:len(want)-1]
	}

	byKey := make(map[K]V, len(have))
	for _, e := range have {
		byKey[e.key] = e.value
	}
	_, err := t.change(byKey, want)
	return err
}

// repair reads the map, corrects the entries that differ from the last set, and returns their
// number.
func (t *table[K, V]) repair() (int, error) {
	const batch = 256
	have := make(map[K]V, len(t.entries))
	keys, values := make([]K, batch), make([]V, batch)
	for cursor := new(ebpf.MapBatchCursor); ; {
		n, err := t.BatchLookup(cursor, keys, values, nil)
		for i := range n {
			have[keys[i]] = values[i]
		}
		if errors.Is(err, ebpf.ErrKeyNotExist) {
			return t.change(have, t.entries)
		}
		if err != nil {
			return 0, fmt.Errorf("failed to read %s: %w", t.Map, err)
		}
	}
}

// change replaces the entries in have with want, and returns how many differed. It modifies have.
func (t *table[K, V]) change(have map[K]V, want []entry[K, V]) (int, error) {
	var keys []K
	var values []V
	for _, e := range want {
		if v, exists := have[e.key]; !exists || v != e.value {
			keys, values = append(keys, e.key), append(values, e.value)
		}
	}

	for _, e := range want {
		delete(have, e.key)
	}
	for key := range have { // first, to make room
		if err := t.Delete(&key); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
			return 0, fmt.Errorf("failed to delete from %s: %w", t.Map, err)
		}
	}

	if len(keys) > 0 {
		if _, err := t.BatchUpdate(keys, values, nil); err != nil {
			return 0, fmt.Errorf("failed to write %s: %w", t.Map, err)
		}
	}
	return len(have) + len(keys), nil
}
