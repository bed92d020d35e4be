package services

import (
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Index finds services by an endpoint's service name and labels. It is valid while the list of
// services is unchanged.
type Index struct {
	byName  map[string][]int // indexes into the list
	byLabel map[label][]int
}

type label struct{ key, value string }

// NewIndex returns the index of a list of services.
func NewIndex(services []overlay.Service) *Index {
	index := &Index{byName: map[string][]int{}, byLabel: map[label][]int{}}
	for i, s := range services {
		if s.IsExternal() {
			continue
		}
		index.byName[s.Name] = append(index.byName[s.Name], i)

		// Index by one label; the rest of the selector is checked during lookup.
		if keys := slices.Sorted(maps.Keys(s.Selector)); len(keys) > 0 {
			first := label{key: keys[0], value: s.Selector[keys[0]]}
			index.byLabel[first] = append(index.byLabel[first], i)
		}
	}
	return index
}

// HasBackend reports whether r belongs to one of the services.
func (in Input) HasBackend(r *overlay.Record) bool {
	return in.Index != nil && len(in.servicesOf(r)) > 0
}

// servicesOf returns the indexes of the services that r belongs to.
func (in Input) servicesOf(r *overlay.Record) (indexes []int) {
	if r.Deleted || len(r.IPs) == 0 || r.Connections == overlay.ConnectionsClosing {
		return nil
	}
	indexes = slices.Clone(in.Index.byName[r.Service])
	if len(in.Index.byLabel) == 0 {
		return indexes
	}

	for key, value := range r.Labels {
		for _, i := range in.Index.byLabel[label{key: key, value: value}] {
			s := &in.Services[i]
			if s.Name == r.Service {
				continue // already found by name
			}
			if len(s.Selector) == 1 || s.Selects(r) {
				indexes = append(indexes, i)
			}
		}
	}
	return indexes
}
