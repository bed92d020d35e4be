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

// history is the past events of one node.
type history struct {
	events   []event.Event
	answered bool      // at least one page was read
	began    time.Time // when the node started recording
	next     string    // the position at which to continue
}

// loadHistory adds the nodes' past events to the merged journal, and returns each node's history.
func (run *gathering) loadHistory(ctx context.Context) map[overlay.NodeID]history {
	ctx, cancel := context.WithTimeout(ctx, gatherTimeout)
	defer cancel()
	others := maps.Clone(run.others())
	perNode := max(minPerNode, maxGathered/(len(others)+1))

	var mu sync.Mutex
	histories := map[overlay.NodeID]history{}
	var group errgroup.Group
	group.SetLimit(maxConcurrent)
	start := func(id overlay.NodeID, source Source) {
		group.Go(func() error {
			h := run.readHistory(ctx, id, source, perNode)
			mu.Lock()
			defer mu.Unlock()
			histories[id] = h
			return nil
		})
	}

	start(localNode, run.local)
	for id, source := range others {
		start(id, source)
	}
	_ = group.Wait()

	for _, e := range mergeHistories(histories, others) {
		run.merged.Add(e)
	}
	return histories
}

// readHistory reads up to limit past events of a node. After an error, it returns those read so far.
func (run *gathering) readHistory(ctx context.Context, id overlay.NodeID, source Source, limit int) history {
	var h history
	for {
		page, err := source.Read(ctx, event.Request{Since: run.since, Last: limit, After: h.next})
		run.noteResult(id, source, err)
		if err != nil {
			return h
		}

		h.events = append(h.events, page.Events...)
		h.answered = true
		h.began = page.Began
		h.next = page.Next
		if len(page.Events) == 0 {
			return h
		}
	}
}

// mergeHistories returns the nodes' events in time order, with each cluster-scoped event taken from one
// manager. Audit events are taken from all managers, because one that has received a snapshot lacks
// some. The merged journal keeps the first copy, which is the local one.
func mergeHistories(histories map[overlay.NodeID]history, others map[overlay.NodeID]Source) []event.Event {
	oldest := localNode // the manager with the longest history
	for id, source := range others {
		if h := histories[id]; source.Manager && h.answered && h.began.Before(histories[oldest].began) {
			oldest = id
		}
	}

	var events []event.Event
	for _, id := range slices.Sorted(maps.Keys(histories)) {
		for _, e := range histories[id].events {
			fromOldest := id == oldest && e.Time.Before(histories[localNode].began)
			isManagersAudit := e.Kind == event.Audit && others[id].Manager
			if e.Scope == overlay.ScopeNode || id == localNode || fromOldest || isManagersAudit {
				events = append(events, e)
			}
		}
	}

	slices.SortStableFunc(events, func(a, b event.Event) int { return a.Time.Compare(b.Time) })
	return events
}
