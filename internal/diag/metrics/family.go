package metrics

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/heddle-net/heddle/internal/histogram"
)

// mostSeries bounds the series of one metric.
const mostSeries = 1000

// family is a metric with all its series.
type family struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
}

func newFamily(kind prometheus.ValueType, name, help string, labels ...string) *family {
	return &family{prometheus.NewDesc("heddle_"+name, help, labels, nil), kind}
}

func gauge(name, help string, labels ...string) *family {
	return newFamily(prometheus.GaugeValue, name, help, labels...)
}

func counter(name, help string, labels ...string) *family {
	return newFamily(prometheus.CounterValue, name+"_total", help, labels...)
}

func durations(name, help string, labels ...string) *family {
	return newFamily(prometheus.UntypedValue, name+"_duration_seconds", help, labels...)
}

var (
	build = gauge("build_info", "The version that runs; always 1.", "version")

	omitted = gauge("omitted_series", "Series that are left out, since their metric has more than 1,000: of gauges the highest, of counters the lowest.")
)

// reading is what was read for one answer.
type reading struct {
	series map[*family]map[string]*series
	took   []prometheus.Metric
}

type series struct {
	labels []string
	value  float64
}

func newReading() *reading { return &reading{series: map[*family]map[string]*series{}} }

// add adds to a series: two networks may have the same name for a while.
func (r *reading) add(f *family, v float64, labels ...string) {
	all := r.series[f]
	if all == nil {
		all = map[string]*series{}
		r.series[f] = all
	}
	key := strings.Join(labels, "\x00")
	if all[key] == nil {
		for i, l := range labels {
			labels[i] = strings.ToValidUTF8(l, "?")
		}
		all[key] = &series{labels: labels}
	}
	all[key].value += v
}

// addTook shows a histogram.
func (r *reading) addTook(f *family, c histogram.Counts, labels ...string) {
	within := make(map[float64]uint64, len(c.Within))
	for bound, n := range c.Within {
		within[bound.Seconds()] = n
	}
	m, err := prometheus.NewConstHistogram(f.desc, c.Count, c.Sum.Seconds(), within, labels...)
	if err != nil {
		m = prometheus.NewInvalidMetric(f.desc, err)
	}
	r.took = append(r.took, m)
}

// addTime shows a moment, unless it is zero.
func (r *reading) addTime(f *family, t time.Time, labels ...string) {
	if !t.IsZero() {
		r.add(f, float64(t.Unix()), labels...)
	}
}

// send gives all to the library.
func (r *reading) send(to chan<- prometheus.Metric) {
	left := 0
	for f, all := range r.series {
		shown := make([]*series, 0, len(all))
		for _, s := range all {
			shown = append(shown, s)
		}
		if len(shown) > mostSeries {
			left += len(shown) - mostSeries
			shown = f.worst(shown)
		}
		for _, s := range shown {
			f.send(to, s)
		}
	}
	omitted.send(to, &series{value: float64(left)})
	for _, m := range r.took {
		to <- m
	}
}

// worst are those that people look for: what has become scarce, and what there is most of.
func (f *family) worst(all []*series) []*series {
	sign := 1.0
	if f.kind == prometheus.CounterValue {
		sign = -1
	}
	slices.SortFunc(all, func(a, b *series) int {
		return cmp.Or(cmp.Compare(sign*a.value, sign*b.value), slices.Compare(a.labels, b.labels))
	})
	return all[:mostSeries]
}

func (f *family) send(to chan<- prometheus.Metric, s *series) {
	m, err := prometheus.NewConstMetric(f.desc, f.kind, s.value, s.labels...)
	if err != nil {
		m = prometheus.NewInvalidMetric(f.desc, err)
	}
	to <- m
}

// count is a number of things, of which there may be too many to count.
func count(n uint64) float64 {
	if n == math.MaxUint64 {
		return math.Inf(1)
	}
	return float64(n)
}
