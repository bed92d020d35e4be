package reconcile

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/histogram"
)

// Round describes one reconcile pass.
type Round struct {
	Began   time.Time
	Took    time.Duration
	Reading time.Duration // the part of Took spent reading the kernel state, if any
	Ops     uint64        // operations applied
	Errors  int           // owners that failed
}

// keptRounds is the number of slowest passes to keep.
const keptRounds = 20

// rounds records the duration of all passes, and the details of the slowest.
type rounds struct {
	took histogram.Durations

	mu      sync.Mutex
	slowest []Round // the slowest first
}

func (r *rounds) add(round Round) {
	r.took.Add(round.Took)

	r.mu.Lock()
	defer r.mu.Unlock()
	i, _ := slices.BinarySearchFunc(r.slowest, round, func(a, b Round) int {
		return cmp.Compare(b.Took, a.Took)
	})
	if i < keptRounds {
		r.slowest = slices.Insert(r.slowest, i, round)
		r.slowest = r.slowest[:min(len(r.slowest), keptRounds)]
	}
}

func (r *rounds) all() (took histogram.Counts, slowest []Round) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.took.Counts(), slices.Clone(r.slowest)
}

// Rounds returns a histogram of pass durations, and the slowest passes since the loop started.
func (l *Loop) Rounds() (took histogram.Counts, slowest []Round) { return l.rounds.all() }
