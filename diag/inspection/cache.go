// Package inspection limits how often a node reads the costly sources of its problems, by sharing each
// result among the readers. Nothing runs unless somebody reads.
package inspection

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay/problem"
)

// Need says how recent a result a reader needs, and whether it can wait for one.
type Need int

// The needs, the most modest first.
const (
	Prompt Need = iota // like Paced, but it does not wait for a costly inspection
	Paced              // the more an inspection costs, the older its result may be
	Recent             // somebody is watching, so the result is younger, and at most 30 seconds old
	Fresh              // the inspection begins after the request
)

// The time between two inspections grows with their cost.
const (
	intervalPerCost = 100 // spend at most a hundredth of the time on them
	minInterval     = 5 * time.Second
	maxInterval     = 5 * time.Minute

	recentAgePerCost = 20
	maxRecentAge     = 30 * time.Second
)

const (
	// cheap is the cost up to which a Prompt reader waits, and the longest that it does.
	cheap = 100 * time.Millisecond
	// sharedWait is how long a reader waits for an inspection that another has started, which may hang.
	sharedWait = 2 * time.Second
	// overdue is how late a result may be before it no longer stands for the present.
	overdue = time.Minute
)

// Cache shares a costly inspection among its readers, and runs one at a time. The zero value is ready to use.
type Cache struct {
	mu      sync.Mutex
	running chan struct{} // closed when the current inspection ends; nil without one
	at      time.Time     // when the latest complete one began
	found   []problem.Problem

	cost, earlierCost time.Duration // of the latest two
}

// Get returns the result of the latest inspection, with a NotChecked problem if that is too old. If one is
// due, it calls inspect in a goroutine, which may outlast Get and ctx.
func (c *Cache) Get(ctx context.Context, need Need, inspect func() []problem.Problem) []problem.Problem {
	asked := time.Now()
	for ctx.Err() == nil { // otherwise the reader's input to inspect may be incomplete
		done, patience := c.startIfDue(asked, need, inspect)
		if done == nil || !await(ctx, done, patience) {
			break
		}
	}
	return c.last()
}

// forever is the patience of a reader that only its context stops.
const forever = time.Duration(1<<63 - 1)

// startIfDue returns the inspection to wait for and for how long, or nil.
func (c *Cache) startIfDue(asked time.Time, need Need, inspect func() []problem.Problem) (done <-chan struct{}, patience time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.at.Before(asked) || asked.Sub(c.at) < c.maxAge(need) {
		return nil, 0
	}

	isOwn := c.running == nil
	if isOwn {
		c.running = make(chan struct{})
		go c.refresh(inspect)
	}

	switch {
	case need == Prompt && (!isOwn || c.cost > cheap):
		return nil, 0
	case need == Prompt:
		return c.running, cheap
	case need == Fresh, isOwn:
		return c.running, forever
	}
	return c.running, sharedWait
}

func await(ctx context.Context, done <-chan struct{}, patience time.Duration) bool {
	select {
	case <-done:
		return true
	case <-time.After(patience):
	case <-ctx.Done():
	}
	return false
}

func (c *Cache) maxAge(need Need) time.Duration {
	cost := min(c.cost, c.earlierCost) // a single slow one may only have waited for the CPU or a lock
	switch need {
	case Fresh:
		return 0
	case Recent:
		return min(max(cost*recentAgePerCost, minInterval), maxRecentAge)
	}
	return min(max(cost*intervalPerCost, minInterval), maxInterval)
}

func (c *Cache) refresh(inspect func() []problem.Problem) {
	began := time.Now()
	found := withoutPanic(inspect)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.at, c.found = began, found
	c.cost, c.earlierCost = time.Since(began), c.cost
	close(c.running)
	c.running = nil
}

// withoutPanic keeps a bug in a check from ending the daemon.
func withoutPanic(inspect func() []problem.Problem) (found []problem.Problem) {
	defer func() {
		if cause := recover(); cause != nil {
			found = []problem.Problem{problem.New(problem.NotChecked, problem.Subject{},
				"the check of this host's sockets, routes and files has crashed: %v", cause).Fix("report this bug, with `heddle support-bundle`")}
		}
	}()
	return inspect()
}

func (c *Cache) last() []problem.Problem {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.at) < c.cost+c.maxAge(Paced)+overdue {
		return c.found
	}
	return append(slices.Clip(c.found), problem.New(problem.NotChecked, problem.Subject{},
		"the daemon is still reading this host's sockets, routes and files, so their problems may be missing"))
}
