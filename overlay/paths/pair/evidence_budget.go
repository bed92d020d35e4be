package pair

import (
	"cmp"
	"slices"
	"time"
)

// A node sends at most EchoesPerTick probes in each EchoTick, whatever the number of its peers.
const (
	EchoTick      = 50 * time.Millisecond
	EchoesPerTick = 10

	urgentPerTick = 7 // the rest keeps a partition from hiding other failures and recoveries
)

// EchoBudget shares a node's probes among its paths. The zero value is ready to use.
type EchoBudget struct{ spentUntil time.Time }

// Spend returns the indexes of the paths to probe now. Those that have just missed a reply go first. If
// the budget is short, the intervals of all others stretch by the same factor.
func (b *EchoBudget) Spend(now time.Time, paths []*Evidence) (chosen []int) {
	if now.Before(b.spentUntil) {
		return nil
	}

	var due []int
	lateness := make([]float64, len(paths))
	for i, e := range paths {
		interval, waited := e.interval(now), now.Sub(e.lastTry)
		if waited > interval-EchoTick { // a little early, so that paths share a wake-up
			due = append(due, i)
			lateness[i] = float64(waited) / float64(interval)
		}
	}
	slices.SortFunc(due, func(i, j int) int { return cmp.Compare(lateness[j], lateness[i]) })

	var others []int
	for _, i := range due {
		if len(chosen) < urgentPerTick && paths[i].isUrgent(now) {
			chosen = append(chosen, i)
		} else {
			others = append(others, i)
		}
	}
	chosen = append(chosen, others[:min(len(others), EchoesPerTick-len(chosen))]...)

	if len(chosen) > 0 {
		b.spentUntil = now.Add(EchoTick)
	}
	return chosen
}

// Next returns when to call Spend again, or the zero time if there are no paths.
func (b *EchoBudget) Next(now time.Time, paths []*Evidence) (next time.Time) {
	earliest := now
	if b.spentUntil.After(now) {
		earliest = b.spentUntil
	}

	for _, e := range paths {
		due := e.due(now)
		if !due.After(earliest) {
			return earliest
		}
		if next.IsZero() || due.Before(next) {
			next = due
		}
	}
	return next
}
