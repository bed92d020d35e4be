package gossip

import (
	"sync"
	"time"
)

// connLimiter limits concurrent connections, both in total and per source.
type connLimiter[S comparable] struct {
	maxTotal, maxPerSource int

	mu    sync.Mutex
	total int
	of    map[S]*sourceState
}

type sourceState struct {
	n    int
	turn chan struct{} // semaphore of size 1 that serializes the source's large reads
}

func newConnLimiter[S comparable](all, each int) *connLimiter[S] {
	return &connLimiter[S]{maxTotal: all, maxPerSource: each, of: map[S]*sourceState{}}
}

// enter reserves a slot for the source until leave is called. It returns nil if a limit is reached.
func (g *connLimiter[S]) enter(from S) *sourceState {
	g.mu.Lock()
	defer g.mu.Unlock()
	v := g.of[from]
	if v == nil {
		v = &sourceState{turn: make(chan struct{}, 1)}
	}
	if g.total >= g.maxTotal || v.n >= g.maxPerSource {
		return nil
	}
	g.total++
	v.n++
	g.of[from] = v
	return v
}

func (g *connLimiter[S]) leave(from S) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.total--
	if g.of[from].n--; g.of[from].n == 0 {
		delete(g.of, from)
	}
}

const (
	logEvery   = time.Minute
	maxLogKeys = 1024
)

// logLimiter rate-limits repeated log messages.
type logLimiter struct {
	mu     sync.Mutex
	logged map[string]time.Time
}

// allow reports whether the message with the given key may be logged, which is once a minute.
func (s *logLimiter) allow(what string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if at, ok := s.logged[what]; ok && time.Since(at) < logEvery {
		return false
	}
	for old, at := range s.logged {
		if time.Since(at) >= logEvery {
			delete(s.logged, old)
		}
	}
	if len(s.logged) >= maxLogKeys {
		return false
	}
	if s.logged == nil {
		s.logged = map[string]time.Time{}
	}
	s.logged[what] = time.Now()
	return true
}
