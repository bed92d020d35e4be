package reconcile

import (
	"testing"
	"time"
)

func TestSlowestRoundsAreKept(t *testing.T) {
	var r rounds
	const all = 3 * keptRounds
	for i := range all {
		r.add(Round{Took: time.Duration(i*7%all) * time.Second}) // each duration once, shuffled
	}
	took, slowest := r.all()
	if took.Count != all || len(slowest) != keptRounds {
		t.Fatalf("got %d rounds counted and %d kept", took.Count, len(slowest))
	}
	for i, one := range slowest {
		if want := time.Duration(all-1-i) * time.Second; one.Took != want {
			t.Errorf("slowest[%d] took %v, want %v", i, one.Took, want)
		}
	}
}
