// Package probes monitors local workloads: their health checks, processes, namespaces and open
// connections. It only reports what it observes; the agent acts on it.
package probes

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// maxConcurrentProbes limits the number of concurrent probes.
const maxConcurrentProbes = 128

// Health runs the health checks of endpoints.
type Health struct {
	// Probe runs one check against an address in a namespace, and returns nil if it passes.
	Probe func(ctx context.Context, ns datapath.NS, h overlay.Health, at netip.AddrPort) error
	// Changed is called when an endpoint's verdict changes. It may block on calls to Health's
	// methods.
	Changed func(context.Context, overlay.EndpointID)

	mu     sync.Mutex
	checks map[overlay.EndpointID][]*check
	slots  chan struct{}
	tasks  sync.WaitGroup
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
func (p *Health) Set(
	ctx context.Context, e Endpoint, wanted []overlay.Health,
) (status string, known bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.checks == nil {
		p.checks, p.slots = map[overlay.EndpointID][]*check{}, make(chan struct{}, maxConcurrentProbes)
	}
	before := p.checks[e.ID]
	var checks []*check
	var all []health.Verdict
	known = true
	for _, h := range wanted {
		i := slices.IndexFunc(before, func(c *check) bool { return c.config == h })
		if i < 0 {
			checks = append(checks, p.start(ctx, e, h))
		} else {
			checks = append(checks, before[i])
			before = slices.Delete(before, i, i+1)
		}
		c := checks[len(checks)-1]
		known = known && (c.probed || e.Published != "")
		all = append(all, c.verdict)
	}
	for _, c := range before {
		c.stop()
	}
	if p.checks[e.ID] = checks; len(checks) == 0 {
		delete(p.checks, e.ID)
	}
	return health.Combine(all), known
}

// Stop stops the checks of an endpoint.
func (p *Health) Stop(id overlay.EndpointID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.checks[id] {
		c.stop()
	}
	delete(p.checks, id)
}

// Wait waits for all checks to stop.
func (p *Health) Wait() { p.tasks.Wait() }

// start runs a check until it is stopped. The caller must hold mu.
func (p *Health) start(ctx context.Context, e Endpoint, h overlay.Health) *check {
	ctx, stop := context.WithCancel(ctx)
	c := &check{config: h, verdict: health.ParseVerdict(e.Published), stop: stop}
	state, started := health.NewCheckState(h, c.verdict), time.Now()
	p.tasks.Go(func() {
		defer stop()
		for reported := false; ctx.Err() == nil; {
			failure := p.probe(ctx, e, h)
			if ctx.Err() != nil {
				return
			}
			changed := state.Observe(failure)
			if time.Since(started) >= health.StartPeriod && state.EndStartPeriod() {
				changed = true
			}
			if changed || !reported && failure == "" {
				reported = true
				p.mu.Lock()
				c.verdict, c.probed = state.Verdict(), true
				p.mu.Unlock()
				p.Changed(ctx, e.ID)
			}
			sleep(ctx, h.Interval-h.Interval/20+rand.N(h.Interval/10))
		}
	})
	return c
}

// probe runs one probe and returns the reason why it failed, or "".
func (p *Health) probe(ctx context.Context, e Endpoint, h overlay.Health) string {
	select {
	case p.slots <- struct{}{}:
		defer func() { <-p.slots }()
	case <-ctx.Done():
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, h.Timeout)
	defer cancel()
	if err := p.Probe(ctx, e.Namespace, h, health.Target(e.IPs, h)); err != nil {
		return health.SanitizeCause(err.Error())
	}
	return ""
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
