package metrics

import "strings"

// totals accumulates kernel counters that disappear with their object, such as a workload's
// interface. A plain sum would drop when an object is removed, which Prometheus treats as a counter
// reset. Whatever an object counts between the last scrape and its removal is lost.
type totals struct {
	sums map[sum]uint64
	last map[source]counted // nil before the first scrape
	now  map[source]counted
}

// source identifies one kernel counter. All counters of a place, such as a namespace, are read
// together.
type source struct {
	place, name string
	of          *family
}

// counted is a source's value and the series that it adds to.
type counted struct {
	n  uint64
	to sum
}

// sum identifies a series.
type sum struct {
	of     *family
	labels string // NUL-separated
}

// begin starts a scrape.
func (t *totals) begin() { t.now = map[source]counted{} }

// add records a source's current value. The first scrape only sets the baseline.
func (t *totals) add(s source, n uint64, labels ...string) {
	to := sum{s.of, strings.Join(labels, "\x00")}
	if t.sums == nil {
		t.sums = map[sum]uint64{}
	}
	delta, before := n, t.last[s].n
	switch {
	case t.last == nil:
		delta = 0
	case before <= n: // otherwise the counter was reset
		delta = n - before
	}
	t.sums[to] += delta
	t.now[s] = counted{n, to}
}

// keep carries over the values of a place that could not be read, so that the next scrape does not
// count them again.
func (t *totals) keep(place string) {
	for s, c := range t.last {
		if _, read := t.now[s]; s.place == place && !read {
			t.now[s] = c
		}
	}
}

// end finishes a scrape. It adds the sums that still have a source to r, and forgets the others.
func (t *totals) end(r *scrape) {
	t.last = t.now
	live := map[sum]uint64{}
	for _, c := range t.now {
		live[c.to] = t.sums[c.to]
	}
	t.sums = live
	for to, n := range live {
		r.add(to.of, float64(n), strings.Split(to.labels, "\x00")...)
	}
}
