package metrics

import "strings"

// totals add up what the kernel counts for as long as something is there, such as a workload's
// link. A sum of what is there would fall when that goes, and look as if all had begun anew. What
// was counted between the last reading and its end is lost.
type totals struct {
	sums map[sum]uint64
	last map[source]counted // nil before the first reading
	now  map[source]counted
}

// source is one counter, in a place that is read as a whole.
type source struct {
	place, name string
	of          *family
}

// counted is what a source has counted, and where that goes.
type counted struct {
	n  uint64
	to sum
}

// sum is a series.
type sum struct {
	of     *family
	labels string // with a NUL between them
}

// begin begins a reading.
func (t *totals) begin() { t.now = map[source]counted{} }

// add takes what a source has counted. What it had before the first reading is not ours.
func (t *totals) add(s source, n uint64, labels ...string) {
	to := sum{s.of, strings.Join(labels, "\x00")}
	if t.sums == nil {
		t.sums = map[sum]uint64{}
	}
	grown, before := n, t.last[s].n
	switch {
	case t.last == nil:
		grown = 0
	case before <= n: // else it has begun anew
		grown = n - before
	}
	t.sums[to] += grown
	t.now[s] = counted{n, to}
}

// keep is for a place that could not be read: what is there has not begun anew.
func (t *totals) keep(place string) {
	for s, c := range t.last {
		if _, read := t.now[s]; s.place == place && !read {
			t.now[s] = c
		}
	}
}

// end ends a reading, and shows the sums that have a source.
func (t *totals) end(r *reading) {
	t.last = t.now
	there := map[sum]uint64{}
	for _, c := range t.now {
		there[c.to] = t.sums[c.to]
	}
	t.sums = there
	for to, n := range there {
		r.add(to.of, float64(n), strings.Split(to.labels, "\x00")...)
	}
}
