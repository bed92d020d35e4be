// Package inspection limits how often a node reads the costly sources of its problems, by sharing each
// result among the readers.
package inspection

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay/problem"
)

const (
	// cacheWait is how long a reader waits for another's inspection. It leaves time for the rest of a scrape.
	cacheWait = 2 * time.Second
	// staleAge is the age from which a result no longer stands for the present.
	staleAge = time.Minute
)

// Cache shares a costly inspection among its readers, and runs one at a time. The zero value is ready to use.
type Cache struct {
	mu      sync.Mutex
	running chan struct{} // closed when the current inspection ends; nil without one
	at      time.Time     // when the latest complete one began
	found   []problem.Problem
}

// Get returns the result of an inspection that began less than maxAge ago, or else calls inspect. If another
// reader's inspection hangs, Get returns the last result, and a NotChecked problem once that is stale. With
// a maxAge of 0, it waits until ctx ends.
func (c *Cache) Get(ctx context.Context, maxAge time.Duration, inspect func() []problem.Problem) []problem.Problem {
	oldest := time.Now().Add(-maxAge)
	var timeout <-chan time.Time
	if maxAge > 0 {
		timeout = time.After(cacheWait)
	}

	for {
		c.mu.Lock()
		other, isFresh := c.running, c.at.After(oldest)
		if other == nil && !isFresh {
			c.running = make(chan struct{})
		}
		c.mu.Unlock()

		switch {
		case isFresh:
			return c.last()
		case other == nil:
			return c.refresh(ctx, inspect)
		}
		select {
		case <-other:
		case <-timeout:
			return c.last()
		case <-ctx.Done():
			return c.last()
		}
	}
}

// refresh runs the inspection that the caller has claimed.
func (c *Cache) refresh(ctx context.Context, inspect func() []problem.Problem) []problem.Problem {
	defer c.release()
	began := time.Now()
	found := inspect()

	c.mu.Lock()
	defer c.mu.Unlock()
	if ctx.Err() == nil { // otherwise the result may be incomplete
		c.at, c.found = began, found
	}
	return found
}

func (c *Cache) release() {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.running)
	c.running = nil
}

func (c *Cache) last() []problem.Problem {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.at) < staleAge {
		return c.found
	}
	return append(slices.Clip(c.found), problem.New(problem.NotChecked, problem.Subject{},
		"the daemon is still reading this host's sockets, routes and files, so their problems may be missing"))
}
