package gossip

import (
	"sync"
	"time"
)

// connLimiter limits concurrent connections, both in total and per source.
type connLimiter[S comparable] struct {
	maxTotal, maxPerSource int

	mu      sync.Mutex
	total   int
	sources map[S]*sourceState
}

// sourceState is shared by the open connections of one source.
type sourceState struct {
	conns      int
	largeReads chan struct{} // semaphore of size 1 that serializes the source's large reads
}

func newConnLimiter[S comparable](total, perSource int) *connLimiter[S] {
	return &connLimiter[S]{maxTotal: total, maxPerSource: perSource, sources: map[S]*sourceState{}}
}

// acquire reserves a slot for the source until release is called. It returns nil if a limit is
// reached.
func (l *connLimiter[S]) acquire(from S) *sourceState {
	l.mu.Lock()
	defer l.mu.Unlock()
	state := l.sources[from]
	if state == nil {
		state = &sourceState{largeReads: make(chan struct{}, 1)}
	}
	if l.total >= l.maxTotal || state.conns >= l.maxPerSource {
		return nil
	}

	l.total++
	state.conns++
	l.sources[from] = state
	return state
}

func (l *connLimiter[S]) release(from S) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.total--
	state := l.sources[from]
	state.conns--
	if state.conns == 0 {
		delete(l.sources, from)
	}
}

const (
	logInterval = time.Minute
	maxLogKeys  = 1024
)

// logLimiter rate-limits repeated log messages.
type logLimiter struct {
	mu     sync.Mutex
	logged map[string]time.Time
}

// allow reports whether the message with the given key may be logged, which is once a minute.
func (l *logLimiter) allow(key string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if at, ok := l.logged[key]; ok && time.Since(at) < logInterval {
		return false
	}

	for old, at := range l.logged {
		if time.Since(at) >= logInterval {
			delete(l.logged, old)
		}
	}
	if len(l.logged) >= maxLogKeys {
		return false
	}

	if l.logged == nil {
		l.logged = map[string]time.Time{}
	}
	l.logged[key] = time.Now()
	return true
}
