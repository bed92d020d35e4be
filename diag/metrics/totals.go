package metrics

import "strings"

// totals accumulates kernel counters that disappear with their object, such as a workload's
// interface. A plain sum would drop when an object is removed, which Prometheus treats as a counter
// reset. Whatever an object counts between the last scrape and its removal is lost.
type totals struct {
	sums     map[seriesKey]uint64
	previous map[source]sample // nil before the first scrape
	current  map[source]sample
}

// source identifies one kernel counter. All counters of a location, such as a namespace, are read
// together.
type source struct {
	location, name string
	family         *family
}

// sample is a source's value and the series that it adds to.
type sample struct {
	value  uint64
	series seriesKey
}

// seriesKey identifies a series.
type seriesKey struct {
	family *family
	labels string // NUL-separated
}

// begin starts a scrape.
func (t *totals) begin() { t.current = map[source]sample{} }

// add records a source's current value.
func (t *totals) add(s source, value uint64, labels ...string) {
	if t.sums == nil {
		t.sums = map[seriesKey]uint64{}
	}
	key := seriesKey{family: s.family, labels: strings.Join(labels, "\x00")}
	t.sums[key] += t.increase(s, value)
	t.current[s] = sample{value: value, series: key}
}

// increase returns how much a source has counted since the previous scrape.
func (t *totals) increase(s source, value uint64) uint64 {
	if t.previous == nil {
		return 0 // the first scrape only sets the baseline
	}
	before := t.previous[s].value
	if value < before {
		return value // the counter was reset
	}
	return value - before
}

// keep carries over the values of a location that could not be read, so that the next scrape does
// not count them again.
func (t *totals) keep(location string) {
	for s, last := range t.previous {
		if _, wasRead := t.current[s]; s.location == location && !wasRead {
			t.current[s] = last
		}
	}
}

// end finishes a scrape. It adds the sums that still have a source to r, and forgets the others.
func (t *totals) end(r *scrape) {
	t.previous = t.current

	live := map[seriesKey]uint64{}
	for _, s := range t.current {
		live[s.series] = t.sums[s.series]
	}
	t.sums = live

	for key, sum := range live {
		r.add(key.family, float64(sum), strings.Split(key.labels, "\x00")...)
	}
}
