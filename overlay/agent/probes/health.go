// Package probes monitors local workloads: their health checks, processes, namespaces and open
// connections. It only reports what it observes; the agent acts on it.
package probes

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/shortage"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// maxConcurrentProbes limits the number of concurrent probes.
const maxConcurrentProbes = 128

// lateAnswerTimeout is how long an HTTP check of an endpoint that is not healthy waits beyond its timeout.
// Only the answer tells a slow backend, which is a last resort, from one that reports an error slowly.
const lateAnswerTimeout = 5 * time.Second

// skipWarningInterval is the least time between two warnings about checks that could not be made.
const skipWarningInterval = time.Minute

// Health runs the health checks of endpoints.
type Health struct {
	// Probe runs one check against an address in a namespace, and returns nil if it passes.
	Probe func(ctx context.Context, ns datapath.NS, h overlay.Health, at netip.AddrPort) error
	// Changed is called when an endpoint's verdict changes. It may block on calls to Health's
	// methods.
	Changed func(context.Context, overlay.EndpointID)
	Log     *slog.Logger

	mu     sync.Mutex
	checks map[overlay.EndpointID][]*check
	slots  chan struct{}
	tasks  sync.WaitGroup
	warned time.Time
}

// check is one running health check of an endpoint.
type check struct {
	config  overlay.Health
	verdict health.Verdict
	probed  bool // the verdict comes from a probe
	stop    context.CancelFunc
}

// Endpoint is the target of health checks. Published is its last published health.
type Endpoint struct {
	ID        overlay.EndpointID
	Namespace datapath.NS
	IPs       []netip.Addr
	Published string
}

// Set sets the checks of an endpoint, which run until ctx is done. It returns the endpoint's
// current health. known is false if the health must not be published yet, because none was
// published before and a check has no result.
//
// A new check starts from the last published health, so adding a check or restarting the daemon
// does not deactivate a backend before a probe fails.
func (h *Health) Set(
	ctx context.Context, e Endpoint, wanted []overlay.Health,
) (status string, known bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.checks == nil {
		h.checks = map[overlay.EndpointID][]*check{}
		h.slots = make(chan struct{}, maxConcurrentProbes)
	}

	unused := h.checks[e.ID]
	var checks []*check
	for _, config := range wanted {
		i := slices.IndexFunc(unused, func(c *check) bool { return c.config == config })
		if i < 0 {
			checks = append(checks, h.start(ctx, e, config))
			continue
		}
		checks = append(checks, unused[i])
		unused = slices.Delete(unused, i, i+1)
	}
	for _, c := range unused {
		c.stop()
	}

	if len(checks) == 0 {
		delete(h.checks, e.ID)
	} else {
		h.checks[e.ID] = checks
	}

	var verdicts []health.Verdict
	known = true
	for _, c := range checks {
		known = known && (c.probed || e.Published != "")
		verdicts = append(verdicts, c.verdict)
	}
	return health.Combine(verdicts), known
}

// Stop stops the checks of an endpoint.
func (h *Health) Stop(id overlay.EndpointID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range h.checks[id] {
		c.stop()
	}
	delete(h.checks, id)
}

// Wait waits for all checks to stop.
func (h *Health) Wait() { h.tasks.Wait() }

// start runs a check until it is stopped. The caller must hold mu.
func (h *Health) start(ctx context.Context, e Endpoint, config overlay.Health) *check {
	ctx, stop := context.WithCancel(ctx)
	c := &check{config: config, verdict: health.ParseVerdict(e.Published), stop: stop}
	state := health.NewCheckState(config, c.verdict)
	started := time.Now()

	h.tasks.Go(func() {
		defer stop()
		reported := false
		for ; ctx.Err() == nil; sleep(ctx, withJitter(config.Interval)) {
			late, err := h.probe(ctx, e, config, state.Verdict())
			if ctx.Err() != nil {
				return
			}
			if shortage.PreventedCheck(err) {
				h.warnOfSkip(e.ID, config.Interval, err)
				continue
			}

			var failure string
			if err != nil {
				failure = health.SanitizeCause(err.Error())
			}
			var changed bool
			if late && failure == "" {
				changed = state.ObserveLatePass()
			} else {
				changed = state.Observe(failure)
			}
			if time.Since(started) >= health.StartPeriod && state.EndStartPeriod() {
				changed = true
			}
			firstSuccess := !reported && failure == ""
			if changed || firstSuccess {
				reported = true
				h.mu.Lock()
				c.verdict = state.Verdict()
				c.probed = true
				h.mu.Unlock()
				h.Changed(ctx, e.ID)
			}
		}
	})
	return c
}

// withJitter varies an interval by ±5%.
func withJitter(d time.Duration) time.Duration { return d + rand.N(d/10) - d/20 }

func (h *Health) warnOfSkip(id overlay.EndpointID, interval time.Duration, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	isNews := time.Since(h.warned) >= skipWarningInterval
	if isNews {
		h.warned = time.Now()
	}
	lasting.WarnIf(isNews, h.Log, interval, "cannot run a health check, so the workload keeps its last health; retrying", "endpoint", id, "err", err)
}

// probe runs one probe. It reports whether it waited for a late answer.
func (h *Health) probe(
	ctx context.Context, e Endpoint, config overlay.Health, current health.Verdict,
) (late bool, err error) {
	select {
	case h.slots <- struct{}{}:
	case <-ctx.Done():
		return false, ctx.Err()
	}
	inTime, stop := withRunningTimeout(ctx, config.Timeout)
	defer stop()
	context.AfterFunc(inTime, func() { <-h.slots }) // waiting for a late answer delays no other check

	at := health.Target(e.IPs, config)
	if config.Kind != overlay.HealthHTTP || current.State == overlay.HealthHealthy {
		return false, h.Probe(inTime, e.Namespace, config, at)
	}

	ctx, cancel := withRunningTimeout(ctx, config.Timeout+lateAnswerTimeout)
	defer cancel()
	err = h.Probe(ctx, e.Namespace, config, at)
	return inTime.Err() != nil, err
}

// sleep sleeps for d or until ctx is done.
func sleep(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
}
