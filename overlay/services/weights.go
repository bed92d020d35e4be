package services

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// startSteps is the number of steps in a slow start. Each step updates the kernel on every node.
const startSteps = 10

// Weights returns each backend's share of the new connections from this node, in the order of
// Backends. The default is 1,000; a backend with 0 gets none.
func (s *Service) Weights() []int {
	preferred := func(b Backend) bool {
		return b.Active && (s.Policy.Prefer == overlay.PreferLocal && b.local ||
			s.Policy.Prefer == overlay.PreferZone && b.inZone)
	}
	prefers := slices.ContainsFunc(s.Backends, preferred)
	weights := make([]int, len(s.Backends))
	for i, b := range s.Backends {
		if b.Active && (!prefers || preferred(b)) {
			weight := cmp.Or(s.Policy.Weights[b.Workload], 1)
			weights[i] = int(math.Round(100*weight)) * (startSteps - b.stepsLeft)
		}
	}
	return weights
}

// slowStart returns the number of steps left in a slow start, and the time of the next one.
func slowStart(length time.Duration, began, now time.Time) (left int, next time.Time) {
	if length == 0 || began.IsZero() || now.IsZero() {
		return 0, next
	}
	step := length / (startSteps - 1)
	done := now.Sub(began) / step
	return int(max(0, startSteps-1-done)), began.Add((done + 1) * step)
}

// Due returns the time of the next slow start step, when Next should be called, or zero if there is
// none.
func (f *Finder) Due() (first time.Time) {
	for _, t := range f.due {
		if first.IsZero() || t.Before(first) {
			first = t
		}
	}
	return first
}

// stepSlowStarts updates the slow start progress of a service's backends.
func (f *Finder) stepSlowStarts(index int, backends []Backend, now time.Time) {
	delete(f.due, index)
	for i := range backends {
		left, next := slowStart(f.found[index].Policy.SlowStart, f.ready[backends[i].Endpoint], now)
		backends[i].stepsLeft = left
		if due, ok := f.due[index]; left > 0 && (!ok || next.Before(due)) {
			f.due[index] = next
		}
	}
}

// noteReady records when this node first saw a backend in rotation; other nodes' clocks are not
// used. Backends in the first complete input are treated as long established.
func (f *Finder) noteReady(b Backend, now time.Time) {
	switch _, was := f.ready[b.Endpoint]; {
	case b.Reason != "":
		delete(f.ready, b.Endpoint)
	case !f.settled:
		f.ready[b.Endpoint] = time.Time{}
	case !was:
		f.ready[b.Endpoint] = now
	}
}
