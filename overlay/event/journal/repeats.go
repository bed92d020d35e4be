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
	key := repeatKey(h, r)

	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.lines[key] == nil && len(rs.lines) >= maxCounted {
		key = r.Message
	}
	if line := rs.lines[key]; line != nil {
		line.count++
		line.last = r.Clone()
		return true
	}

	line := &repeated{wait: firstSummaryDelay}
	rs.lines[key] = line
	time.AfterFunc(line.wait, func() { rs.flush(h, key, line) })
	return false
}

// repeatKey returns a string that is equal for entries with the same message and attributes.
func repeatKey(h handler, r slog.Record) string {
	var key strings.Builder
	key.WriteString(r.Message + "\x00" + h.keyPrefix)
	r.Attrs(func(a slog.Attr) bool {
		key.WriteString("\x00" + a.String())
		return true
	})
	return key.String()
}

// flush logs how often an entry was repeated, or forgets it if it was not.
func (rs *repeats) flush(h handler, key string, line *repeated) {
	rs.mu.Lock()
	r, count := line.last, line.count
	if count == 0 {
		delete(rs.lines, key)
	} else {
		line.count = 0
		line.wait = min(2*line.wait, maxSummaryDelay)
		time.AfterFunc(line.wait, func() { rs.flush(h, key, line) })
	}
	rs.mu.Unlock()

	if count > 0 {
		r.AddAttrs(slog.Int("repeated", count))
		_ = h.pass(context.Background(), r)
	}
}
