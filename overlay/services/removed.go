package services

import (
	"cmp"
	"slices"
)

// Unreachable reports whether the backend's node does not respond, whatever else is wrong with it.
func (b Backend) Unreachable() bool { return b.candidate.Unreachable }

// WithRemoved returns a copy of the service in which former backends keep their connections, and are
// used for nothing else.
func (s *Service) WithRemoved(former []Backend) *Service {
	next := *s
	next.Backends = slices.Clone(s.Backends)
	for _, b := range former {
		b.Rank, b.Active, b.Reason = rankExcluded, false, Suspended
		next.Backends = append(next.Backends, b)
	}
	slices.SortFunc(next.Backends, func(a, b Backend) int { return cmp.Compare(a.Endpoint, b.Endpoint) })
	return &next
}
