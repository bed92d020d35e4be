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

// maxSeries limits the number of series per metric.
const maxSeries = 1000

// family describes a metric.
type family struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
}

func newFamily(kind prometheus.ValueType, name, help string, labels ...string) *family {
	return &family{desc: prometheus.NewDesc("heddle_"+name, help, labels, nil), kind: kind}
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
	build = gauge("build_info", "Always 1. The label is the running version of heddle.", "version")

	omitted = gauge("omitted_series",
		"Number of series omitted because their metric has more than 1,000. Gauges omit their highest values, and counters their lowest.")
)

// scrape holds the values collected for one request.
type scrape struct {
	series     map[*family]map[string]*series
	histograms []prometheus.Metric
}

// series is the value of a metric for one set of labels.
type series struct {
	labels []string
	value  float64
}

func newScrape() *scrape { return &scrape{series: map[*family]map[string]*series{}} }

// add adds v to a series. Values are summed because two networks may briefly have the same name.
func (r *scrape) add(f *family, v float64, labels ...string) {
	byLabels := r.series[f]
	if byLabels == nil {
		byLabels = map[string]*series{}
		r.series[f] = byLabels
	}

	key := strings.Join(labels, "\x00")
	if byLabels[key] == nil {
		for i, l := range labels {
			labels[i] = strings.ToValidUTF8(l, "?")
		}
		byLabels[key] = &series{labels: labels}
	}
	byLabels[key].value += v
}

// addHistogram adds a histogram of durations.
func (r *scrape) addHistogram(f *family, c histogram.Counts, labels ...string) {
	buckets := make(map[float64]uint64, len(c.Within))
	for bound, n := range c.Within {
		buckets[bound.Seconds()] = n
	}

	m, err := prometheus.NewConstHistogram(f.desc, c.Count, c.Sum.Seconds(), buckets, labels...)
	if err != nil {
		m = prometheus.NewInvalidMetric(f.desc, err)
	}
	r.histograms = append(r.histograms, m)
}

// addTime adds a timestamp, unless it is zero.
func (r *scrape) addTime(f *family, t time.Time, labels ...string) {
	if !t.IsZero() {
		r.add(f, float64(t.Unix()), labels...)
	}
}

// send passes all series to the Prometheus registry.
func (r *scrape) send(to chan<- prometheus.Metric) {
	numOmitted := 0
	for f, all := range r.series {
		shown := make([]*series, 0, len(all))
		for _, s := range all {
			shown = append(shown, s)
		}
		if len(shown) > maxSeries {
			numOmitted += len(shown) - maxSeries
			shown = f.mostRelevant(shown)
		}
		for _, s := range shown {
			f.send(to, s)
		}
	}

	omitted.send(to, &series{value: float64(numOmitted)})
	for _, m := range r.histograms {
		to <- m
	}
}

// mostRelevant returns the maxSeries most relevant series: the lowest gauges, which show what is
// running out, or the highest counters.
func (f *family) mostRelevant(all []*series) []*series {
	sign := 1.0
	if f.kind == prometheus.CounterValue {
		sign = -1
	}
	slices.SortFunc(all, func(a, b *series) int {
		return cmp.Or(cmp.Compare(sign*a.value, sign*b.value), slices.Compare(a.labels, b.labels))
	})
	return all[:maxSeries]
}

// send passes one series to the Prometheus registry.
func (f *family) send(to chan<- prometheus.Metric, s *series) {
	m, err := prometheus.NewConstMetric(f.desc, f.kind, s.value, s.labels...)
	if err != nil {
		m = prometheus.NewInvalidMetric(f.desc, err)
	}
	to <- m
}

// saturated converts a saturating count to a float, mapping the maximum to infinity.
func saturated(n uint64) float64 {
	if n == math.MaxUint64 {
		return math.Inf(1)
	}
	return float64(n)
}
