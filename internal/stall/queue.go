// Package stall limits the wait for writes that cannot be interrupted, such as those to a hung disk
// or a full pipe.
package stall

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// ErrStalled means that a write has not finished yet. It continues in the background.
var ErrStalled = errors.New("writes do not finish")

// maxOverdue bounds the memory that a long stall takes.
const maxOverdue = 1024

// Queue runs writes in order. The zero value is ready to use.
type Queue struct {
	overdue atomic.Int64

	mu   sync.Mutex
	last chan struct{} // closed when the latest write has finished
}

// Do returns the result of write, or ErrStalled after the timeout. It does not wait at all while an
// earlier write is overdue, and drops the write if many are.
func (q *Queue) Do(timeout time.Duration, write func() error) error {
	if q.Overdue() >= maxOverdue {
		return ErrStalled
	}

	done := make(chan struct{})
	q.mu.Lock()
	previous := q.last
	q.last = done
	q.mu.Unlock()

	result, abandoned := make(chan error), make(chan struct{})
	go func() {
		defer close(done)
		if previous != nil {
			<-previous
		}
		select {
		case result <- write():
		case <-abandoned:
			q.overdue.Add(-1)
		}
	}()

	if q.Overdue() == 0 {
		select {
		case err := <-result:
			return err
		case <-time.After(timeout):
		}
	}
	q.overdue.Add(1)
	close(abandoned)
	return ErrStalled
}

// Overdue returns the number of unfinished writes for which Do has returned.
func (q *Queue) Overdue() int64 { return q.overdue.Load() }
