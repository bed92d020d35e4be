package reconcile

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/histogram"
)

// Round is one comparison of the kernel with what is wanted, and what was done about it.
type Round struct {
	Began   time.Time
	Took    time.Duration
	Reading time.Duration // of that, reading the kernel; 0 where it was not read
	Ops     uint64        // operations done
	Errors  int           // owners that lack something
}

// keptRounds is how many of the slowest rounds are kept.
const keptRounds = 20

// rounds are those of a loop: how long all took, and which were the slowest.
type rounds struct {
	took histogram.Durations

	mu      sync.Mutex
	slowest []Round // the slowest first
}

func (r *rounds) add(one Round) {
	r.took.Add(one.Took)
	r.mu.Lock()
	defer r.mu.Unlock()
	i, _ := slices.BinarySearchFunc(r.slowest, one, func(a, b Round) int {
		return cmp.Compare(b.Took, a.Took)
	})
	if i < keptRounds {
		r.slowest = slices.Insert(r.slowest, i, one)
		r.slowest = r.slowest[:min(len(r.slowest), keptRounds)]
	}
}

func (r *rounds) all() (took histogram.Counts, slowest []Round) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.took.Counts(), slices.Clone(r.slowest)
}

// Rounds are how long the loop's rounds took, and the slowest of them since the loop began.
func (l *Loop) Rounds() (took histogram.Counts, slowest []Round) { return l.rounds.all() }
