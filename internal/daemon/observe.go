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

// observe lets others look into the daemon: at its metrics, and by Go's own means. It answers what
// the local API does not, and has what must run for that begin.
func (d *Daemon) observe(api http.Handler) http.Handler {
	counts := metrics.New(d.counted)
	d.tasks.start("first reading of metrics", func(context.Context) error {
		counts.Begin() // beside the start, which it would hold up
		return nil
	})
	d.tasks.start("goroutines on demand", d.dumpGoroutines)
	if d.core.cfg.MetricsAddress != "" {
		d.tasks.start("metrics", func(ctx context.Context) error {
			return d.showMetrics(ctx, counts.Handler())
		})
	}
	m := http.NewServeMux()
	m.Handle("/", api)
	m.Handle("GET /metrics", counts.Handler())
	for pattern, h := range map[string]http.HandlerFunc{
		"GET /debug/pprof/": pprof.Index, "GET /debug/pprof/cmdline": pprof.Cmdline,
		"GET /debug/pprof/profile": pprof.Profile, "GET /debug/pprof/symbol": pprof.Symbol,
		"GET /debug/pprof/trace": pprof.Trace, "GET /debug/rounds": d.showRounds,
	} {
		m.HandleFunc(pattern, forRoot(h))
	}
	return m
}

// forRoot refuses members of the socket's group: a profile takes time of all, and shows much.
func forRoot(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if !unixhttp.ByRoot(r.Context()) {
			httpjson.Write(w, nil, overlay.Errorf(overlay.Denied,
				"only root may look into the daemon; ask as root"))
			return
		}
		h(w, r)
	}
}

// counted is what metrics are read from.
func (d *Daemon) counted() metrics.Node {
	n := metrics.Node{
		Version: d.core.version, Kernel: d.core.countingKernel(), Reconciler: d.core.loop, Resolver: d.core.resolver,
		Connections: d.eachConnections, Own: d.core.own.Rows(),
	}
	if a, err := d.membership.agent(); err == nil {
		n.Agent, n.Self = a, a.Self
	}
	m := d.membership.current()
	if m == nil {
		return n
	}
	from, _ := m.watcher.Source()
	n.Member = &metrics.Member{
		Facts: m.facts(), Connected: from != "", Gossip: m.gossip.Load(), Credentials: m.cred,
	}
	if manager := m.role.running(); manager != nil {
		n.Member.Manager = manager
	}
	return n
}

// goroutinesFile is beside the socket: in memory, since a disk may be what the daemon waits for.
const goroutinesFile = "goroutines.txt"

// dumpGoroutines writes what each goroutine does to a file when the process gets SIGUSR1.
func (d *Daemon) dumpGoroutines(ctx context.Context) error {
	asked := make(chan os.Signal, 1)
	signal.Notify(asked, syscall.SIGUSR1)
	defer signal.Stop(asked)
	path := filepath.Join(filepath.Dir(d.core.cfg.Socket), goroutinesFile)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-asked:
		}
		var all bytes.Buffer
		_ = runtime.Lookup("goroutine").WriteTo(&all, 2) // to memory
		if err := os.WriteFile(path, all.Bytes(), 0o600); err != nil {
			d.core.log.Error("write what each goroutine does", "err", err)
			continue
		}
		d.core.log.Info("what each goroutine does is written", "file", path)
	}
}

// showRounds shows the slowest rounds of the loop that keeps the kernel as wanted.
func (d *Daemon) showRounds(w http.ResponseWriter, _ *http.Request) {
	_, slowest := d.core.loop.Rounds()
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "BEGAN\tTOOK\tREADING\tOPERATIONS\tERRORS")
	for _, r := range slowest {
		fmt.Fprintf(t, "%s\t%v\t%v\t%d\t%d\n", r.Began.UTC().Format(time.RFC3339Nano), r.Took,
			r.Reading, r.Ops, r.Errors)
	}
	_ = t.Flush()
}
