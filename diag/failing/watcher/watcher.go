//go:build linux

// Package watcher makes the observations that package failing asks for, and keeps its problems for the
// node's list. Each stage starts the next: port counters, TCP counters, and then handshakes and sockets.
package watcher

import (
	"context"
	"log/slog"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/diag/failing"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/observed"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Kernel reads a workload's namespace.
type Kernel interface {
	TCPCounters(datapath.NS) (datapath.TCPCounters, error)
	TCPSockets(datapath.NS) ([]datapath.TCPSocket, error)
	SampleAttempts(datapath.NS) (hostinfo.AttemptSampler, error)
}

// Store keeps the destinations that have worked.
type Store interface {
	SaveDestinations(any) error
	LoadDestinations(any) error
}

// Config has the sources of a Watcher. Those whose names begin with Take return what has happened since
// their last call.
type Config struct {
	Kernel Kernel
	Store  Store
	Log    *slog.Logger

	Table     func() *zone.Table // nil while the node has no networks
	Endpoints func(context.Context) ([]overlay.Endpoint, error)
	NodeName  func(overlay.NodeID) string
	// Requiring returns the networks with problem.LabelRequired, also those without a workload here, by name.
	Requiring func() []overlay.Network

	SentPackets   func([]overlay.Endpoint) map[overlay.EndpointID]uint64 // omits those without a port
	TakeLookups   func() map[*zone.Client][]observed.Lookups             // also of clients that have gone
	TakeRefusals  func() map[datapath.NS][]datapath.Attempts
	DeniedClients func(after time.Time) map[string]int
	// SetFormerNames gets the names that workloads have had. The map is immutable.
	SetFormerNames func(map[string]bool)
	Explain        func(context.Context, failing.Question) failing.Explanation
}

// Report is the result of a round.
type Report struct {
	Problems []problem.Problem
	Known    int // the number of destinations that are known to have worked
	At       time.Time
}

// Watcher watches a node's workloads. Only Report is safe for concurrent use.
type Watcher struct {
	Config
	report atomic.Pointer[Report]

	detector  *failing.Detector
	clients   clients
	samplers  map[datapath.NS]sampler
	lastRound time.Time // zero before the first

	unsaved       failing.Change
	saved         time.Time
	retriesAtOnce bool // in the next round
}

// New returns a Watcher that has not begun.
func New(cfg Config) *Watcher {
	w := &Watcher{Config: cfg, samplers: map[datapath.NS]sampler{}}
	w.report.Store(&Report{At: time.Now()})
	return w
}

// Report returns the result of the latest round. If that is too old, it has a problem that says so.
func (w *Watcher) Report() Report {
	const staleAge = 6 * failing.Interval
	r := *w.report.Load()
	if time.Since(r.At) > staleAge {
		r.Problems = append([]problem.Problem{problem.New(problem.NotChecked, problem.Subject{},
			"the daemon is still reading its workloads' connections, so their failures may be missing")}, r.Problems...)
	}
	return r
}

// releaseInterval limits how long a sampler keeps a removed workload's namespace alive.
const releaseInterval = 2 * time.Second

// Run watches until ctx is done.
func (w *Watcher) Run(ctx context.Context) error {
	var saved []failing.Known
	if err := w.Store.LoadDestinations(&saved); err != nil {
		w.Log.Warn("failed to load which destinations have worked; they will be learned again", "err", err)
		saved = nil
	}
	w.detector = failing.New(time.Now(), saved)
	w.SetFormerNames(w.detector.WorkloadNames())
	w.report.Store(&Report{Known: w.detector.KnownCount(), At: time.Now()})

	defer w.closeSamplers(func(datapath.NS, sampler) bool { return true })
	defer func() { w.save(time.Now(), true) }()

	next := wake.Tick(failing.Interval)
	for {
		var release <-chan time.Time
		if len(w.samplers) > 0 {
			release = wake.Tick(releaseInterval)
		}

		select {
		case <-ctx.Done():
			return nil
		case <-release:
			table := w.Table()
			w.closeSamplers(func(ns datapath.NS, s sampler) bool { return runOf(table.ClientIn(ns)) != s.run })
		case <-next:
			if !w.survives(func() { w.round(ctx, time.Now()) }) {
				w.detector = failing.New(time.Now(), w.detector.Known())
			}
			next = wake.Tick(failing.Interval)
		}
	}
}

// survives keeps a bug in a diagnosis from ending the daemon, and with it the workloads' DNS.
func (w *Watcher) survives(f func()) (ok bool) {
	defer func() {
		if cause := recover(); cause != nil {
			lasting.Error(w.Log, time.Minute, "the check of failing connections has crashed; please report this bug",
				"err", cause, "stack", string(debug.Stack()))
		}
	}()
	f()
	return true
}

func (w *Watcher) round(ctx context.Context, now time.Time) {
	table := w.Table()
	w.clients.update(ctx, table, w.Config)

	active := w.count(now)
	w.listSockets(active)
	w.observe(now, active)
	w.detector.EndRound(now)
	w.assignSamplers(active)
	w.lastRound = now

	w.detector.Explain(now, func(questions []failing.Question) []failing.Explanation { return w.explain(ctx, questions) })
	if ctx.Err() != nil {
		return
	}

	report := Report{Known: w.detector.KnownCount(), At: now}
	if table != nil {
		report.Problems = append(w.detector.Problems(now, w.NodeName(table.Self())), w.detector.Unmatched(table)...)
	}
	w.report.Store(&report)
	w.save(now, false)
}

func (w *Watcher) explain(ctx context.Context, questions []failing.Question) []failing.Explanation {
	const timeout = 3 * time.Second
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	answers := make([]failing.Explanation, len(questions))
	var all sync.WaitGroup
	for i, q := range questions {
		all.Go(func() { w.survives(func() { answers[i] = w.Explain(ctx, q) }) })
	}
	all.Wait()
	return answers
}

// savePauses limit the writes, each of which waits for the disk.
var savePauses = map[failing.Change]time.Duration{failing.Learned: time.Minute, failing.Refreshed: time.Hour}

func (w *Watcher) save(now time.Time, isLast bool) {
	change := w.detector.TakeChange()
	if change == failing.Learned {
		w.SetFormerNames(w.detector.WorkloadNames())
	}

	w.unsaved = max(w.unsaved, change)
	isDue := isLast || w.retriesAtOnce || now.Sub(w.saved) >= savePauses[w.unsaved]
	if w.unsaved == failing.Unchanged || !isDue {
		return
	}

	err := w.Store.SaveDestinations(w.detector.Known())
	w.unsaved, w.saved, w.retriesAtOnce = failing.Unchanged, now, false
	if err == nil {
		return
	}

	// The node lists the failure until the next attempt, so that comes soon. After a slow round it waits, because
	// it would delay the reports, and the record would expire between two attempts.
	w.unsaved = failing.Learned
	retry := savePauses[w.unsaved]
	if time.Since(now) < failing.Interval {
		w.retriesAtOnce, retry = true, failing.Interval
	}
	lasting.Warn(w.Log, retry, "failed to save which destinations have worked; retrying", "err", err)
}
