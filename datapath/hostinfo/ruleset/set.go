package ruleset

import (
	"bytes"
	"slices"
)

// set is a set or a verdict map.
type set struct {
	keyLen    int
	intervals bool
	stateful  bool      // its elements have expressions, such as counters or limits
	changing  bool      // it changes without notifications
	uncertain bool      // its kind of elements is not modeled
	elements  []element // in the order of compareElements
}

type element struct {
	key     []byte
	end     bool     // the first key after an interval
	verdict []action // one in a verdict map, otherwise none
}

// compareElements orders by key, and puts the end of an interval before an adjacent start.
func compareElements(a, b element) int {
	if order := bytes.Compare(a.key, b.key); order != 0 {
		return order
	}
	return int(tristateOf(b.end) - tristateOf(a.end))
}

// find returns whether the set contains key, and the verdicts that it may map key to.
func (s *set) find(key value, isNow bool) (tristate, []action) {
	if s.uncertain || s.changing && !isNow {
		return maybe, s.verdicts()
	}
	if s.intervals {
		return s.findInterval(key)
	}
	if key.equals(key.data) != yes {
		return s.findPartlyKnown(key)
	}

	i, found := s.search(key.data)
	if !found {
		return no, nil
	}
	return yes, s.elements[i].verdict
}

func (s *set) findInterval(key value) (tristate, []action) {
	low, high := key.bounds()
	first, _ := s.search(low)
	last, _ := s.search(high)
	switch {
	case first != last:
		return maybe, s.verdicts()
	case first < 0 || s.elements[first].end:
		return no, nil
	}
	return yes, s.elements[first].verdict
}

func (s *set) findPartlyKnown(key value) (found tristate, verdicts []action) {
	for _, e := range s.elements {
		if key.equals(e.key) != no {
			found = maybe
			verdicts = append(verdicts, e.verdict...)
		}
	}
	return found, verdicts
}

// search returns the index of the last element at or before key, or -1, and reports whether that
// element starts at key.
func (s *set) search(key []byte) (index int, found bool) {
	index, found = slices.BinarySearchFunc(s.elements, element{key: key}, compareElements)
	if !found {
		index--
	}
	return index, found
}

// verdicts returns the verdicts of all elements.
func (s *set) verdicts() (all []action) {
	for _, e := range s.elements {
		all = append(all, e.verdict...)
	}
	return all
}
