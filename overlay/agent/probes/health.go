// Package probes watches this node's workloads: whether they pass their health checks, whether the
// processes and namespaces that they live by are there, and whether connections to them stand.
//
// It decides nothing: who asks is told what is seen.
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

// maxProbing bounds the probes that are under way at the same time.
const maxProbing = 128

// Health probes endpoints by their checks.
type Health struct {
	// Probe returns nil when what is at an address in a namespace passes a check before ctx ends.
	Probe func(ctx context.Context, ns datapath.NS, h overlay.Health, at netip.AddrPort) error
	// Changed is told of an endpoint whose verdict is new. It may wait for a call of the other
	// methods.
	Changed func(context.Context, overlay.EndpointID)

	mu     sync.Mutex
	checks map[overlay.EndpointID][]*check
	slots  chan struct{}
	tasks  sync.WaitGroup
}

// check is a check of an endpoint, whose probes go on until it is stopped.
type check struct {
	what    overlay.Health
	verdict health.Verdict
	heard   bool // a probe has told what the verdict says
	stop    context.CancelFunc
}

// Endpoint is where an endpoint is probed, and the health that it was stated with last.
type Endpoint struct {
	ID        overlay.EndpointID
	Namespace datapath.NS
	IPs       []netip.Addr
	Stated    string
}

// Follow probes an endpoint by some checks, and by no others, until ctx ends. It returns its health
// by what is known, and whether that is to be stated: of what was never stated nothing is said
// before something is known.
//
// A new check goes on from what was stated: one that comes later, or a restart, puts nothing out of
// rotation before a probe has failed.
func (p *Health) Follow(
	ctx context.Context, e Endpoint, wanted []overlay.Health,
) (now string, known bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.checks == nil {
		p.checks, p.slots = map[overlay.EndpointID][]*check{}, make(chan struct{}, maxProbing)
	}
	before := p.checks[e.ID]
	var checks []*check
	var all []health.Verdict
	known = true
	for _, h := range wanted {
		i := slices.IndexFunc(before, func(c *check) bool { return c.what == h })
		if i < 0 {
			checks = append(checks, p.start(ctx, e, h))
		} else {
			checks = append(checks, before[i])
			before = slices.Delete(before, i, i+1)
		}
		c := checks[len(checks)-1]
		known = known && (c.heard || e.Stated != "")
		all = append(all, c.verdict)
	}
	for _, c := range before {
		c.stop()
	}
	if p.checks[e.ID] = checks; len(checks) == 0 {
		delete(p.checks, e.ID)
	}
	return health.Sum(all), known
}

// Stop ends the probes of an endpoint.
func (p *Health) Stop(id overlay.EndpointID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.checks[id] {
		c.stop()
	}
	delete(p.checks, id)
}

// Wait returns when all probes have ended.
func (p *Health) Wait() { p.tasks.Wait() }

// start probes an endpoint by a check until that is stopped. The caller holds mu.
func (p *Health) start(ctx context.Context, e Endpoint, h overlay.Health) *check {
	ctx, stop := context.WithCancel(ctx)
	c := &check{what: h, verdict: health.Stated(e.Stated), stop: stop}
	course, began := health.Begin(h, c.verdict), time.Now()
	p.tasks.Go(func() {
		defer stop()
		for heard := false; ctx.Err() == nil; {
			failed := p.probe(ctx, e, h)
			if ctx.Err() != nil {
				return
			}
			changed := course.Take(failed)
			if time.Since(began) >= health.StartPeriod && course.EndStart() {
				changed = true
			}
			if changed || !heard && failed == "" {
				heard = true
				p.mu.Lock()
				c.verdict, c.heard = course.Verdict(), true
				p.mu.Unlock()
				p.Changed(ctx, e.ID)
			}
			pause(ctx, h.Interval-h.Interval/20+rand.N(h.Interval/10))
		}
	})
	return c
}

// probe says what is wrong with an endpoint by one probe, or "".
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
		return health.Line(err.Error())
	}
	return ""
}

// pause returns after a while, or when ctx ends.
func pause(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
}
