// Package histogram counts how long things take, in the buckets of a histogram.
package histogram

import (
	"slices"
	"sync/atomic"
	"time"
)

// bounds are the buckets' upper ends. All histograms have the same: from a write to a quick disk up
// to what people take for a hang.
var bounds = [...]time.Duration{
	100 * time.Microsecond, 250 * time.Microsecond, 500 * time.Microsecond,
	time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond,
	10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond,
	100 * time.Millisecond, 250 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 2500 * time.Millisecond, 5 * time.Second, 10 * time.Second,
}

// Durations are those that were counted. The zero value has none. Any goroutine may call its
// methods.
type Durations struct {
	in  [len(bounds) + 1]atomic.Uint64 // the last has what is above all bounds
	sum atomic.Int64
}

// Add counts one.
func (d *Durations) Add(took time.Duration) {
	i, _ := slices.BinarySearch(bounds[:], took)
	d.add(i, took)
}

// AddUnfinished counts what was given up after a while. It is above all bounds: nobody knows how
// long it would have taken.
func (d *Durations) AddUnfinished(after time.Duration) { d.add(len(bounds), after) }

func (d *Durations) add(bucket int, took time.Duration) {
	d.in[bucket].Add(1)
	d.sum.Add(int64(took))
}

// Counts are what a histogram shows.
type Counts struct {
	Count  uint64
	Sum    time.Duration
	Within map[time.Duration]uint64 // how many took no longer, by each bound
}

// Counts are those so far.
func (d *Durations) Counts() Counts {
	c := Counts{Sum: time.Duration(d.sum.Load()), Within: map[time.Duration]uint64{}}
	for i := range d.in {
		c.Count += d.in[i].Load()
		if i < len(bounds) {
			c.Within[bounds[i]] = c.Count
		}
	}
	return c
}
