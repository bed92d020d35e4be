package journal

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"time"
)

const (
	firstSummaryDelay = time.Minute // delay before the first count is logged; it then doubles
	maxSummaryDelay   = time.Hour   // limit of that delay
	maxCounted        = 1024        // distinct entries; beyond that, only the message is compared
)

// repeats coalesces identical log entries.
type repeats struct {
	mu    sync.Mutex
	lines map[string]*repeated
}

// repeated tracks the repetitions of an entry that was logged.
type repeated struct {
	count int           // repetitions since it was last logged
	last  slog.Record   // the latest repetition
	wait  time.Duration // delay before the count is logged
}

// suppress reports whether r repeats a recent entry, in which case it is counted and reported
// later. Debug entries are never suppressed.
func (rs *repeats) suppress(h handler, r slog.Record) bool {
	if r.Level < slog.LevelInfo {
		return false
	}
	buf := strings.Builder{}
	buf.WriteString(r.Message + "\x00" + h.with)
	r.Attrs(func(a slog.Attr) bool {
		buf.WriteString("\x00" + a.String())
		return true
	})
	key := buf.String()
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.lines[key] == nil && len(rs.lines) >= maxCounted {
		key = r.Message
	}
	l := rs.lines[key]
	if l != nil {
		l.count, l.last = l.count+1, r.Clone()
		return true
	}
	l = &repeated{wait: firstSummaryDelay}
	rs.lines[key] = l
	time.AfterFunc(l.wait, func() { rs.flush(h, key, l) })
	return false
}

// flush logs how often an entry was repeated, or forgets it if it was not.
func (rs *repeats) flush(h handler, key string, l *repeated) {
	rs.mu.Lock()
	r, count := l.last, l.count
	if count == 0 {
		delete(rs.lines, key)
	} else {
		l.count, l.wait = 0, min(2*l.wait, maxSummaryDelay)
		time.AfterFunc(l.wait, func() { rs.flush(h, key, l) })
	}
	rs.mu.Unlock()
	if count > 0 {
		r.AddAttrs(slog.Int("repeated", count))
		_ = h.pass(context.Background(), r)
	}
}
