//go:build linux

package daemon

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/http/pprof"
	"os"
	"os/signal"
	"path/filepath"
	runtime "runtime/pprof"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/heddle-net/heddle/diag/metrics"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
	"github.com/heddle-net/heddle/overlay/local/unixhttp"
	"github.com/heddle-net/heddle/overlay/paths/relay"
	"github.com/heddle-net/heddle/overlay/services/prometheus"
)

// withDiagnostics adds the metrics and debug routes to api, and starts the tasks that they need.
func (d *Daemon) withDiagnostics(api http.Handler) http.Handler {
	collector := metrics.New(d.metricSources)
	collector.Problems = d.scrapedProblems()
	d.tasks.start("initial metrics scrape", func(context.Context) error {
		collector.Begin() // in the background, so as not to delay startup
		return nil
	})
	d.tasks.start("goroutine dumps", d.dumpGoroutines)
	if d.core.cfg.MetricsAddress != "" {
		d.tasks.start("metrics", func(ctx context.Context) error {
			return d.serveMetrics(ctx, collector.Handler())
		})
	}

	mux := http.NewServeMux()
	mux.Handle("/", api)
	mux.Handle("GET /metrics", collector.Handler())

	debugRoutes := map[string]http.HandlerFunc{
		"GET /debug/pprof/":        pprof.Index,
		"GET /debug/pprof/cmdline": pprof.Cmdline,
		"GET /debug/pprof/profile": pprof.Profile,
		"GET /debug/pprof/symbol":  pprof.Symbol,
		"GET /debug/pprof/trace":   pprof.Trace,
		"GET /debug/rounds":        d.serveSlowestPasses,
	}
	for pattern, h := range debugRoutes {
		mux.HandleFunc(pattern, requireRoot(h))
	}
	return mux
}

// requireRoot rejects non-root callers, such as members of the socket group. Profiling slows the
// daemon down and exposes its internals.
func requireRoot(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if !unixhttp.ByRoot(r.Context()) {
			err := overlay.Errorf(overlay.Denied, "permission denied: debug endpoints require root")
			httpjson.Write(w, nil, err)
			return
		}
		h(w, r)
	}
}

// metricSources returns the components from which metrics are read.
func (d *Daemon) metricSources() metrics.Node {
	node := metrics.Node{
		Version:       d.core.version,
		Kernel:        d.core.countingKernel(),
		Reconciler:    d.core.reconciler,
		Capacity:      d.readCapacity(),
		Resolver:      d.core.resolver,
		Connections:   d.forEachFlowCount,
		LocalNetworks: d.core.localNets.Rows(),

		KnownDestinations: d.failing.Report().Known,
	}
	if a, err := d.membership.agent(); err == nil {
		node.Agent = a
		node.Self = a.Self
	}

	m := d.membership.current()
	if m == nil {
		return node
	}
	source, _ := m.watcher.Load().Source()
	node.Member = &metrics.Member{
		ClusterState: m.state(),
		Connected:    source != "",
		Gossip:       m.gossip.Load(),
		Credentials:  m.cred,
		NodeRecord:   m.gossip.Load().Record,
	}
	if counters := m.paths.Relay.Counters(); counters != (relay.Counters{}) || overlay.Relays(m.state().Nodes) != nil {
		node.Member.Relay = &counters
	}
	node.Member.DataPaths, node.Member.DataPathProbes = m.dataPaths(), m.dataPathProbes()
	if manager := m.role.running(); manager != nil {
		node.Member.Manager = manager
	}
	return node
}

// scrapedNodes returns the cluster's nodes for Prometheus's service discovery, or nil outside a cluster.
func (d *Daemon) scrapedNodes() map[overlay.NodeID]prometheus.Node {
	m := d.membership.current()
	if m == nil {
		return nil
	}

	nodes := map[overlay.NodeID]prometheus.Node{}
	for id, node := range m.state().Nodes {
		record, _ := m.gossip.Load().Record(id)
		nodes[id] = prometheus.Node{Node: node, Metrics: record.Metrics}
	}
	return nodes
}

// goroutinesFile is written next to the socket, on tmpfs, because the daemon may be blocked on the
// disk.
const goroutinesFile = "goroutines.txt"

// dumpGoroutines writes all goroutine stacks to a file on SIGUSR1.
func (d *Daemon) dumpGoroutines(ctx context.Context) error {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR1)
	defer signal.Stop(signals)
	path := filepath.Join(filepath.Dir(d.core.cfg.Socket), goroutinesFile)

	for {
		select {
		case <-ctx.Done():
			return nil
		case <-signals:
		}

		var dump bytes.Buffer
		_ = runtime.Lookup("goroutine").WriteTo(&dump, 2) // writing to a buffer cannot fail
		if err := os.WriteFile(path, dump.Bytes(), 0o600); err != nil {
			d.core.log.Error("failed to write goroutine dump", "err", err)
			continue
		}
		d.core.log.Info("wrote goroutine dump", "file", path)
	}
}

// serveSlowestPasses lists the slowest reconcile passes.
func (d *Daemon) serveSlowestPasses(w http.ResponseWriter, _ *http.Request) {
	_, slowest := d.core.reconciler.Rounds()

	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "BEGAN\tTOOK\tREADING\tOPERATIONS\tERRORS")
	for _, pass := range slowest {
		fmt.Fprintf(table, "%s\t%v\t%v\t%d\t%d\n",
			pass.Began.UTC().Format(time.RFC3339Nano), pass.Took, pass.Reading, pass.Ops, pass.Errors)
	}
	_ = table.Flush()
}
