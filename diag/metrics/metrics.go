// Package metrics exports a node's metrics in the Prometheus format.
//
// It does no instrumentation itself: each scrape reads the counters of the components that the
// daemon passes in. Each file defines the metrics of one topic and the code that collects them.
package metrics

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/heddle-net/heddle/overlay/problem"
)

const (
	// scrapeTimeout bounds a scrape. Values that are not available in time are omitted.
	scrapeTimeout = 5 * time.Second
	// maxScrapes limits concurrent scrapes. Further requests get status 503.
	maxScrapes = 4
)

// Metrics collects a daemon's metrics. It is safe for concurrent use.
type Metrics struct {
	// Problems, if set before Handler is called, returns the node's list of problems.
	Problems func(context.Context) []problem.Problem

	node func() Node

	mu     sync.Mutex // held during a scrape
	totals totals
}

// New returns the metrics of a daemon. node returns the daemon's current components. Call Begin as
// soon as they exist.
func New(node func() Node) *Metrics { return &Metrics{node: node} }

// Begin records a baseline, so that kernel counters exclude traffic from before the daemon started.
func (m *Metrics) Begin() { m.read() }

// Handler returns a handler that serves all metrics, including those of the process and the Go
// runtime.
func (m *Metrics) Handler() http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collector{m}, collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return promhttp.HandlerFor(registry, promhttp.HandlerOpts{MaxRequestsInFlight: maxScrapes})
}

// collector adapts Metrics to prometheus.Collector.
type collector struct{ *Metrics }

// Describe implements prometheus.Collector. It sends nothing, because the set of metrics depends on
// the node's role.
func (c collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c collector) Collect(to chan<- prometheus.Metric) {
	// Both readings wait for a hung daemon, and Prometheus would not wait for one after the other.
	ctx, cancel := context.WithTimeout(context.Background(), scrapeTimeout)
	defer cancel()
	r := c.read()
	if c.Problems != nil {
		r.addProblems(c.Problems(ctx))
	}
	r.send(to)
}

// read collects the metrics of all components.
func (m *Metrics) read() *scrape {
	ctx, cancel := context.WithTimeout(context.Background(), scrapeTimeout)
	defer cancel()
	m.mu.Lock()
	defer m.mu.Unlock()

	n := m.node()
	r := newScrape()
	r.add(build, 1, n.Version)
	r.readKernel(n)
	r.readDNS(n)
	r.add(knownDestinations, float64(n.KnownDestinations))

	m.totals.begin()
	r.readNetworks(ctx, n, &m.totals)
	r.readCapacity(n.Capacity, &m.totals)
	m.totals.end(r)

	if n.Member != nil {
		r.readCluster(*n.Member, n.Self)
		r.readEgressIPs(n)
	}
	return r
}
