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
	hasPreferred := slices.ContainsFunc(s.Backends, s.isPreferred)
	weights := make([]int, len(s.Backends))
	for i, b := range s.Backends {
		if b.Active && (!hasPreferred || s.isPreferred(b)) {
			weight := cmp.Or(s.Policy.Weights[b.Workload], 1)
			weights[i] = int(math.Round(100*weight)) * (startSteps - b.stepsLeft)
		}
	}
	return weights
}

// isPreferred reports whether b is active, and is located where the service's policy prefers.
func (s *Service) isPreferred(b Backend) bool {
	switch s.Policy.Prefer {
	case overlay.PreferLocal:
		return b.Active && b.local
	case overlay.PreferZone:
		return b.Active && b.inZone
	}
	return false
}

// slowStart returns the number of steps left in a slow start, and the time of the next one.
func slowStart(length time.Duration, began, now time.Time) (left int, next time.Time) {
	if length == 0 || began.IsZero() || now.IsZero() {
		return 0, time.Time{}
	}

	step := length / (startSteps - 1)
	done := now.Sub(began) / step
	return int(max(0, startSteps-1-done)), began.Add((done + 1) * step)
}

// Due returns the time of the next slow start step, when Next should be called, or zero if there is
// none.
func (f *Finder) Due() (first time.Time) {
	for _, t := range f.nextStep {
		if first.IsZero() || t.Before(first) {
			first = t
		}
	}
	return first
}

// stepSlowStarts updates the slow start progress of a service's backends.
func (f *Finder) stepSlowStarts(index int, backends []Backend, now time.Time) {
	delete(f.nextStep, index)
	length := f.services[index].Policy.SlowStart
	for i := range backends {
		left, next := slowStart(length, f.readySince[backends[i].Endpoint], now)
		backends[i].stepsLeft = left
		if left == 0 {
			continue
		}
		if due, ok := f.nextStep[index]; !ok || next.Before(due) {
			f.nextStep[index] = next
		}
	}
}

// noteReady records when this node first saw that a backend was active; other nodes' clocks are not
// used. Backends in the first complete input are treated as long established.
func (f *Finder) noteReady(b Backend, now time.Time) {
	_, wasReady := f.readySince[b.Endpoint]
	switch {
	case b.Reason != "":
		delete(f.readySince, b.Endpoint)
	case !f.hadAllRecords:
		f.readySince[b.Endpoint] = time.Time{}
	case !wasReady:
		f.readySince[b.Endpoint] = now
	}
}
