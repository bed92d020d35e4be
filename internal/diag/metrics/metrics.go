// Package metrics shows what a node's parts have counted, in Prometheus' format. It sees all rooms,
// so it is beside the daemon, which hands over its parts.
//
// Nothing is counted for it alone: when it is asked it reads what the parts have. A file has one
// subject: the metrics, and how they are read.
package metrics

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

const (
	// readTime is how long one reading may take. What is not there by then is left out.
	readTime = 5 * time.Second
	// readers is how many may ask at the same time; others are told to come again.
	readers = 4
)

// Metrics are a daemon's. Any goroutine may use them.
type Metrics struct {
	node func() Node

	mu     sync.Mutex // held while they are read
	totals totals
}

// New makes the metrics of a daemon, whose parts node names as they are at that moment. Call Begin
// as soon as they are there.
func New(node func() Node) *Metrics { return &Metrics{node: node} }

// Begin notes what the kernel has counted before the daemon began, which is left out.
func (m *Metrics) Begin() { m.read() }

// Handler answers with all metrics, those of the process among them.
func (m *Metrics) Handler() http.Handler {
	r := prometheus.NewRegistry()
	r.MustRegister(collector{m}, collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return promhttp.HandlerFor(r, promhttp.HandlerOpts{MaxRequestsInFlight: readers})
}

// collector is the metrics as the library asks for them.
type collector struct{ *Metrics }

// Describe implements prometheus.Collector. Which metrics there are depends on what the node is.
func (c collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c collector) Collect(to chan<- prometheus.Metric) { c.read().send(to) }

// read reads all parts once.
func (m *Metrics) read() *reading {
	ctx, cancel := context.WithTimeout(context.Background(), readTime)
	defer cancel()
	m.mu.Lock()
	defer m.mu.Unlock()
	n, r := m.node(), newReading()
	r.add(build, 1, n.Version)
	r.readKernel(n)
	r.readNames(n)
	m.totals.begin()
	r.readNetworks(ctx, n, &m.totals)
	m.totals.end(r)
	if n.Member != nil {
		r.readCluster(*n.Member)
	}
	return r
}
