package journal

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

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
func NewGatherer(own Source, others func() map[overlay.NodeID]Source) *Gatherer {
	g := &Gatherer{local: own, others: others}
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
	since time.Time // earlier events are not included
	all   *Journal
	ready chan struct{} // closed once the nodes have responded or timed out
	stop  context.CancelFunc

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
	n, err := g.gatheringSince(since, r.After == "")
	if err != nil {
		return event.Page{}, err
	}
	select {
	case <-n.ready:
	case <-ctx.Done():
		return event.Page{}, overlay.Errorf(overlay.Unavailable, "failed to collect events from the nodes: %w", ctx.Err())
	}
	page, err := n.all.Answer(ctx, r)
	page.Began, page.Silent = time.Time{}, n.unreachableNames()
	return page, err
}

// gatheringSince returns a gathering with the events since t: the running one, or a new one. A client's first
// request does not reuse one that has unreachable nodes, because they may be back.
func (g *Gatherer) gatheringSince(t time.Time, first bool) (*gathering, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ctx.Err() != nil {
		return nil, overlay.Errorf(overlay.Unavailable, "this node is leaving its cluster")
	}
	if n := g.current; n != nil && !t.Before(n.since) && (!first || len(n.unreachableNames()) == 0) {
		n.touch()
		return n, nil
	} else if n != nil {
		n.stop()
	}
	n := &gathering{
		Gatherer: g, since: t, all: New(maxGathered), ready: make(chan struct{}), lastRequest: time.Now(),
		unreachable: map[overlay.NodeID]string{},
	}
	ctx, cancel := context.WithCancel(g.ctx)
	g.current, n.stop = n, cancel
	g.wg.Go(func() {
		defer cancel()
		n.run(ctx)
	})
	return n, nil
}

// run polls all nodes until the gathering is idle.
func (n *gathering) run(ctx context.Context) {
	var readers sync.WaitGroup
	defer readers.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	positions := n.history(ctx)
	close(n.ready)
	readers.Go(func() { n.follow(ctx, "", n.local, positions[""]) })
	reading := map[overlay.NodeID]context.CancelFunc{}
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for !n.expire(n) {
		others := n.others()
		for id, s := range others {
			if reading[id] == nil {
				own, end := context.WithCancel(ctx)
				reading[id] = end
				readers.Go(func() { n.follow(own, id, s, positions[id]) })
			}
		}
		for id, end := range reading {
			if _, ok := others[id]; !ok {
				end()
				delete(reading, id)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// history loads the nodes' past events in time order. It returns the position at which to continue
// on each node.
func (n *gathering) history(ctx context.Context) map[overlay.NodeID]string {
	ctx, cancel := context.WithTimeout(ctx, gatherTimeout)
	defer cancel()
	sources := maps.Clone(n.others())
	last := max(minPerNode, maxGathered/(len(sources)+1))
	var mu sync.Mutex
	began, after := map[overlay.NodeID]time.Time{}, map[overlay.NodeID]string{}
	seen := map[overlay.NodeID][]event.Event{}
	read := func(id overlay.NodeID, s Source) {
		r := event.Request{Since: n.since, Last: last}
		for {
			page, err := s.Read(ctx, r)
			n.noteResult(id, s, err)
			if err != nil {
				return
			}
			mu.Lock()
			began[id], after[id], r.After = page.Began, page.Next, page.Next
			seen[id] = append(seen[id], page.Events...)
			mu.Unlock()
			if len(page.Events) == 0 {
				return
			}
		}
	}
	var group errgroup.Group
	group.SetLimit(maxConcurrent)
	group.Go(func() error { read("", n.local); return nil })
	for id, s := range sources {
		group.Go(func() error { read(id, s); return nil })
	}
	_ = group.Wait()
	oldest := overlay.NodeID("") // the manager with the longest history
	for id, s := range sources {
		if t, answered := began[id]; s.Manager && answered && t.Before(began[oldest]) {
			oldest = id
		}
	}
	var all []event.Event
	for id, events := range seen {
		for _, e := range events {
			before := id == oldest && e.Time.Before(began[""])
			// A manager that replays its Raft log repeats changes from before its start.
			replayed := e.Kind == event.Audit && oldest != "" && e.Time.Before(began[""])
			if id == "" && !replayed || e.Scope == overlay.ScopeNode || before {
				all = append(all, e)
			}
		}
	}
	slices.SortStableFunc(all, func(a, b event.Event) int { return a.Time.Compare(b.Time) })
	for _, e := range all {
		n.all.Add(e)
	}
	return after
}

// follow reads a node's new events after a position. The local node has the ID "".
func (n *gathering) follow(ctx context.Context, id overlay.NodeID, s Source, after string) {
	r := event.Request{Since: n.since, Last: minPerNode, After: after, Wait: event.MaxWait}
	for {
		page, err := s.Read(ctx, r)
		if ctx.Err() != nil {
			n.noteResult(id, s, nil)
			return
		}
		if n.noteResult(id, s, err); err != nil {
			r.Wait = 0 // a long poll would leave the node listed as unreachable after it is back
			select {
			case <-time.After(retryDelay):
			case <-ctx.Done():
			}
			continue
		}
		r.After, r.Wait = page.Next, event.MaxWait
		n.all.addGap(page.Lost)
		for _, e := range page.Events {
			if id == "" || e.Scope == overlay.ScopeNode {
				n.all.Add(e)
			}
		}
	}
}

// noteResult records whether a node is reachable.
func (n *gathering) noteResult(id overlay.NodeID, s Source, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if err != nil {
		n.unreachable[id] = s.Name
	} else {
		delete(n.unreachable, id)
	}
}

// expire reports whether n has been idle for too long. If so, the next request starts a new
// gathering.
func (g *Gatherer) expire(n *gathering) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	expired := n.idle() > gatherIdle
	if expired && g.current == n {
		g.current = nil
	}
	return expired
}

func (n *gathering) touch() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lastRequest = time.Now()
}

func (n *gathering) idle() time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	return time.Since(n.lastRequest)
}

func (n *gathering) unreachableNames() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Sorted(maps.Values(n.unreachable))
}
