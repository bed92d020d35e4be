package journal

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
)

const (
	gatherTimeout = 3 * time.Second     // for the nodes' first responses
	gatherIdle    = time.Minute         // polling stops this long after the last request
	retryDelay    = 2 * time.Second     // for an unreachable node
	maxGathered   = 4 * DefaultCapacity // events kept for the whole cluster
	maxConcurrent = 64                  // concurrent initial requests
	minPerNode    = 100                 // past events fetched per node, however large the cluster
)

// localNode stands in for the ID of the Gatherer's own node.
const localNode overlay.NodeID = ""

// Source is a node whose journal is read.
type Source struct {
	Name    string
	Manager bool
	Read    func(context.Context, event.Request) (event.Page, error)
}

// Gatherer merges the events of a whole cluster while clients request them, and is otherwise idle.
// It takes cluster-scoped events from its own node, and node-scoped events from each node.
// Cluster-scoped events from before its own daemon started come from the manager with the longest
// history.
type Gatherer struct {
	local  Source
	others func() map[overlay.NodeID]Source
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu      sync.Mutex
	current *gathering // nil while idle
}

// NewGatherer returns a Gatherer for a manager. The caller must close it.
func NewGatherer(local Source, others func() map[overlay.NodeID]Source) *Gatherer {
	g := &Gatherer{local: local, others: others}
	g.ctx, g.cancel = context.WithCancel(context.Background())
	return g
}

// Close stops polling and waits for it to finish.
func (g *Gatherer) Close() {
	g.mu.Lock()
	g.cancel()
	g.mu.Unlock()
	g.wg.Wait()
}

// gathering is one period of polling the nodes.
type gathering struct {
	*Gatherer
	since  time.Time // earlier events are not included
	merged *Journal
	ready  chan struct{} // closed once the nodes have responded or timed out
	stop   context.CancelFunc

	mu          sync.Mutex
	lastRequest time.Time
	unreachable map[overlay.NodeID]string // names of the unreachable nodes
}

// Answer returns the page of the cluster's events that r requests.
func (g *Gatherer) Answer(ctx context.Context, r event.Request) (event.Page, error) {
	since := r.Since
	if r.After != "" {
		at, err := ParsePosition(r.After)
		if err != nil {
			return event.Page{}, err
		}
		since = at.until
	}

	run, err := g.gatheringSince(since, r.After == "")
	if err != nil {
		return event.Page{}, err
	}
	select {
	case <-run.ready:
	case <-ctx.Done():
		return event.Page{}, overlay.Errorf(overlay.Unavailable,
			"failed to collect events from the nodes: %w", ctx.Err())
	}

	page, err := run.merged.Answer(ctx, r)
	page.Began = time.Time{}
	page.Silent = run.unreachableNames()
	return page, err
}

// gatheringSince returns a gathering with the events since a time: the running one, or a new one. A
// client's first request does not reuse one that has unreachable nodes, because they may be back.
func (g *Gatherer) gatheringSince(since time.Time, isFirstRequest bool) (*gathering, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ctx.Err() != nil {
		return nil, overlay.Errorf(overlay.Unavailable, "this node is leaving its cluster")
	}

	if run := g.current; run != nil {
		reachesBack := !since.Before(run.since)
		if reachesBack && (!isFirstRequest || len(run.unreachableNames()) == 0) {
			run.touch()
			return run, nil
		}
		run.stop()
	}

	ctx, cancel := context.WithCancel(g.ctx)
	run := &gathering{
		Gatherer:    g,
		since:       since,
		merged:      New(maxGathered),
		ready:       make(chan struct{}),
		stop:        cancel,
		lastRequest: time.Now(),
		unreachable: map[overlay.NodeID]string{},
	}
	g.current = run
	g.wg.Go(func() {
		defer cancel()
		run.poll(ctx)
	})
	return run, nil
}

// poll reads the events of all nodes until the gathering is idle.
func (run *gathering) poll(ctx context.Context) {
	var followers sync.WaitGroup
	defer followers.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	histories := run.loadHistory(ctx)
	close(run.ready)
	followers.Go(func() { run.follow(ctx, localNode, run.local, histories[localNode].next) })

	// Keep one follower for each of the other nodes, as they join and leave.
	following := map[overlay.NodeID]context.CancelFunc{}
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for !run.expire(run) {
		others := run.others()
		for id, source := range others {
			if following[id] == nil {
				nodeCtx, stop := context.WithCancel(ctx)
				following[id] = stop
				followers.Go(func() { run.follow(nodeCtx, id, source, histories[id].next) })
			}
		}
		for id, stop := range following {
			if _, ok := others[id]; !ok {
				stop()
				delete(following, id)
			}
		}

		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// follow reads a node's new events after a position, until ctx is done.
func (run *gathering) follow(ctx context.Context, id overlay.NodeID, source Source, after string) {
	r := event.Request{Since: run.since, Last: minPerNode, After: after, Wait: event.MaxWait}
	for {
		page, err := source.Read(ctx, r)
		if ctx.Err() != nil {
			run.noteResult(id, source, nil)
			return
		}

		run.noteResult(id, source, err)
		if err != nil {
			r.Wait = 0 // a long poll would leave the node listed as unreachable after it is back
			select {
			case <-time.After(retryDelay):
			case <-ctx.Done():
			}
			continue
		}

		r.After = page.Next
		r.Wait = event.MaxWait
		run.merged.addGap(page.Lost)
		for _, e := range page.Events {
			if id == localNode || e.Scope == overlay.ScopeNode {
				run.merged.Add(e)
			}
		}
	}
}

// noteResult records whether a node is reachable.
func (run *gathering) noteResult(id overlay.NodeID, source Source, err error) {
	run.mu.Lock()
	defer run.mu.Unlock()
	if err != nil {
		run.unreachable[id] = source.Name
	} else {
		delete(run.unreachable, id)
	}
}

// expire reports whether run has been idle for too long. If so, the next request starts a new
// gathering.
func (g *Gatherer) expire(run *gathering) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	expired := run.idle() > gatherIdle
	if expired && g.current == run {
		g.current = nil
	}
	return expired
}

func (run *gathering) touch() {
	run.mu.Lock()
	defer run.mu.Unlock()
	run.lastRequest = time.Now()
}

func (run *gathering) idle() time.Duration {
	run.mu.Lock()
	defer run.mu.Unlock()
	return time.Since(run.lastRequest)
}

func (run *gathering) unreachableNames() []string {
	run.mu.Lock()
	defer run.mu.Unlock()
	return slices.Sorted(maps.Values(run.unreachable))
}
