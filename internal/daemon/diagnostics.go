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

	"github.com/heddle-net/heddle/internal/diag/metrics"
	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/internal/unixhttp"
	"github.com/heddle-net/heddle/overlay"
)

// withDiagnostics adds the metrics and debug routes to api, and starts the tasks that they need.
func (d *Daemon) withDiagnostics(api http.Handler) http.Handler {
	counts := metrics.New(d.metricSources)
	d.tasks.start("initial metrics scrape", func(context.Context) error {
		counts.Begin() // in the background, so as not to delay startup
		return nil
	})
	d.tasks.start("goroutine dumps", d.dumpGoroutines)
	if d.core.cfg.MetricsAddress != "" {
		d.tasks.start("metrics", func(ctx context.Context) error {
			return d.serveMetrics(ctx, counts.Handler())
		})
	}
	m := http.NewServeMux()
	m.Handle("/", api)
	m.Handle("GET /metrics", counts.Handler())
	for pattern, h := range map[string]http.HandlerFunc{
		"GET /debug/pprof/": pprof.Index, "GET /debug/pprof/cmdline": pprof.Cmdline,
		"GET /debug/pprof/profile": pprof.Profile, "GET /debug/pprof/symbol": pprof.Symbol,
		"GET /debug/pprof/trace": pprof.Trace, "GET /debug/rounds": d.serveRounds,
	} {
		m.HandleFunc(pattern, requireRoot(h))
	}
	return m
}

// requireRoot rejects non-root callers, such as members of the socket group. Profiling slows the
// daemon down and exposes its internals.
func requireRoot(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if !unixhttp.ByRoot(r.Context()) {
			httpjson.Write(w, nil, overlay.Errorf(overlay.Denied,
				"permission denied: debug endpoints require root"))
			return
		}
		h(w, r)
	}
}

// metricSources returns the components from which metrics are read.
func (d *Daemon) metricSources() metrics.Node {
	n := metrics.Node{
		Version: d.core.version, Kernel: d.core.countingKernel(), Reconciler: d.core.loop, Resolver: d.core.resolver,
		Connections: d.forEachFlowCount, Own: d.core.localNets.Rows(),
	}
	if a, err := d.membership.agent(); err == nil {
		n.Agent, n.Self = a, a.Self
	}
	m := d.membership.current()
	if m == nil {
		return n
	}
	from, _ := m.watcher.Load().Source()
	n.Member = &metrics.Member{
		ClusterState: m.state(), Connected: from != "", Gossip: m.withPaths(), Credentials: m.cred,
		NodeRecord: m.gossip.Load().Record,
	}
	if overlay.Relays(m.state().Nodes) != nil {
		n.Member.Relay = new(m.relay.Counters())
	}
	if manager := m.role.running(); manager != nil {
		n.Member.Manager = manager
	}
	return n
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
		var all bytes.Buffer
		_ = runtime.Lookup("goroutine").WriteTo(&all, 2) // writing to a buffer cannot fail
		if err := os.WriteFile(path, all.Bytes(), 0o600); err != nil {
			d.core.log.Error("failed to write goroutine dump", "err", err)
			continue
		}
		d.core.log.Info("wrote goroutine dump", "file", path)
	}
}

// serveRounds lists the slowest reconcile passes.
func (d *Daemon) serveRounds(w http.ResponseWriter, _ *http.Request) {
	_, slowest := d.core.loop.Rounds()
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "BEGAN\tTOOK\tREADING\tOPERATIONS\tERRORS")
	for _, r := range slowest {
		fmt.Fprintf(t, "%s\t%v\t%v\t%d\t%d\n", r.Began.UTC().Format(time.RFC3339Nano), r.Took,
			r.Reading, r.Ops, r.Errors)
	}
	_ = t.Flush()
}
