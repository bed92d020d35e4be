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
	gatherTime = 3 * time.Second // for the nodes' first answers
	gatherIdle = time.Minute     // after the last question nobody is asked any more
	againAfter = 2 * time.Second // for a node that does not answer
	gathered   = 4 * Kept        // events of all nodes that are kept meanwhile
	atOnce     = 64              // nodes that are asked for the first time
	leastEach  = 100             // events that a node gives at first, however many nodes there are
)

// Source is a node whose journal is read.
type Source struct {
	Name    string
	Manager bool
	Read    func(context.Context, event.Request) (event.Page, error)
}

// Gatherer has the events of a whole cluster while somebody asks for them, and nothing to do else.
// What all managers see it takes from its own node, and what each node alone knows from that one.
// What was before the own daemon began comes from the manager that remembers most.
type Gatherer struct {
	own    Source
	others func() map[overlay.NodeID]Source
	life   context.Context
	end    context.CancelFunc
	wait   sync.WaitGroup

	mu  sync.Mutex
	now *gathering // nil while nobody asks
}

// NewGatherer makes one for a manager. Close it.
func NewGatherer(own Source, others func() map[overlay.NodeID]Source) *Gatherer {
	g := &Gatherer{own: own, others: others}
	g.life, g.end = context.WithCancel(context.Background())
	return g
}

// Close ends what it does, and waits for that.
func (g *Gatherer) Close() {
	g.mu.Lock()
	g.end()
	g.mu.Unlock()
	g.wait.Wait()
}

// gathering is one time in which somebody asks.
type gathering struct {
	*Gatherer
	since time.Time // what was before is not there
	all   *Journal
	ready chan struct{} // closed when the nodes have answered, or had their time
	end   context.CancelFunc

	mu     sync.Mutex
	asked  time.Time
	silent map[overlay.NodeID]string // names of nodes that do not answer
}

// Answer is what a request asks of the cluster.
func (g *Gatherer) Answer(ctx context.Context, r event.Request) (event.Page, error) {
	since := r.Since
	if r.After != "" {
		at, err := ParsePosition(r.After)
		if err != nil {
			return event.Page{}, err
		}
		since = at.until
	}
	n, err := g.since(since, r.After == "")
	if err != nil {
		return event.Page{}, err
	}
	select {
	case <-n.ready:
	case <-ctx.Done():
		return event.Page{}, overlay.Errorf(overlay.Unavailable, "ask the nodes: %w", ctx.Err())
	}
	page, err := n.all.Answer(ctx, r)
	page.Began, page.Silent = time.Time{}, n.silentNames()
	return page, err
}

// since returns a gathering with the events since t: the running one, or a new one. A client's first
// request does not reuse one that has unreachable nodes, because they may be back.
func (g *Gatherer) since(t time.Time, first bool) (*gathering, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.life.Err() != nil {
		return nil, overlay.Errorf(overlay.Unavailable, "this node is leaving its cluster")
	}
	if n := g.now; n != nil && !t.Before(n.since) && (!first || len(n.silentNames()) == 0) {
		n.ask()
		return n, nil
	} else if n != nil {
		n.end()
	}
	n := &gathering{
		Gatherer: g, since: t, all: New(gathered), ready: make(chan struct{}), asked: time.Now(),
		silent: map[overlay.NodeID]string{},
	}
	ctx, cancel := context.WithCancel(g.life)
	g.now, n.end = n, cancel
	g.wait.Go(func() {
		defer cancel()
		n.run(ctx)
	})
	return n, nil
}

// run reads all nodes until nobody asks any more.
func (n *gathering) run(ctx context.Context) {
	var readers sync.WaitGroup
	defer readers.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	known := n.history(ctx)
	close(n.ready)
	readers.Go(func() { n.follow(ctx, "", n.own, known[""]) })
	reading := map[overlay.NodeID]context.CancelFunc{}
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for !n.isOver(n) {
		others := n.others()
		for id, s := range others {
			if reading[id] == nil {
				own, end := context.WithCancel(ctx)
				reading[id] = end
				readers.Go(func() { n.follow(own, id, s, known[id]) })
			}
		}
		for id, end := range reading {
			if _, there := others[id]; !there {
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

// history takes in what the nodes remember, sorted by its time. It returns after which position
// each goes on.
func (n *gathering) history(ctx context.Context) map[overlay.NodeID]string {
	ctx, cancel := context.WithTimeout(ctx, gatherTime)
	defer cancel()
	sources := maps.Clone(n.others())
	last := max(leastEach, gathered/(len(sources)+1))
	var mu sync.Mutex
	began, after := map[overlay.NodeID]time.Time{}, map[overlay.NodeID]string{}
	seen := map[overlay.NodeID][]event.Event{}
	read := func(id overlay.NodeID, s Source) {
		r := event.Request{Since: n.since, Last: last}
		for {
			page, err := s.Read(ctx, r)
			n.note(id, s, err)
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
	var each errgroup.Group
	each.SetLimit(atOnce)
	each.Go(func() error { read("", n.own); return nil })
	for id, s := range sources {
		each.Go(func() error { read(id, s); return nil })
	}
	_ = each.Wait()
	oldest := overlay.NodeID("") // manager
	for id, s := range sources {
		if t, answered := began[id]; s.Manager && answered && t.Before(began[oldest]) {
			oldest = id
		}
	}
	var all []event.Event
	for id, events := range seen {
		for _, e := range events {
			before := id == oldest && e.Time.Before(began[""])
			if id == "" || e.Scope == overlay.ScopeNode || before {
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

// follow reads what comes on a node after a position. The own one is "".
func (n *gathering) follow(ctx context.Context, id overlay.NodeID, s Source, after string) {
	r := event.Request{Since: n.since, Last: leastEach, After: after, Wait: event.MaxWait}
	for {
		page, err := s.Read(ctx, r)
		if ctx.Err() != nil {
			n.note(id, s, nil)
			return
		}
		if n.note(id, s, err); err != nil {
			r.Wait = 0 // a long poll would leave the node listed as unreachable after it is back
			select {
			case <-time.After(againAfter):
			case <-ctx.Done():
			}
			continue
		}
		r.After, r.Wait = page.Next, event.MaxWait
		n.all.miss(page.Lost)
		for _, e := range page.Events {
			if id == "" || e.Scope == overlay.ScopeNode {
				n.all.Add(e)
			}
		}
	}
}

// note keeps in mind who does not answer.
func (n *gathering) note(id overlay.NodeID, s Source, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if err != nil {
		n.silent[id] = s.Name
	} else {
		delete(n.silent, id)
	}
}

// isOver says whether nobody has asked for a while. Then the next question begins anew.
func (g *Gatherer) isOver(n *gathering) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	over := n.idle() > gatherIdle
	if over && g.now == n {
		g.now = nil
	}
	return over
}

func (n *gathering) ask() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.asked = time.Now()
}

func (n *gathering) idle() time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	return time.Since(n.asked)
}

func (n *gathering) silentNames() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Sorted(maps.Values(n.silent))
}
