package services

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// startSteps is in how many steps the share of a backend grows in a slow start. Each is a change in
// the kernels of all nodes.
const startSteps = 10

// Weights are the shares of new connections that this node gives the backends, in their order:
// 1,000 for an ordinary one, 0 for one that gets none.
func (s *Service) Weights() []int {
	preferred := func(b Backend) bool {
		return b.Used && (s.Policy.Prefer == overlay.PreferLocal && b.local ||
			s.Policy.Prefer == overlay.PreferZone && b.inZone)
	}
	prefers := slices.ContainsFunc(s.Backends, preferred)
	weights := make([]int, len(s.Backends))
	for i, b := range s.Backends {
		if b.Used && (!prefers || preferred(b)) {
			whole := cmp.Or(s.Policy.Weights[b.Workload], 1)
			weights[i] = int(math.Round(100*whole)) * (startSteps - b.stepsLeft)
		}
	}
	return weights
}

// slowStart is how many steps are left of a slow start that began at a time, and when the next is.
func slowStart(length time.Duration, began, now time.Time) (left int, next time.Time) {
	if length == 0 || began.IsZero() || now.IsZero() {
		return 0, next
	}
	step := length / (startSteps - 1)
	done := now.Sub(began) / step
	return int(max(0, startSteps-1-done)), began.Add((done + 1) * step)
}

// Due is when Next will find a backend's slow start a step further; zero where none is under way.
func (j *Finder) Due() (first time.Time) {
	for _, t := range j.due {
		if first.IsZero() || t.Before(first) {
			first = t
		}
	}
	return first
}

// stepSlowStarts notes how far the backends of the service at a place have come.
func (j *Finder) stepSlowStarts(place int, of []Backend, now time.Time) {
	delete(j.due, place)
	for i := range of {
		left, next := slowStart(j.found[place].Policy.SlowStart, j.ready[of[i].Endpoint], now)
		of[i].stepsLeft = left
		if due, is := j.due[place]; left > 0 && (!is || next.Before(due)) {
			j.due[place] = next
		}
	}
}

// noteReady notes since when this node knows a backend to be in rotation. Clocks of other nodes do
// not count, and what is there at the first look at all records has been for long.
func (j *Finder) noteReady(b Backend, now time.Time) {
	switch _, was := j.ready[b.Endpoint]; {
	case b.Out != "":
		delete(j.ready, b.Endpoint)
	case !j.settled:
		j.ready[b.Endpoint] = time.Time{}
	case !was:
		j.ready[b.Endpoint] = now
	}
}
